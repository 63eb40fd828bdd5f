//! One simulated run as text: what a bug report has to say, and what repeats it.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use oarlock_core::util::random::Random;

mod faults;
pub use faults::Fault;

/// The most founders that a cluster has.
const MAX_FOUNDERS: u64 = 7;

/// The default for [`Case::time`].
const TIME: Duration = Duration::from_secs(15);

/// Everything that a run depends on, beside the program. The seed decides the fields that are `None`.
///
/// As text it is what `cargo xtask sim` takes, and what a [`Failure`](super::Failure) names:
///
/// ```
/// # use oarlock_sim::sim::{Case, Fault};
///
/// let case: Case = "--seed 8 --members 3 --faults crash,torn --without 0-2,7".parse()?;
/// assert_eq!(case.members, Some(3));
/// assert!(case.without.contains(&1));
/// assert_eq!(case.to_string(), "--seed 8 --members 3 --faults crash,torn --without 0-2,7");
/// # Ok::<(), oarlock_sim::sim::CaseError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Case {
    /// Decides everything else.
    pub seed: u64,
    /// How many members bootstrap the cluster, 1 to 7.
    pub members: Option<u64>,
    /// The kinds of faults that may strike.
    pub faults: Option<BTreeSet<Fault>>,
    /// Disturbances that are left out, by number. The others do not change.
    pub without: BTreeSet<u64>,
    /// How long faults strike, in simulated time. Defaults to 15 seconds.
    pub time: Option<Duration>,
}

/// Why a text is no [`Case`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CaseError {
    /// An unknown option.
    #[error("unknown option {0:?}; there are --seed, --members, --faults, --without and --time")]
    Option(String),
    /// An option without a value.
    #[error("{0} needs a value")]
    NoValue(String),
    /// A value that the option does not take.
    #[error("{option} takes {allowed}, not {value:?}")]
    Value {
        /// The option.
        option: &'static str,
        /// What was given.
        value: String,
        /// What it takes.
        allowed: String,
    },
}

impl From<u64> for Case {
    fn from(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }
}

impl FromStr for Case {
    type Err = CaseError;

    fn from_str(text: &str) -> Result<Self, CaseError> {
        let mut case = Self::default();
        let mut words = text.split_whitespace();
        while let Some(option) = words.next() {
            let set: fn(&mut Self, &str) -> Result<(), CaseError> = match option {
                "--seed" => Self::set_seed,
                "--members" => Self::set_members,
                "--faults" => Self::set_faults,
                "--without" => Self::set_without,
                "--time" => Self::set_time,
                _ => return Err(CaseError::Option(option.into())),
            };
            let value = words.next().ok_or_else(|| CaseError::NoValue(option.into()))?;
            set(&mut case, value)?;
        }
        Ok(case)
    }
}

fn refused(option: &'static str, value: &str, allowed: impl Into<String>) -> CaseError {
    CaseError::Value { option, value: value.into(), allowed: allowed.into() }
}

impl Case {
    /// The same run, with nothing left for the seed to decide.
    pub(crate) fn resolved(&self) -> Self {
        let members = self
            .members
            .or_else(|| Random::new(self.seed).named("members").choice(&[1, 3, 3, 5, 5, 7, 2, 4]));
        Self {
            members: members.map(|members| members.clamp(1, MAX_FOUNDERS)),
            faults: Some(self.faults.clone().unwrap_or_else(|| Fault::draw(self.seed))),
            time: Some(self.time.unwrap_or(TIME)),
            ..self.clone()
        }
    }

    fn set_seed(&mut self, value: &str) -> Result<(), CaseError> {
        self.seed = value.parse().map_err(|_| refused("--seed", value, "a number"))?;
        Ok(())
    }

