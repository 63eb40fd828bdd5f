//! `cargo run`, `cargo test` and both tiers of tests give each crate the same features, so that none is built twice.

use super::Report;
use crate::{sh, test};
use std::collections::BTreeSet;
use std::path::Path;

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
    // `cargo run` selects these packages among others, and ignores dev-dependencies.
    let run = ["--edges=no-dev", "--package=oarlock-smoke", "--package=oarlock-tests"];
    for packages in
        [test::first_tier(), test::second_tier(), Vec::new(), run.map(String::from).into()]
    {
        if let Some(selected) = report.check(tree(&packages)) {
            report.faults.extend(differences(&selected, &workspace));
        }
    }
    report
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
}
