//! `cargo xtask lint`: the checks that a change must pass before its review.
//!
//! Every check is a function from a workspace root to a [`Report`], so that its own test can hand it a small
//! workspace with a planted fault and see it refuse.

mod boundaries;
mod bugs;
mod build;
mod contracts;
mod deny;
mod imports;
mod links;
mod log_imports;
mod log_targets;
pub(crate) mod markdown;
mod published;
mod purity;
mod seams;
mod settings;
mod size;
mod source;
mod tidy;
mod tiers;

use crate::sh;
use crate::steps::side_by_side;
use std::path::Path;
use std::time::Instant;

/// The result of a check: its faults, the figures that it took, and the parts that it skipped because a tool is
/// missing.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) faults: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) skipped: Vec<String>,
}

impl Report {
    fn fault(&mut self, text: impl Into<String>) {
        self.faults.push(text.into());
    }

    fn skip(&mut self, text: impl Into<String>) {
        self.skipped.push(text.into());
    }

    /// Records an error as a fault, or returns the value.
    fn check<T>(&mut self, result: Result<T, String>) -> Option<T> {
        result.map_err(|error| self.fault(error)).ok()
    }
}

impl FromIterator<String> for Report {
    fn from_iter<I: IntoIterator<Item = String>>(faults: I) -> Self {
        Self { faults: faults.into_iter().collect(), ..Self::default() }
    }
}

type Check = (&'static str, fn(&Path) -> Report);

/// Clippy begins first, and the others run beside it. The names can be given to `cargo xtask lint` to run only some.
const CHECKS: &[Check] = &[
    ("clippy", build::clippy),
    ("fmt", build::fmt),
    ("size", size::size),
    ("width", tidy::width),
    ("leftovers", tidy::leftovers),
    ("paths", tidy::paths),
    ("files", tidy::files),
    ("profiles", tidy::profiles),
    ("contracts", contracts::contracts),
    ("links", links::links),
    ("purity", purity::purity),
    ("imports", imports::imports),
    ("log-imports", log_imports::log_imports),
    ("log-targets", log_targets::log_targets),
    ("published", published::published),
    ("seams", seams::seams),
    ("settings", settings::settings),
    ("boundaries", boundaries::boundaries),
    ("tiers", tiers::tiers),
    ("deny", deny::deny),
    ("planted", bugs::planted), // last, since it waits for clippy's lock
];

/// Runs all checks, or those named in `args`, and fails if any of them found a fault.
pub(crate) fn run(args: &[String]) -> Result<(), String> {
    if let Some(unknown) = args.iter().find(|arg| CHECKS.iter().all(|(name, _)| name != arg)) {
        let names: Vec<_> = CHECKS.iter().map(|(name, _)| *name).collect();
        return Err(format!("no check is called {unknown}; there are: {}", names.join(" ")));
    }

    let root = sh::root();
    let is_chosen = |(name, _): &&Check| args.is_empty() || args.iter().any(|arg| arg == name);
    let checks: Vec<_> = CHECKS.iter().filter(is_chosen).collect();
    let reports = side_by_side(&checks, |check| run_check(check, &root));

    let mut failed = Vec::new();
    let mut skipped = Vec::new();
    for ((name, _), report) in checks.into_iter().zip(reports) {
        if !report.faults.is_empty() {
            failed.push(*name);
        }
        skipped.extend(report.skipped);
    }

    for skip in &skipped {
        println!("skipped: {skip}");
    }
    if !skipped.is_empty() && sh::forbids_skips() {
        failed.push("skips (OARLOCK_REQUIRE=all)");
    }

    if failed.is_empty() {
        println!("lint: all checks passed, {} skipped", skipped.len());
        Ok(())
    } else {
        Err(format!("lint failed: {}", failed.join(", ")))
    }
}

/// Runs one check, and prints its result in one piece.
fn run_check((name, check): &Check, root: &Path) -> Report {
    let begin = Instant::now();
    let report = check(root);
    let verdict = if report.faults.is_empty() { "ok" } else { "FAILED" };
    let mut text = format!("lint {name}: {verdict} ({:.1} s)", begin.elapsed().as_secs_f64());
    for line in report.notes.iter().chain(&report.faults) {
        text += &format!("\n  {}", line.trim_end().replace('\n', "\n  "));
    }
    println!("{text}");
    report
}