    fn set_members(&mut self, value: &str) -> Result<(), CaseError> {
        let members = value.parse().ok().filter(|members| (1..=MAX_FOUNDERS).contains(members));
        let Some(members) = members else {
            return Err(refused("--members", value, format!("a number from 1 to {MAX_FOUNDERS}")));
        };
        self.members = Some(members);
        Ok(())
    }

    fn set_faults(&mut self, value: &str) -> Result<(), CaseError> {
        let names = value.split(',').filter(|name| *name != "none");
        let faults = names.map(|name| name.parse::<Fault>().map_err(|_| name));
        let faults = faults.collect::<Result<_, _>>().map_err(|name| {
            let names: Vec<String> = Fault::ALL.iter().map(ToString::to_string).collect();
            refused("--faults", name, format!("`none` or some of {}", names.join(",")))
        })?;
        self.faults = Some(faults);
        Ok(())
    }

    fn set_without(&mut self, value: &str) -> Result<(), CaseError> {
        let ranges: Option<Vec<_>> = value.split(',').map(parse_range).collect();
        let allowed = "numbers of disturbances, as 4,7-9";
        let ranges = ranges.ok_or_else(|| refused("--without", value, allowed))?;
        self.without = ranges.into_iter().flatten().collect();
        Ok(())
    }

    fn set_time(&mut self, value: &str) -> Result<(), CaseError> {
        let seconds = value.parse::<f64>().ok().filter(|seconds| (0.0..=3_600.0).contains(seconds));
        let allowed = "seconds, up to 3600";
        let seconds = seconds.ok_or_else(|| refused("--time", value, allowed))?;
        self.time = Some(Duration::from_millis((seconds * 1_000.0).round() as u64));
        Ok(())
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--seed {}", self.seed)?;
        if let Some(members) = self.members {
            write!(f, " --members {members}")?;
        }
        if let Some(faults) = &self.faults {
            let names: Vec<String> = faults.iter().map(ToString::to_string).collect();
            let names = if names.is_empty() { "none".into() } else { names.join(",") };
            write!(f, " --faults {names}")?;
        }
        if !self.without.is_empty() {
            write!(f, " --without {}", ranges(&self.without))?;
        }
        if let Some(time) = self.time.filter(|time| *time != TIME) {
            write!(f, " --time {}", time.as_millis() as f64 / 1_000.0)?;
        }
        Ok(())
    }
}

/// Reads `4` or `7-9`.
fn parse_range(text: &str) -> Option<RangeInclusive<u64>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: u64 = first.parse().ok()?;
    let last: u64 = last.parse().ok()?;
    // Disturbances come 50 ms or more apart, so that no run has more.
    (first <= last && last < 100_000).then_some(first..=last)
}

/// Numbers as `0-3,7`.
fn ranges(numbers: &BTreeSet<u64>) -> String {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for &number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    let texts = ranges.into_iter().map(|(first, last)| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    });
    texts.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_case_is_read_as_it_is_written() {
        let texts = [
            "--seed 0",
            "--seed 18446744073709551615 --members 7",
            "--seed 8 --members 1 --faults none --without 4,7-9 --time 3.05",
            "--seed 8 --faults crash,torn --without 0-1 --time 60",
        ];
        for text in texts {
            let case: Case = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(case.to_string(), text);
        }
    }

    #[test]
    fn a_wrong_value_is_refused_with_what_is_allowed() {
        let refusals = [
            ("--sed 8", "--seed"),
            ("--seed", "needs a value"),
            ("--seed eight", "a number"),
            ("--members 8", "from 1 to 7"),
            ("--members 0", "from 1 to 7"),
            ("--faults crash,trash", "crash,torn"),
            ("--without 9-7", "4,7-9"),
            ("--without 0-18446744073709551615", "4,7-9"),
            ("--time -1", "seconds"),
            ("--time NaN", "seconds"),
        ];
        for (text, says) in refusals {
            let error = text.parse::<Case>().expect_err(text).to_string();
            assert!(error.contains(says), "{text}: {error}");
        }
    }
}
