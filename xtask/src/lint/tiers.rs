//! `cargo run`, `cargo test` and both tiers of tests give each crate the same features, so that none is built twice.
//! Only failpoints differ: `cargo run` has none.

use super::Report;
use crate::{sh, test};
use std::collections::BTreeSet;
use std::path::Path;

const FAILPOINTS: &str = "failpoints";
const NO_DEV: &str = "--edges=no-dev";

/// A fault for each package of the tree `selected` whose features differ from those in the tree `workspace`.
fn differences(selected: &str, workspace: &str) -> Vec<String> {
    let lines =
        |tree| BTreeSet::from_iter(str::lines(tree).map(|line| line.trim_end_matches(" (*)")));
    let (selected, workspace) = (lines(selected), lines(workspace));
    let fault = |line: &&str| {
        let package = line.split('|').next().unwrap_or_default();
        let wanted: Vec<_> = workspace.iter().filter(|other| other.starts_with(package)).collect();
        format!(
            "`{line}` would be built again as {wanted:?}: add the features to tests/smoke/Cargo.toml"
        )
    };
    selected.difference(&workspace).map(fault).collect()
}

pub(super) fn tiers(root: &Path) -> Report {
    let mut report = Report::default();
    let tree = |packages: &[String]| {
        let mut cargo = sh::cargo(root);
        sh::capture(cargo.args(["tree", "--prefix=none", "--format={p}|{f}"]).args(packages))
    };
    let Some(workspace) = report.check(tree(&["--workspace".to_owned()])) else { return report };
    for packages in [test::first_tier(), test::second_tier(), Vec::new()] {
        if let Some(selected) = report.check(tree(&packages)) {
            report.faults.extend(differences(&selected, &workspace));
        }
    }

    // A build in the root selects the default members, and ignores dev-dependencies.
    let build = report.check(tree(&[NO_DEV.to_owned()])).unwrap_or_default();
    if build.contains(FAILPOINTS) {
        report.fault("`cargo run` has failpoints: ask for them only as a dev-dependency");
    }

    // `cargo run` compiles only what the server needs, with the features that these packages ask for.
    let run =
        [NO_DEV, "--package=oarlock-server", "--package=oarlock-smoke", "--package=oarlock-tests"];
    if let Some(selected) = report.check(tree(&run.map(String::from))) {
        report.faults.extend(differences(&selected, &without_failpoints(&workspace)));
    }
    report
}

fn without_failpoints(tree: &str) -> String {
    let tree = tree.replace(&format!("{FAILPOINTS},"), "");
    tree.replace(&format!(",{FAILPOINTS}"), "").replace(FAILPOINTS, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_with_fewer_features_is_named_and_an_unused_one_is_not() {
        let workspace = "a v1|x,y\nb v1|\nb v1| (*)\nc v1|z\n";
        let faults = differences("a v1|x\nb v1| (*)\n", workspace);
        assert!(matches!(&faults[..], [fault] if fault.contains("a v1|x,y")), "{faults:?}");
    }

    #[test]
    fn failpoints_are_left_out_wherever_they_stand() {
        let tree = "a v1|failpoints\nb v1|failpoints,x\nc v1|default,failpoints\n";
        assert_eq!(without_failpoints(tree), "a v1|\nb v1|x\nc v1|default\n");
    }
}
