//! Uploads the crates one by one, dependencies first.
//!
//! The registry is the only record of the progress, so a failed or interrupted run is simply started again.
//! `cargo publish --workspace` cannot do this: it stops at a version that is published already, and at a rate limit.

mod checksum;
#[cfg(test)]
mod stand_in;
#[cfg(test)]
mod tests;

use super::packages::{self, Package};
use crate::sh;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

/// The most attempts to publish one crate. A rate limit costs one of them, unless the clocks disagree.
const ATTEMPTS: usize = 10;

/// The wait before a retry for which the registry names no time in the future.
const DEFAULT_WAIT: Duration = Duration::from_mins(1);

/// Added to the time that the registry names, which is rounded down and read from another clock.
const MARGIN: Duration = Duration::from_secs(5);

/// The longest wait before a retry. crates.io accepts a new crate every ten minutes.
const MAX_WAIT: Duration = Duration::from_hours(1);

/// The start of the line in each crate's README that tells its reader to use a clone.
const CLONE_LINE: &str = "Until it is on crates.io";

/// The time, which tests simulate.
pub(super) trait Clock {
    fn now(&self) -> SystemTime;
    fn sleep(&self, duration: Duration);
}

pub(super) struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }
}

/// The result of one `cargo publish`.
#[derive(Debug, PartialEq)]
enum Outcome {
    Published,
    AlreadyPublished,
    /// The registry has the version, but its index does not show it yet, so no dependent crate can be packed.
    NotIndexed,
    RateLimited {
        until: Option<SystemTime>,
    },
    Failed,
}

/// Where the crates go.
pub(super) struct Registry<'a> {
    /// Its name in cargo's configuration.
    pub(super) name: &'a str,
    /// Returns a `cargo` that runs in the workspace.
    pub(super) cargo: &'a dyn Fn() -> Command,
}

/// Publishes what the registry lacks of the workspace at `root`.
pub(super) fn workspace(
    root: &Path,
    registry: &Registry<'_>,
    clock: &dyn Clock,
) -> Result<(), String> {
    let packages = packages::published(root)?;
    check_readmes(&packages)?;
    check_tag(root, &packages)?;

    for (package, number) in packages.iter().zip(1..) {
        let Package { name, version, .. } = package;
        println!("step: {name} {version}, {number} of {}", packages.len());
        publish(root, package, registry, clock).map_err(|reason| {
            format!(
                "the release stopped at {name} {version}: {reason}\n\
                 Run this command again to resume. It skips the crates that are published."
            )
        })?;
    }
    println!("every crate is published");
    Ok(())
}

/// Refuses a README that still tells its reader to use a clone, because crates.io would show that for good.
fn check_readmes(packages: &[Package]) -> Result<(), String> {
    for readme in packages.iter().filter_map(Package::readme) {
        let text = fs::read_to_string(&readme).map_err(sh::io_error(&readme))?;
        if text.contains(CLONE_LINE) {
            return Err(format!(
                "{} still says \"{CLONE_LINE}\". Remove that line from every README, as docs/releasing.md shows, \
                 and tag the new commit.",
                readme.display()
            ));
        }
    }
    Ok(())
}

/// Refuses any sources but those of the version's tag. Otherwise a resumed release could mix the crates of two commits,
/// and a version that nobody has raised would be skipped as if its changes were published.
fn check_tag(root: &Path, packages: &[Package]) -> Result<(), String> {
    let git = |args: &[&str]| sh::capture(Command::new("git").current_dir(root).args(args));
    let changes = git(&["status", "--porcelain"])?;
    if !changes.is_empty() {
        return Err(format!("commit or remove these changes before a release:\n{changes}"));
    }
    let tags = git(&["tag", "--points-at", "HEAD"])?;
    for Package { name, version, .. } in packages {
        let tag = format!("v{version}");
        if !tags.lines().any(|line| line == tag) {
            return Err(format!(
                "{name} has version {version}, but this commit lacks the tag {tag}. \
                 Check out that tag, or see docs/releasing.md for a new release."
            ));
        }
    }
    Ok(())
}

/// Returns once the registry's index shows `package`.
fn publish(
    root: &Path,
    package: &Package,
    registry: &Registry<'_>,
    clock: &dyn Clock,
) -> Result<(), String> {
    let mut failure = "";
    for attempt in 1..=ATTEMPTS {
        let mut cargo = (registry.cargo)();
        cargo.args(["publish", "--registry", registry.name]);
        cargo.args(["--locked", "--color=never", "--package", &package.name]);

        let (reason, until) = match run(&mut cargo)? {
            Outcome::Published => return Ok(()),
            Outcome::AlreadyPublished => {
                checksum::check(root, package, registry)?;
                println!("skipped: {} {} is published already", package.name, package.version);
                return Ok(());
            }
            Outcome::Failed => return Err("`cargo publish` failed, as shown above".to_owned()),
            Outcome::NotIndexed => {
                failure = "the registry's index does not show it";
                ("index", None)
            }
            Outcome::RateLimited { until } => {
                failure = "the registry's rate limit, which may last a day, still holds";
                ("rate limit", until)
            }
        };

        let left = until.and_then(|until| until.duration_since(clock.now()).ok());
        let wait = left.map_or(DEFAULT_WAIT, |left| left + MARGIN);
        if wait > MAX_WAIT {
            return Err(format!("the rate limit lasts another {} minutes", wait.as_secs() / 60));
        }

        if attempt < ATTEMPTS {
            println!("waiting {} s for the registry's {reason}", wait.as_secs());
            clock.sleep(wait);
        }
    }
    Err(format!("{failure} after {ATTEMPTS} attempts"))
}

/// Runs `cargo publish`, and shows its messages as they come.
fn run(cargo: &mut Command) -> Result<Outcome, String> {
    let fault = |error| format!("cannot run `cargo publish`: {error}");
    let mut child = cargo.stderr(Stdio::piped()).spawn().map_err(fault)?;
    let mut messages = String::new();
    let stderr = BufReader::new(child.stderr.take().expect("piped above"));
    for line in stderr.split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        eprintln!("{line}");
        messages.extend([&line, "\n"]);
    }
    Ok(outcome(child.wait().map_err(fault)?.success(), &messages))
}

/// Cargo has one exit code for all failures, so only its messages tell them apart.
fn outcome(succeeded: bool, messages: &str) -> Outcome {
    if succeeded {
        // Cargo polls the index for a minute after an upload, and then merely warns.
        let timed_out = messages.contains("timed out waiting for");
        if timed_out { Outcome::NotIndexed } else { Outcome::Published }
    } else if messages.contains(" already exists on ") {
        Outcome::AlreadyPublished // cargo found the version in the index
    } else if messages.contains(" is already uploaded") {
        Outcome::NotIndexed // cargo did not, but crates.io found it in its database
    } else if messages.contains("status 429") || messages.contains("got 429") {
        let date = messages.split_once("try again after ");
        Outcome::RateLimited { until: date.and_then(|(_, date)| parse_http_date(date)) }
    } else {
        Outcome::Failed
    }
}

/// Parses a date such as `Thu, 12 Dec 2024 14:24:53 GMT` at the start of `text`.
fn parse_http_date(text: &str) -> Option<SystemTime> {
    httpdate::parse_http_date(text.split_inclusive("GMT").next()?).ok()
}
