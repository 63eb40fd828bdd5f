//! Checks that published documentation reads right on docs.rs and crates.io. It names no contract by its number alone,
//! which leads nowhere there, and its Markdown has nothing that works only in rustdoc or in the checkout.
//! The commands of every page can be pasted.

use super::Report;
use super::markdown;
use super::source::{self, Item, Support};
use super::tidy::read;
use crate::sh;
use std::path::Path;

/// The letters with which the numbers of `docs/internals/contracts` begin. V is left out: `V1` and `V2` are also the
/// two kinds of configuration changes.
const LETTERS: &str = "BCDEGHKLMOSTUW";

/// The pages outside the crates from which a new user copies code.
const PAGES: [&str; 4] =
    ["README.md", "docs/guide/service.md", "docs/guide/node.md", "docs/guide/many-groups.md"];

pub(super) fn published(root: &Path) -> Report {
    let mut report = Report::default();
    for krate in source::crates(root, Support::Read, &mut report) {
        let readme = Path::new("crates").join(&krate.name).join("README.md");
        let text = read(root, &readme).unwrap_or_default(); // the check `files` misses it
        report.faults.extend(markdown::faults(&readme, &text));
        report.faults.extend(markdown::package_faults(root, &readme, &text));
        let mut lines: Vec<_> =
            text.lines().zip(1..).map(|(text, line)| (&readme, line, text)).collect();
        for module in &krate.modules {
            let mut shown = Vec::new();
            for item in &module.items {
                if !item.tokens.is_empty() {
                    collect_shown(item, false, &mut shown);
                } else if module.is_published {
                    shown.push(item);
                }
            }
            let attributes = shown.iter().flat_map(|item| &item.attributes);
            lines.extend(
                attributes.filter_map(|a| Some((&module.file, *a.lines.start(), a.doc()?))),
            );
        }
        for (file, line, text) in lines {
            if let Some(number) = bare_number(text) {
                report
                    .fault(format!("{}:{line}: say the rule in place of {number}", file.display()));
            }
        }
    }
    for page in PAGES.map(Path::new) {
        let text = report.check(read(root, page)).unwrap_or_default();
        report.faults.extend(markdown::faults(page, &text));
    }

    let tracked = report.check(sh::tracked(root)).unwrap_or_default();
    for page in tracked.iter().filter(|file| file.extension().is_some_and(|ext| ext == "md")) {
        let text = read(root, page).unwrap_or_default(); // a deleted page may still be tracked
        report.faults.extend(markdown::shell_comments(page, &text));
    }
    report
}

/// Adds `item` and its parts, as far as the documentation shows them. The lint `unreachable_pub` ensures that all that
/// is `pub` can be reached.
fn collect_shown<'a>(item: &'a Item, inherits_pub: bool, shown: &mut Vec<&'a Item>) {
    let is_pub = inherits_pub || item.is_pub();
    if item.is_hidden() || !is_pub && !item.has("impl") && !item.has("!") {
        return;
    }
    shown.extend(is_pub.then_some(item));
    let parts_inherit = inherits_pub || is_pub && (item.has("enum") || item.has("trait"));
    for part in item.tokens.iter().flat_map(|token| &token.content) {
        collect_shown(part, parts_inherit, shown);
    }
}

/// The first word like `O22` in `text` that is neither code nor the text of a link.
fn bare_number(text: &str) -> Option<&str> {
    let prose = text.split('`').step_by(2);
    let mut words =
        prose.flat_map(|part| part.split(|c: char| !c.is_alphanumeric() && !"_]".contains(c)));
    words.find(|word| {
        let digits = word.strip_prefix(|c| LETTERS.contains(c)).unwrap_or_default();
        matches!(digits.len(), 1 | 2) && digits.bytes().all(|byte| byte.is_ascii_digit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn a_number_is_seen_where_it_is_published_and_nowhere_else() {
        let lib = "//! (O1)\nmod private; pub mod public;\n\
                   /// (O2, O99)\npub struct A {\n/// O3\npub a: Map<u8, u8>,\n/// O99\nb: u8 }\n\
                   pub enum B {\n/// O4\nB {\n/// O5\nb: u8 } }\n\
                   impl A {\n/// O6\npub fn f() {}\n/// O99\npub(crate) fn g() {} }\n\
                   /// O99\n#[doc(hidden)] pub struct C;\n/// O99\nenum D {\n/// O99\nD }\n// O99\n";
        let private = "//! O99\npub trait T {\n/// W7\nfn f(); }";

        let planted = Fixture::empty("published")
            .with("README.md", "")
            .with("docs/guide/service.md", "")
            .with("docs/guide/many-groups.md", "")
            .with("docs/guide/node.md", "")
            .with_crate("a", &[("lib.rs", lib), ("private.rs", private), ("public.rs", "//! K8")])
            .with(
                "crates/a/README.md",
                "See M9.\n[O99](https://example.com), `T1`, CRC32, P256, K8s\n",
            );
        let faults = published(planted.root()).faults;

        assert_eq!(faults[0], "crates/a/README.md:1: say the rule in place of M9");
        let numbers: Vec<_> = faults.iter().filter_map(|fault| fault.rsplit(' ').next()).collect();
        assert_eq!(numbers, ["M9", "W7", "K8", "O1", "O2", "O3", "O4", "O5", "O6"]);
    }

    #[test]
    fn every_readme_and_the_guide_are_read_as_plain_markdown() {
        let code = "```rust\n# let hidden = 1;\n```\n";
        let planted = Fixture::empty("published-markdown")
            .with("README.md", "PATH/TO\n[guide](docs/guide/node.md)")
            .with("docs/guide/service.md", "")
            .with("docs/guide/many-groups.md", "")
            .with("docs/guide/node.md", code)
            .with("other.md", "```sh\nls # all\n```\n")
            .with_crate("a", &[("lib.rs", "#![doc = include_str!(\"../README.md\")]")])
            .with("crates/a/README.md", code)
            .with_crate("b", &[("lib.rs", "")])
            .with("crates/b/README.md", "[in](src/lib.rs#top) [out](../a)\n```rust\n```\n");
        let faults = published(planted.root()).faults;
        let places: Vec<_> = faults.iter().filter_map(|fault| fault.split(": ").next()).collect();
        let (a, b) = ("crates/a/README.md", "crates/b/README.md");
        let expected = format!("{a}:2 {b}:1 {b}:2 README.md:1 docs/guide/node.md:2 other.md:2");
        assert_eq!(places.join(" "), expected, "{faults:#?}");
    }
}
