//! The names that the release's pages show, and which of them are gone.

use super::{CRATES, read as read_file};
use crate::copy::Originals;
use crate::lint::markdown::{self, Block};
use std::collections::BTreeSet;

/// The crate that each guide is about.
const GUIDES: [(&str, &str); 4] = [
    ("many-groups.md", "host"),
    ("node.md", "raftnode"),
    ("service.md", "service"),
    ("simulator.md", "raftnode"),
];

/// A page of the user docs.
pub(super) struct Page {
    pub(super) file: String,
    /// The library that it is about, such as `oarlock_wal`.
    library: Option<String>,
    /// All words, with their hyphens.
    pub(super) words: BTreeSet<String>,
    /// What may be a Rust name or path in its code.
    names: BTreeSet<String>,
}

/// The pages among the `files` of the release.
pub(super) fn read(files: &Originals) -> Result<Vec<Page>, String> {
    let mut pages = Vec::new();
    for (file, original) in files {
        let file = file.to_string_lossy();
        let subject = match file.split('/').collect::<Vec<_>>()[..] {
            ["crates", name, "README.md"] if CRATES.contains(&name) => Some(name),
            ["docs", "guide", name] => GUIDES.iter().find(|it| it.0 == name).map(|it| it.1),
            ["README.md"] | ["docs", "operate", _] | ["docs", "examples", .., "README.md"] => None,
            _ => continue,
        };
        pages.push(Page::new(&file, subject, &read_file(original)?));
    }
    Ok(pages)
}

impl Page {
    pub(super) fn new(file: &str, subject: Option<&str>, text: &str) -> Self {
        let mut prose = String::new();
        let mut names = BTreeSet::new();
        for (_, block, line) in markdown::lines(text).filter(|it| !it.2.starts_with("```")) {
            match block {
                Block::Prose => prose.extend([line, " "]),
                Block::Rust => names.extend(names_in(line.split("//").next().unwrap_or(line))),
                Block::Shell | Block::OtherCode => {}
            }
        }
        names.extend(prose.split('`').skip(1).step_by(2).flat_map(names_in));

        let words = text.split(|it: char| !is_in_name(it) && it != '-').map(str::to_owned);
        let library = subject.map(|name| format!("oarlock_{}", name.replace('-', "_")));
        Self { file: file.to_owned(), library, words: words.collect(), names }
    }

    /// The `items` that `name` can mean here. Those of the page's library come first, and then those that are no
    /// members of a type which the page never mentions.
    fn meanings<'a>(&self, name: &str, items: &'a BTreeSet<String>) -> Vec<&'a String> {
        let is_own = |path: &str| path.split("::").next() == self.library.as_deref();
        let has_known_owner = |path: &str| {
            let mut owners =
                path.rsplit("::").skip(1).filter(|it| it.starts_with(char::is_uppercase));
            owners.all(|owner| self.words.contains(owner))
        };

        // One plain word may as well be a function of SQL, or the name of a simulated fault.
        let mut meanings = ending_in(name, items);
        if name.chars().all(|character| character.is_ascii_lowercase()) {
            meanings.retain(|path| has_known_owner(path));
        }

        for is_likely in [&is_own as &dyn Fn(&str) -> bool, &has_known_owner] {
            if meanings.iter().any(|path| is_likely(path)) {
                meanings.retain(|path| is_likely(path));
            }
        }
        meanings
    }
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// The paths, types and called functions in `code`, or all of it if it is one name. Variables are left out.
fn names_in(code: &str) -> Vec<String> {
    let tokens = code.split(|it: char| !is_in_name(it) && it != ':').map(|it| it.trim_matches(':'));
    let is_name = |token: &&str| {
        let is_called = !token.is_empty() && code.contains(&format!("{token}("));
        *token == code || token.contains("::") || token.starts_with(char::is_uppercase) || is_called
    };
    tokens.filter(is_name).map(str::to_owned).collect()
}

/// The `items` whose last segments are `name`. A crate may be named without its prefix.
fn ending_in<'a>(name: &str, items: &'a BTreeSet<String>) -> Vec<&'a String> {
    let is_whole = |rest: &str| rest.ends_with("::") || ["", "oarlock_"].contains(&rest);
    items.iter().filter(|path| path.strip_suffix(name).is_some_and(is_whole)).collect()
}

