//! Values inside the commands that a message advises.

use std::fmt::Display;

/// `value` as one word for sh, bash and zsh. It gets quotes only if a shell could split or expand it, as it would a
/// path with a space, or the brackets of an IPv6 address.
pub fn shell_word(value: impl Display) -> String {
    let text = value.to_string();
    let is_plain = |character: char| character.is_alphanumeric() || "/.,:_-+@".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_shell_reads_each_value_as_it_was_given() {
        for value in ["/My Data/it's", "http://[::1]:2379", "$HOME `id` *", "~", "a\nb", ""] {
            let script = format!("printf '<%s>' {}", shell_word(value));
            let output = Command::new("sh").args(["-c", &script]).output().expect("a shell");
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("<{value}>"));
        }
    }

    #[test]
    fn only_values_that_need_quotes_get_them() {
        for plain in ["/var/lib/oarlock", "http://10.0.0.1:2380,https://m-1:2380"] {
            assert_eq!(shell_word(plain), plain);
        }
        // zsh refuses a pattern that matches no file, where sh keeps it.
        assert_eq!(shell_word("http://[::1]:2379"), "'http://[::1]:2379'");
    }
}
