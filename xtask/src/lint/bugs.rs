//! Checks that the planted bugs of `tests/planted` still fit the sources: every edit finds its text exactly once, no
//! two edits overlap, every bug's name is unique, and the libraries compile with all of them.

use super::Report;
use crate::planted;
use std::path::Path;

pub(super) fn planted(root: &Path) -> Report {
    let mut report = fit(root);
    if report.faults.is_empty() {
        report.check(planted::compile(root));
    }
    report
}

fn fit(root: &Path) -> Report {
    planted::check(root).unwrap_or_else(|error| vec![error]).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    const LIST: &str = "[[bug]]\nname = 'late'\nwhy = 'W1'\nfile = 'crates/wal/src/lib.rs'\nfind = 'a < b'\n\
                        replace = 'true'\nbuild = '--lib'\ntest = 't'\nsays = 's'\n";

    #[test]
    fn an_edit_whose_text_has_changed_is_seen() {
        let workspace = |source| {
            Fixture::empty("bugs")
                .with("tests/planted/wal/a.toml", LIST)
                .with("crates/wal/src/lib.rs", source)
        };
        assert_eq!(fit(workspace("if a < b {}").root()).faults, Vec::<String>::new());
        assert_eq!(fit(workspace("if a <= b {}").root()).faults.len(), 1);
    }
}
