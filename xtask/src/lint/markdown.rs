//! The rules for Markdown that is read outside rustdoc: on crates.io, or in the repository.

use crate::lint::tidy::read;
use std::path::Path;

/// Texts that no page may have, in lower case, each with its remedy.
const REFUSED: [(&str, &str); 3] = [
    ("path/to", "name the published crate, not a placeholder for a path"),
    ("until the crate is on crates.io", "write for the reader on crates.io"),
    ("oarlock_raftnode::*", "import by name: the glob brings a module `core`, which hides Rust's"),
];

/// What a line of a page belongs to.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Block {
    Prose,
    Rust,
    Shell,
    OtherCode,
}

/// The lines with their numbers. An opening fence belongs to its block, and a closing one to the prose.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, Block, &str)> {
    let mut block = Block::Prose;
    text.lines().map(str::trim).zip(1..).map(move |(line, number)| {
        if let Some(info) = line.strip_prefix("```") {
            // rustdoc also takes a block without a language for Rust.
            block = match (block, info.split([',', ' ']).next().unwrap_or_default()) {
                (Block::Prose, "" | "rust" | "no_run" | "should_panic" | "ignore") => Block::Rust,
                (Block::Prose, "sh" | "bash" | "zsh" | "shell" | "console") => Block::Shell,
                (Block::Prose, _) => Block::OtherCode,
                _ => Block::Prose,
            };
        }
        (number, block, line)
    })
}

/// The faults that any page can have.
pub(super) fn faults(file: &Path, text: &str) -> Vec<String> {
    let mut faults = Vec::new();
    for (number, block, line) in lines(text) {
        let mut fault = |remedy| faults.push(format!("{}:{number}: {remedy}", file.display()));
        if block == Block::Rust && (line == "#" || line.starts_with("# ")) {
            fault("only rustdoc hides this line: show it, or do without it");
        }
        let line = line.to_lowercase();
        for (_, remedy) in REFUSED.iter().filter(|(text, _)| line.contains(text)) {
            fault(remedy);
        }
    }
    faults
}

/// The comments in shell blocks. An interactive zsh without settings passes them to the command as arguments. A block
/// that begins with `#!` is a whole script, which nobody pastes.
pub(super) fn shell_comments(file: &Path, text: &str) -> Vec<String> {
    let mut faults = Vec::new();
    let mut is_script = false;
    let mut follows_fence = false;
    for (number, block, line) in lines(text) {
        if follows_fence {
            is_script = line.starts_with("#!");
        }
        follows_fence = line.starts_with("```");

        if block == Block::Shell && !is_script && has_comment(line) {
            let place = format!("{}:{number}", file.display());
            faults.push(format!("{place}: zsh cannot paste a comment: move it into the prose"));
        }
    }
    faults
}

/// Whether a word outside of quotes begins with `#`.
fn has_comment(line: &str) -> bool {
    let mut quote = None;
    let mut previous = ' ';
    for character in line.chars() {
        match (quote, character) {
            (None, '#') if previous.is_whitespace() || ";&|".contains(previous) => return true,
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
        previous = character;
    }
    false
}

/// The faults of a crate's README: links that leave the package, and code that no doctest compiles.
pub(super) fn package_faults(root: &Path, readme: &Path, text: &str) -> Vec<String> {
    let mut faults = Vec::new();
    let mut fault = |number, remedy: &str| {
        faults.push(format!("{}:{number}: {remedy}", readme.display()));
    };

    for (number, _, line) in lines(text).filter(|(_, block, _)| *block == Block::Prose) {
        for target in link_targets(line).filter(|target| leaves_package(target)) {
            fault(
                number,
                &format!("{target} is outside the package: link to the repository's URL"),
            );
        }
    }

    let lib = read(root, &readme.with_file_name("src/lib.rs")).unwrap_or_default();
    let is_included = lib.contains("include_str!(\"../README.md\")");
    let mut code = lines(text).filter(|(_, block, _)| *block == Block::Rust);
    let is_ignored = |line: &str| line.starts_with("```") && line.contains("ignore");
    if let Some((number, ..)) = code.find(|(.., line)| !is_included || is_ignored(line)) {
        fault(
            number,
            "no doctest compiles this: include the README in src/lib.rs, and drop any `ignore`",
        );
    }
    faults
}

/// The targets of `[text](target)` and `[label]: target`.
pub(super) fn link_targets(line: &str) -> impl Iterator<Item = &str> {
    let defined = line.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
    let rests = line.split("](").skip(1).chain(defined.map(|(_, target)| target));
    rests.filter_map(|rest| rest.split([')', ' ']).next())
}

fn leaves_package(target: &str) -> bool {
    !target.contains("://")
        && (target.starts_with('/') || target.split('/').any(|part| part == ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(faults: &[String]) -> Vec<&str> {
        faults.iter().filter_map(|fault| fault.split(':').nth(1)).collect()
    }

    #[test]
    fn a_hash_is_a_hidden_line_only_in_rust() {
        let page = "# Title\n```sh\n# comment\n```\n```rust,no_run\n#[derive(Clone)]\n  # let a = 1;\n#\n```\n\
                    # Title\n```\n# Ok(())\n```\n";
        assert_eq!(numbers(&faults(Path::new("page"), page)), ["7", "8", "12"]);
    }

    #[test]
    fn a_comment_is_refused_in_a_shell_block_that_is_no_script() {
        let page = "# Title\n```sh\ncargo run # serves\n# alone\necho ' # ' \"it's # \" a#b $#\n```\n\
                    ```sh\n#!/bin/sh\n# a file\n```\n```toml\n# other\n```\n\
                    ```bash\necho 'a';# after quotes\n```\n";
        assert_eq!(numbers(&shell_comments(Path::new("page"), page)), ["3", "4", "15"]);
    }

    #[test]
    fn placeholders_and_the_glob_are_refused() {
        let page = "Until the crate is on crates.io, add\n`path = \"PATH/TO/wal\"`\n```rust\n\
                    use oarlock_raftnode::*;\nuse oarlock_raftnode::Config;\n```\n";
        assert_eq!(numbers(&faults(Path::new("page"), page)), ["1", "2", "4"]);
    }

    #[test]
    fn only_links_that_leave_the_package_are_refused() {
        let page = "[a](examples/a.rs), [b](#limits), [c](https://example.com/../c)\n[d](../wal)\n[e]: /book/e.md\n\
                    ```text\n[f](../f)\n```\n";
        assert_eq!(numbers(&package_faults(Path::new(""), Path::new("page"), page)), ["2", "3"]);
    }
}
