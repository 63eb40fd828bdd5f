//! Parses the command line as Go's `flag` package does, because etcd's unit files, manifests and scripts are written
//! for it.
//!
//! `-name` means `--name`. A flag that is no boolean takes its value after `=` or as the next word; a boolean only
//! after `=`. Booleans and numbers have the syntax of Go's `strconv`.

use std::{collections::HashMap, path::PathBuf, time::Duration};

use clap::Command;

use super::{
    etcd_flags,
    settings::{Setting, Source},
};

/// The words of a command line, by kind.
#[derive(Debug, Default)]
pub(crate) struct Words {
    /// For clap: the program's name, then oarlock's flags, each as `--name=value` or `--name`.
    pub(crate) own: Vec<String>,
    /// All flags that oarlock or etcd has.
    pub(crate) settings: Vec<Setting>,
}

/// A boolean whose value is a separate word instead of following `=`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ValueApart {
    pub(crate) flag: String,
}

/// Parses `args`, beginning with the program's name, up to the first word that is no flag. That word and all after it
/// are passed on unchanged: they are a subcommand, or clap refuses them.
///
/// # Errors
/// If the value of a boolean is a separate word. Go would set the flag to true, and treat the value as an argument.
pub(crate) fn words(
    command: &Command,
    args: impl IntoIterator<Item = String>,
) -> Result<Words, ValueApart> {
    // For each name of a flag: whether it is a boolean.
    let mut own: HashMap<&str, bool> = HashMap::from([("help", true), ("version", true)]);
    for arg in command.get_arguments() {
        let boolean = arg.get_num_args().is_some_and(|values| values.min_values() == 0);
        let names = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        own.extend(names.map(|name| (name, boolean)));
    }

    let mut args = args.into_iter().peekable();
    let mut words = Words { own: args.next().into_iter().collect(), settings: Vec::new() };
    while let Some(word) = args.next() {
        let Some((name, mut value)) = split(&word) else {
            words.own.push(word);
            break;
        };
        let Some(is_boolean) = is_boolean(&own, name) else {
            // clap reports unknown flags, and suggests similar ones. `-h` and `-V` belong to clap.
            let short = name.len() == 1;
            words.own.push(if short {
                word
            } else {
                format!("--{}", word.trim_start_matches('-'))
            });
            continue;
        };

        if value.is_none() {
            if !is_boolean {
                // Go takes even a flag as a value. That would hide an empty variable in `--data-dir $DIR --name m1`.
                value = args.next_if(|next| !is_known_flag(&own, next));
            } else if args.peek().is_some_and(|next| boolean(next).is_ok()) {
                return Err(ValueApart { flag: name.to_owned() });
            }
        }

        if own.contains_key(name) {
            words.own.push(match &value {
                Some(value) => format!("--{name}={value}"),
                None => format!("--{name}"),
            });
        }
        let value = value.unwrap_or_else(|| "true".to_owned());
        words.settings.push(Setting { name: name.to_owned(), value, source: Source::CommandLine });
    }
    words.own.extend(args);
    Ok(words)
}

/// Whether the flag `name` is a boolean. `None` if neither oarlock nor etcd has it.
fn is_boolean(own: &HashMap<&str, bool>, name: &str) -> Option<bool> {
    own.get(name).copied().or_else(|| etcd_flags::is_boolean(name))
}

fn is_known_flag(own: &HashMap<&str, bool>, word: &str) -> bool {
    split(word).is_some_and(|(name, _)| is_boolean(own, name).is_some())
}

/// Splits a word into the name of a flag, after one or two dashes, and its value after `=`.
fn split(word: &str) -> Option<(&str, Option<String>)> {
    let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
    let (name, value) = match name.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (name, None),
    };
    (!name.is_empty()).then_some((name, value))
}

/// Why the value of a flag cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    #[error("true or false is expected (or 1, t, 0, f)")]
    Boolean,
    #[error("a whole number is expected")]
    Number,
    #[error("the number is out of range")]
    OutOfRange,
    #[error("a time is expected, such as 90s or 1h30m")]
    Time,
}

/// Takes any text for a path. clap's own parser refuses an empty one.
pub(super) fn path(text: &str) -> Result<PathBuf, !> {
    Ok(text.into())
}

/// Parses a boolean as `strconv.ParseBool` does.
pub(crate) fn boolean(text: &str) -> Result<bool, ValueError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(ValueError::Boolean),
    }
}

/// Parses an integer as `strconv.ParseInt` with base 0 does: `1000`, `10_000`, `0x3e8`, `0b11`, `0o17`.
///
/// Unlike in Go, a leading zero alone does not mean octal, because released versions read `0100` as one hundred.
pub(crate) fn number<T: TryFrom<i128>>(text: &str) -> Result<T, ValueError> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let lower = digits.to_ascii_lowercase();
    let (base, digits) = [("0x", 16), ("0o", 8), ("0b", 2)]
        .into_iter()
        .find_map(|(prefix, base)| Some((base, lower.strip_prefix(prefix)?)))
        .unwrap_or((10, &lower));

    // Underscores are allowed between digits, and after the prefix of a base.
    let is_leading = base == 10 && digits.starts_with('_');
    if is_leading || digits.ends_with('_') || digits.contains("__") {
        return Err(ValueError::Number);
    }
    let digits = digits.replace('_', "");

    // `from_str_radix` would accept a second sign.
    if !digits.starts_with(|first: char| first.is_ascii_hexdigit()) {
        return Err(ValueError::Number);
    }

    let value = i128::from_str_radix(&digits, base).map_err(|_| ValueError::Number)?;
    T::try_from(if negative { -value } else { value }).map_err(|_| ValueError::OutOfRange)
}

