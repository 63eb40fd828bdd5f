//! `docs/internals/contracts` states the contracts, `tests/contracts.toml` names a test, the scenarios and the
//! failpoints of each, and a planted bug names the contracts that it breaks. This check keeps them true: they have the
//! same numbers, every name exists, no contract lacks the evidence that its kind needs, and every failpoint is listed.

use super::Report;
use super::tidy::read;
use crate::planted::{self, Bug};
use crate::sh;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const PAGES: &str = "docs/internals/contracts";
const LIST: &str = "tests/contracts.toml";
const SCENARIOS: &str = "tests/scenarios";
const BUGS: &str = "tests/planted";

/// The tables of [`LIST`], by the number of their contract.
type Contracts = BTreeMap<String, Evidence>;

/// One table of [`LIST`], whose header explains the keys.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Evidence {
    #[serde(rename = "source")]
    _source: String,
    test: String,
    scenarios: Vec<String>,
    no_scenario: String,
    failpoints_before: Vec<String>,
    failpoints_after: Vec<String>,
}

/// The names that the workspace defines.
#[derive(Default)]
struct Defined {
    functions: BTreeSet<String>,
    scenarios: BTreeSet<String>,
    failpoints: BTreeSet<String>,
}

pub(super) fn contracts(root: &Path) -> Report {
    let mut report = Report::default();
    let list = read(root, Path::new(LIST)).and_then(|text| parse(&text));
    let Some(contracts) = report.check(list) else { return report };
    let Some(files) = report.check(sh::tracked(root)) else { return report };
    let bugs = report.check(planted::read(root)).unwrap_or_default();

    let mut defined = Defined::default();
    let mut pages = Vec::new();
    for file in &files {
        if file.starts_with(PAGES) {
            pages.extend(report.check(read(root, file)));
        } else if file.starts_with(SCENARIOS) {
            defined.scenarios.extend(file.file_stem().map(|stem| stem.to_string_lossy().into()));
        } else if file.extension().is_some_and(|ext| ext == "rs") {
            let text = read(root, file).unwrap_or_default();
            defined.functions.extend(functions_in(&text));
            if is_crate_source(file) {
                defined.failpoints.extend(failpoints_in(&text));
            }
        }
    }

    report.faults.extend(heading_faults(&pages.join("\n"), &contracts));
    report.faults.extend(numbering_faults(&contracts));
    report.faults.extend(reference_faults(&contracts, &defined));
    report.faults.extend(planted_bug_faults(&contracts, &bugs));
    report.faults.extend(scenario_faults(&contracts));
    report.faults.extend(failpoint_faults(&contracts, &defined.failpoints));
    report
}

fn parse(list: &str) -> Result<Contracts, String> {
    toml::from_str(list).map_err(|error| format!("{LIST}: {error}"))
}

/// Whether `file` is below `crates/*/src`.
fn is_crate_source(file: &Path) -> bool {
    file.starts_with("crates") && file.iter().nth(2).is_some_and(|folder| folder == "src")
}

/// Whether a contract needs a bug that breaks it: those about order, levels, data, watches, leases, backups and
/// connections do.
fn needs_planted_bug(contract: &str) -> bool {
    contract.starts_with(['O', 'L', 'K', 'E', 'T', 'D', 'C'])
}

/// Whether a contract needs a scenario: those about order and about levels do.
fn needs_scenario(contract: &str) -> bool {
    contract.starts_with(['O', 'L'])
}

/// Contracts that the pages lack or repeat, and headings that the list lacks.
fn heading_faults(page: &str, contracts: &Contracts) -> Vec<String> {
    let headings = page.lines().filter_map(|line| line.strip_prefix("### ")?.split_once(':'));
    let headings: Vec<&str> = headings.map(|(number, _)| number).collect();
    let miscounted = contracts.keys().filter_map(|contract| {
        let count = headings.iter().filter(|heading| *heading == contract).count();
        (count != 1).then(|| format!("{PAGES}: {count} headings `### {contract}:`, not one"))
    });
    let unlisted = headings.iter().filter(|heading| !contracts.contains_key(**heading));
    let unlisted = unlisted.map(|heading| format!("{LIST}: there is no table [{heading}]"));
    miscounted.chain(unlisted).collect()
}