/// A line for each name on `pages` that meant some of the `old` items, of which none is among the `new` ones.
pub(super) fn missing_items(
    pages: &[Page],
    old: &BTreeSet<String>,
    new: &BTreeSet<String>,
) -> Vec<String> {
    let mut gone = Vec::new();
    for page in pages {
        for name in &page.names {
            let meanings = page.meanings(name, old);
            if meanings.is_empty() || meanings.iter().any(|path| new.contains(*path)) {
                continue;
            }

            let fate = match ending_in(name, new).into_iter().find(|path| !old.contains(*path)) {
                Some(path) => format!("has moved to {path}"),
                None => "is gone or hidden".to_owned(),
            };
            gone.push(format!("{}: `{name}`: {} {fate}", page.file, meanings[0]));
        }
    }
    gone
}

/// A line for each `old` feature, subcommand or flag that is not among the `new` ones, if a page has its last word.
pub(super) fn missing_switches(
    pages: &[Page],
    old: &BTreeSet<String>,
    new: &BTreeSet<String>,
) -> Vec<String> {
    let mut gone = Vec::new();
    for switch in old.difference(new) {
        let word = switch.rsplit([' ', '/']).next().unwrap_or(switch);
        if let Some(page) = pages.iter().find(|page| page.words.contains(word)) {
            gone.push(format!("{}: `{switch}` is gone", page.file));
        }
    }
    gone
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// What the log's README with this `text` misses after the item `path` has become `successor`.
    fn missed(text: &str, path: &str, successor: &str) -> Vec<String> {
        let old = set(&[
            "oarlock_host::Host::wait",
            "oarlock_wal::Ticket::wait",
            "oarlock_wal::Wal",
            "oarlock_wal::Wal::wait",
            "oarlock_wal::Wal::wait_all",
            "oarlock_wal::error::Damage",
        ]);
        let mut new = old.clone();
        assert!(new.remove(path), "{path}");
        new.insert(successor.to_owned());
        missing_items(&[Page::new("page", Some("wal"), text)], &old, &new)
    }

    #[test]
    fn code_spans_and_rust_blocks_have_names() {
        let text = "Prose, `wait` and `Node::at(dir,\nurl).start()`, `--data-dir`.\n\
                    ```sh\nRun `it`\n```\n```rust,ignore\nlet log: Wal = open(dir); // Note\n```\n`Last`";
        let names = Page::new("page", None, text).names;
        assert_eq!(names, set(&["Last", "Node::at", "Wal", "open", "start", "wait"]));
    }

    #[test]
    fn a_method_is_missed_although_other_types_have_its_name() {
        let rename = |text| missed(text, "oarlock_wal::Wal::wait", "oarlock_wal::Wal::block");
        assert_eq!(
            rename("Unlike a `Host`, a `Wal` has `wait`."),
            ["page: `wait`: oarlock_wal::Wal::wait is gone or hidden"]
        );
        assert_eq!(
            rename("Call `wal::Wal::wait`."),
            ["page: `wal::Wal::wait`: oarlock_wal::Wal::wait is gone or hidden"]
        );
        assert_eq!(rename("A `Ticket` has `wait`, and a `Wal` may wait."), [""; 0]);
    }

    #[test]
    fn without_its_type_a_plain_word_is_no_method() {
        assert_eq!(missed("`wait`", "oarlock_wal::Wal::wait", "other"), [""; 0]);
        assert_eq!(
            missed("`wait_all`", "oarlock_wal::Wal::wait_all", "other"),
            ["page: `wait_all`: oarlock_wal::Wal::wait_all is gone or hidden"]
        );
    }

    #[test]
    fn a_move_is_missed_only_if_a_page_shows_the_item() {
        let relocate = |text| missed(text, "oarlock_wal::error::Damage", "oarlock_wal::Damage");
        assert_eq!(
            relocate("`Damage`"),
            ["page: `Damage`: oarlock_wal::error::Damage has moved to oarlock_wal::Damage"]
        );
        assert_eq!(relocate("`Wal`, `NoDamage`"), [""; 0]);
    }

    #[test]
    fn a_shown_flag_or_feature_is_missed_where_it_was() {
        let pages = [Page::new("page", None, "`--name=a` and `tls`\n```sh\nx --wal-dir y\n```")];
        let old = ["a/tls", "b/tls", "x --name", "x --wal", "x --wal-dir", "x save --name"];
        let gone = missing_switches(&pages, &set(&old), &set(&["a/tls", "x --name"]));
        let expected = ["b/tls", "x --wal-dir", "x save --name"];
        assert_eq!(gone, expected.map(|switch| format!("page: `{switch}` is gone")));
    }
}
