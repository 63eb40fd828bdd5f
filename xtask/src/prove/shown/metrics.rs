//! The metrics. A scrape lacks those that have no series yet, such as the counters of failures. So the release's tables
//! are compared with today's, and today's with all that the code registers.

use super::{Workspace, read, refuse};
use crate::steps::Steps;
use std::collections::BTreeSet;
use std::path::Path;

const PAGE: &str = "docs/operate/metrics.md";

/// Package, target and name of the tests that fail unless the tables list exactly the metrics of the code.
const TESTS: [(&str, &str, &str); 2] = [
    ("oarlock-etcd-api", "--lib", "the_table_in_the_docs_lists_every_metric"),
    ("oarlock-host", "--test=host", "the_metrics_share_a_registry_with_those_of_nodes"),
];

pub(super) fn check(workspace: &Workspace, release: &Path, steps: &mut Steps) {
    steps.count("metrics", || {
        refuse(&missing(&read(&release.join(PAGE))?, &read(&workspace.sources.join(PAGE))?)?)
    });

    for (package, target, name) in TESTS {
        // The package `oarlock-smoke` switches on the features with which the other steps build the crates.
        let mut cargo = workspace.cargo();
        cargo.args(["test", "--no-run", "--package=oarlock-smoke", "--package", package, target]);
        let programs = steps.build(&format!("the tests of {package}"), &mut cargo);
        if let Err(why) = steps.run_matching(&programs, &[name], &[]) {
            steps.count(name, || Err(why));
        }
    }
}

/// A line for each metric that the `old` page has and the `new` one lacks.
fn missing(old: &str, new: &str) -> Result<Vec<String>, String> {
    let (old, new) = (listed(old), listed(new));
    for exporter in ["server", "node", "host"] {
        if !old.iter().any(|(of, _)| *of == exporter) {
            return Err(format!(
                "{PAGE} lists no metric of a {exporter}: adapt this task to its form"
            ));
        }
    }
    let line = |(exporter, name): &(&str, &str)| format!("{PAGE}: a {exporter} lacks `{name}`");
    Ok(old.difference(&new).map(line).collect())
}

/// What exports a metric, and its name, from the first column of the tables.
fn listed(page: &str) -> BTreeSet<(&'static str, &str)> {
    let mut metrics = BTreeSet::new();
    for section in page.split("\n## ") {
        let exporter = match section.lines().next() {
            Some("All metrics") => "server",
            Some("A host") => "host",
            _ => continue,
        };
        for row in section.lines().filter(|line| line.starts_with("| `")) {
            let first_cell = row.split('|').nth(1).unwrap_or_default();
            for name in first_cell.split('`').skip(1).step_by(2) {
                metrics.insert((exporter, name));
                if row.ends_with("| yes |") {
                    metrics.insert(("node", name));
                }
            }
        }
    }
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "# Metrics\n\n## Others\n| `go_threads` |\n\n## A host\n| `a`, `b` | as `c` |\n\n\
                       ## All metrics\n| metric | any node |\n| `a` | yes |\n| `c` |  |\n";

    #[test]
    fn a_metric_is_missed_for_each_exporter_that_loses_it() {
        let missed = |from, to| missing(OLD, &OLD.replace(from, to)).expect("tables");
        assert_eq!(missed("go_threads", "other"), [""; 0]);
        assert_eq!(missed("`a`, `b`", "`b`"), [format!("{PAGE}: a host lacks `a`")]);
        assert_eq!(missed("yes", ""), [format!("{PAGE}: a node lacks `a`")]);
        assert_eq!(missed("| `c` |", "| `d` |"), [format!("{PAGE}: a server lacks `c`")]);
    }

    #[test]
    fn a_page_of_another_form_is_a_fault() {
        let page = OLD.replace("## A host", "## Hosts");
        missing(&page, &page).expect_err("nothing of a host would be checked");
    }
}