/// Malformed numbers, and gaps. Comments in the code name contracts, so a contract must not vanish from both files.
fn numbering_faults(contracts: &Contracts) -> Vec<String> {
    let fault = |contract: &String| {
        let parts = contract.split_at_checked(1);
        match parts.and_then(|(letter, number)| Some((letter, number.parse::<u32>().ok()?))) {
            None | Some((_, 0)) => Some(format!("{LIST}: [{contract}] is not a number such as O1")),
            Some((_, 1)) => None,
            Some((letter, number)) => {
                let previous = format!("{letter}{}", number - 1);
                (!contracts.contains_key(&previous))
                    .then(|| format!("{LIST}: there is {contract}, but no {previous}"))
            }
        }
    };
    contracts.keys().filter_map(fault).collect()
}

/// Names of tests and scenarios that do not exist.
fn reference_faults(contracts: &Contracts, defined: &Defined) -> Vec<String> {
    let mut faults = Vec::new();
    for (contract, evidence) in contracts {
        let test = &evidence.test;
        if test.is_empty() || !defined.functions.contains(test) {
            faults.push(format!("{LIST}: {contract}: no function is called `{test}`"));
        }
        for name in evidence.scenarios.iter().filter(|name| !defined.scenarios.contains(*name)) {
            faults.push(format!("{LIST}: {contract}: there is no {SCENARIOS}/{name}.txt"));
        }
    }
    faults
}

/// Bugs that name no contract and were not shipped, bugs that name an unknown one, and contracts that no bug breaks.
fn planted_bug_faults(contracts: &Contracts, bugs: &[Bug]) -> Vec<String> {
    let mut faults = Vec::new();
    let mut broken = BTreeSet::new();
    for bug in bugs {
        let (name, named) = (&bug.name, bug.contracts());
        if named.is_empty() && bug.shipped.is_none() {
            faults
                .push(format!("{BUGS}: begin the `why` of `{name}` with a contract, as in `O3: `"));
        }
        for contract in named {
            if !contracts.contains_key(contract) {
                faults.push(format!("{BUGS}: `{name}` names {contract}, which {LIST} lacks"));
            }
            broken.insert(contract);
        }
    }
    for contract in contracts.keys() {
        if needs_planted_bug(contract) && !broken.contains(contract.as_str()) {
            faults.push(format!("{BUGS}: no bug breaks {contract}"));
        }
    }
    faults
}

/// Contracts about order or levels that have neither a scenario nor a reason for having none, or have both.
fn scenario_faults(contracts: &Contracts) -> Vec<String> {
    let faulty = contracts.iter().filter(|(contract, evidence)| {
        needs_scenario(contract) && evidence.scenarios.is_empty() == evidence.no_scenario.is_empty()
    });
    let text = "needs either `scenarios` or a reason in `no_scenario`";
    faulty.map(|(contract, _)| format!("{LIST}: {contract} {text}")).collect()
}

/// Failpoints that no contract lists.
fn failpoint_faults(contracts: &Contracts, failpoints: &BTreeSet<String>) -> Vec<String> {
    let listed: BTreeSet<&String> = contracts
        .values()
        .flat_map(|evidence| evidence.failpoints_before.iter().chain(&evidence.failpoints_after))
        .collect();
    let unlisted = failpoints.iter().filter(|point| !listed.contains(point));
    unlisted.map(|point| format!("{LIST}: no contract lists the failpoint `{point}`")).collect()
}

/// The names of the failpoints in a source file.
fn failpoints_in(source: &str) -> Vec<String> {
    let calls = source.split("fail_point!(").skip(1);
    let names = calls.filter_map(|call| call.trim_start().strip_prefix('"')?.split_once('"'));
    names.map(|(name, _)| name.to_owned()).collect()
}

