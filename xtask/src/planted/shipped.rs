//! Checks that the table of bugs that other projects shipped, in `tests/planted/README.md`, names the same planted bugs
//! and tests as the lists.

use super::list::Bug;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const PAGE: &str = "tests/planted/README.md";

/// A row of the table.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    number: u32,
    bug: String,
    test: String,
}

/// Where the page and the lists differ. A page that is missing has no rows.
pub(super) fn check(root: &Path, bugs: &[Bug]) -> Vec<String> {
    differences(&fs::read_to_string(root.join(PAGE)).unwrap_or_default(), bugs)
}

fn differences(page: &str, bugs: &[Bug]) -> Vec<String> {
    let documented: BTreeSet<Row> = page.lines().filter_map(Row::read).collect();
    let listed: BTreeSet<Row> = bugs.iter().filter_map(Row::from_bug).collect();
    let undocumented = listed.difference(&documented).map(|row| format!("{PAGE} lacks {row:?}"));
    let unlisted = documented.difference(&listed).map(|row| format!("{PAGE}: no list has {row:?}"));
    let known: BTreeSet<u32> = documented.iter().map(|row| row.number).collect();
    let missing = (1..=known.last().copied().unwrap_or(0)).filter(|number| !known.contains(number));
    let missing = missing.map(|number| format!("{PAGE}: number {number} is missing"));
    undocumented.chain(unlisted).chain(missing).collect()
}

impl Row {
    /// Reads `| number | ... | `bug` | `test` | ... |`; other lines are none.
    fn read(line: &str) -> Option<Self> {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, number, .., bug, test, _, _] = cells[..] else { return None };
        let name = |cell: &str| cell.trim_matches('`').to_owned();
        Some(Self { number: number.parse().ok()?, bug: name(bug), test: name(test) })
    }

    fn from_bug(bug: &Bug) -> Option<Self> {
        let shipped = bug.as_shipped()?;
        let test = shipped.catches.first()?.test.clone();
        Some(Self { number: shipped.shipped?, bug: shipped.name, test })
    }
}

#[cfg(test)]
mod tests {
    use super::super::list;
    use super::*;

    const PAGE: &str = "| | bug | shipped in | planted as | found by | seconds |\n|--:|---|---|---|---|--:|\n\
                        | 1 | a write is lost | etcd | `lost` | `crash::keeps` | 0.3 |\n";

    fn shipped(name: &str, number: u32) -> Bug {
        Bug { shipped: Some(number), ..list::sample("wal", name) }
    }

    #[test]
    fn a_page_that_says_what_the_lists_say_passes() {
        let bugs = [shipped("lost", 1), list::sample("wal", "our own")];
        assert_eq!(differences(PAGE, &bugs), Vec::<String>::new());
    }

    #[test]
    fn bugs_that_one_side_lacks_and_numbers_that_are_missing_are_named() {
        assert_eq!(differences(PAGE, &[]).len(), 1);
        assert_eq!(differences("", &[shipped("lost", 1)]).len(), 1, "the row");
        assert_eq!(differences(PAGE, &[shipped("lost", 2)]).len(), 2, "another number");
        let third = PAGE.replace("| 1 |", "| 3 |");
        assert_eq!(differences(&third, &[shipped("lost", 3)]).len(), 2, "numbers 1 and 2");
    }
}