/// Parses a time as `time.ParseDuration` does: `90s`, `1h30m`, `1.5h`. It has to be positive or `0`.
pub(crate) fn duration(text: &str) -> Result<Duration, ValueError> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }

    let mut rest = text;
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let number =
            rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or(ValueError::Time)?;
        let (value, tail) = rest.split_at(number);
        let unit = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, next) = tail.split_at(unit);
        let scale = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return Err(ValueError::Time),
        };
        seconds += value.parse::<f64>().map_err(|_| ValueError::Time)? * scale;
        rest = next;
    }

    let time = Duration::try_from_secs_f64(seconds).ok().filter(|_| !text.is_empty());
    // Go's longest time, 292 years, can still be added to a clock.
    let longest = Duration::from_nanos(i64::MAX.unsigned_abs());
    time.map(|time| time.min(longest)).ok_or(ValueError::Time)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    fn words(line: &str) -> Result<Words, ValueApart> {
        let args = std::iter::once("oarlock").chain(line.split_whitespace()).map(String::from);
        super::words(&Cli::command(), args)
    }

    fn read(line: &str) -> (String, Vec<String>) {
        let words = words(line).expect(line);
        let foreign = words.settings.iter().filter(|it| etcd_flags::is_boolean(&it.name).is_some());
        (words.own[1..].join(" "), foreign.map(Setting::word).collect())
    }

    #[test]
    fn the_value_of_a_boolean_does_not_stand_apart() {
        for line in ["--pre-vote false", "--name a -pre-vote T --data-dir d", "--enable-v2 0"] {
            let flag = words(line).expect_err(line).flag;
            assert!(line.contains(&flag) && flag != "name", "{flag}");
        }
    }

    #[test]
    fn flags_are_read_as_in_go() {
        for (line, expected) in [
            ("-name x", "--name=x"),
            ("--name x", "--name=x"),
            ("-name=x", "--name=x"),
            ("--name=x=y", "--name=x=y"),
            ("-pre-vote=F --name a", "--pre-vote=F --name=a"),
            ("--initial-cluster-token -x", "--initial-cluster-token=-x"),
            ("--quota-backend-bytes -1", "--quota-backend-bytes=-1"),
            // Clap would report that the value of the first flag is missing.
            ("--data-dir --name m1", "--data-dir --name=m1"),
            ("-no-such x", "--no-such x"),
            ("-version", "--version"),
            ("-h", "-h"),
            ("wal dump -f --from 3", "wal dump -f --from 3"),
        ] {
            assert_eq!(read(line), (expected.to_owned(), Vec::new()), "{line}");
        }
    }

    #[test]
    fn flags_of_etcd_alone_are_set_aside_with_their_values() {
        let (own, foreign) = read("--proxy off --name a -enable-v2 --max-wals=5 --pre-vote");
        assert_eq!(own, "--name=a --pre-vote");
        assert_eq!(foreign, ["--proxy=off", "--enable-v2=true", "--max-wals=5"]);
    }

    #[test]
    fn booleans_have_twelve_spellings() {
        for text in ["1", "t", "T", "true", "TRUE", "True"] {
            assert_eq!(boolean(text), Ok(true), "{text}");
        }
        for text in ["0", "f", "F", "false", "FALSE", "False"] {
            assert_eq!(boolean(text), Ok(false), "{text}");
        }
        for text in ["", "yes", "on", "tRUE", "2"] {
            assert!(boolean(text).is_err(), "{text}");
        }
    }

    #[test]
    fn numbers_have_bases_and_underscores() {
        for (text, value) in [
            ("0", 0),
            ("1000", 1000),
            ("10_000", 10_000),
            ("0x3E8", 1000),
            ("0x_ff", 255),
            ("0o17", 15),
            ("0b101", 5),
            ("-1", -1),
            ("+7", 7),
            ("0100", 100),
        ] {
            assert_eq!(number::<i64>(text), Ok(value), "{text}");
        }

        for text in ["", "-", "_1", "1_", "1__0", "0x", "1k", "1.5", "--1", "+-1", "0x-1", " 1"] {
            assert!(number::<i64>(text).is_err(), "{text}");
        }
        assert_eq!(number::<u64>("-1").ok(), None);
        assert_eq!(number::<u64>("18446744073709551616").ok(), None);
        assert_eq!(number::<u64>("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn times_have_units() {
        for (text, millis) in [
            ("0", 0),
            ("0s", 0),
            ("90s", 90_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("250ms", 250),
            (".5s", 500),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "5", "h", "1d", "1h5", "-1h", "1 h", "1..5h", "99999999999999999999h"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