fn functions_in(source: &str) -> impl Iterator<Item = String> {
    let after = source.split("fn ").skip(1);
    after.map(|text| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: [&str; 0] = [];
    const TWO_HEADINGS: &str = "### O1: a promise\n### O2: another one\n";

    fn list(text: &str) -> Contracts {
        parse(text).expect("a well-formed list")
    }

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn defined() -> Defined {
        let functions = functions_in("#[test]\nfn kept() {}").collect();
        Defined { functions, scenarios: set(&["shown"]), ..Defined::default() }
    }

    #[test]
    fn a_true_page_passes() {
        let contracts =
            list("[O1]\nsource = 'us'\ntest = 'kept'\n[O2]\ntest = 'kept'\nscenarios = ['shown']");
        assert_eq!(heading_faults(TWO_HEADINGS, &contracts), NONE);
        assert_eq!(numbering_faults(&contracts), NONE);
        assert_eq!(reference_faults(&contracts, &defined()), NONE);
    }

    #[test]
    fn a_test_that_does_not_exist_is_seen() {
        assert_eq!(
            reference_faults(&list("[O1]\ntest = 'lost'"), &defined()),
            ["tests/contracts.toml: O1: no function is called `lost`"]
        );
    }

    #[test]
    fn a_scenario_that_does_not_exist_is_seen() {
        assert_eq!(
            reference_faults(
                &list("[O1]\ntest = 'kept'\nscenarios = ['shown', 'lost']"),
                &defined()
            ),
            ["tests/contracts.toml: O1: there is no tests/scenarios/lost.txt"]
        );
    }

    #[test]
    fn a_contract_that_is_missing_or_there_twice_is_seen() {
        let page = TWO_HEADINGS.replace("O1", "O2");
        assert_eq!(heading_faults(&page, &list("[O1]\n[O2]")).len(), 2);
        assert!(parse("[O1]\n[O1]").is_err());
    }

    #[test]
    fn a_contract_that_the_list_lacks_is_seen() {
        assert_eq!(
            heading_faults(TWO_HEADINGS, &list("[O1]")),
            ["tests/contracts.toml: there is no table [O2]"]
        );
    }

    #[test]
    fn a_gap_and_a_malformed_number_are_seen() {
        assert_eq!(
            numbering_faults(&list("[O1]\n[O3]\n[W1]")),
            ["tests/contracts.toml: there is O3, but no O2"]
        );
        assert_eq!(numbering_faults(&list("[O0]\n[Order]")).len(), 2);
    }

    #[test]
    fn a_misspelt_key_is_refused() {
        assert!(parse("[O1]\ntest = ['kept']").is_err());
    }

    fn bug(why: &str) -> Bug {
        Bug { why: why.to_owned(), ..planted::sample("wal", "late") }
    }

    #[test]
    fn a_bug_with_an_unknown_contract_and_a_contract_without_a_bug_are_seen() {
        let contracts = list("[O1]\n[O2]\n[W1]");
        assert_eq!(planted_bug_faults(&contracts, &[bug("O2, O1: both: at once")]), NONE);
        assert_eq!(
            planted_bug_faults(&contracts, &[bug("O1, O3: unlike O2")]),
            [
                "tests/planted: `late` names O3, which tests/contracts.toml lacks",
                "tests/planted: no bug breaks O2"
            ]
        );
    }

    #[test]
    fn a_bug_needs_a_contract_unless_others_shipped_it() {
        let idle = bug("A reason: without a number.");
        let shipped = Bug { shipped: Some(1), ..idle.clone() };
        assert_eq!(
            planted_bug_faults(&list("[W1]"), &[idle, shipped]),
            ["tests/planted: begin the `why` of `late` with a contract, as in `O3: `"]
        );
    }

    #[test]
    fn a_contract_without_a_scenario_and_without_a_reason_is_seen() {
        let fine = "[O1]\nscenarios = ['shown']\n[O2]\nno_scenario = 'no clock'\n[W1]";
        assert_eq!(scenario_faults(&list(fine)), NONE);
        let faulty =
            "[O1]\n[O2]\nscenarios = []\n[L1]\nscenarios = ['shown']\nno_scenario = 'both'";
        assert_eq!(scenario_faults(&list(faulty)).len(), 3);
    }

    #[test]
    fn a_failpoint_that_no_contract_lists_is_seen() {
        let contracts = list("[O1]\nfailpoints_before = ['one']\nfailpoints_after = ['two']");
        assert_eq!(
            failpoint_faults(&contracts, &set(&["one", "two", "three"])),
            ["tests/contracts.toml: no contract lists the failpoint `three`"]
        );
    }

    #[test]
    fn failpoints_are_found_in_the_source() {
        let source = concat!("fail_point!(", "\"one\", id);\n fail_point!(", "\n  \"two\",\n id)");
        assert_eq!(failpoints_in(source), ["one", "two"]);
        assert!(is_crate_source(Path::new("crates/core/src/driver/publish.rs")));
        assert!(!is_crate_source(Path::new("crates/raftnode/tests/failpoints/main.rs")));
    }
}
