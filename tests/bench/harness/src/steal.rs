//! Stolen time: the time in which a virtual machine's cores were ready to run, and its host ran something else.

use std::{fmt, fs};

/// The place of `steal` in the first line of `/proc/stat`, after the word `cpu`. The later fields repeat parts of the
/// earlier ones (`proc_stat(5)`).
const STEAL_FIELD: usize = 7;

/// The share of the time below which pauses cannot make up a 99th percentile by themselves.
const NEGLIGIBLE: f64 = 0.005;

/// The kernel's counts of ticks at one moment, for all cores.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ticks {
    stolen: u64,
    all: u64,
}

/// The stolen share of all cores' time; `None` if the system does not report it.
#[derive(Clone, Copy, Debug)]
pub struct Stolen(Option<f64>);

impl Ticks {
    pub fn now() -> Self {
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        Self::parse(&stat).unwrap_or_default()
    }

    fn parse(stat: &str) -> Option<Self> {
        let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
        let ticks: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
        let stolen = *ticks.get(STEAL_FIELD)?;
        Some(Self { stolen, all: ticks[..=STEAL_FIELD].iter().sum() })
    }

    pub fn stolen_since(self, before: Self) -> Stolen {
        let stolen = self.stolen.saturating_sub(before.stolen);
        let all = self.all.saturating_sub(before.all);
        Stolen((all > 0).then(|| stolen as f64 / all as f64))
    }
}

impl Stolen {
    /// Whether a 99th percentile shows the contenders, and not the pauses of the machine.
    pub fn allows_p99(self) -> bool {
        self.0.is_some_and(|share| share < NEGLIGIBLE)
    }
}

impl fmt::Display for Stolen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(share) => write!(f, "{:.1} %", 100.0 * share),
            None => f.write_str("unknown"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_load_with_next_to_no_stolen_time_has_a_p99() {
        let before = Ticks::parse("cpu  100 0 100 100 0 0 0 50 70 0\ncpu0 1").expect("ticks");
        for (after, shown, allows_p99) in [
            ("cpu  600 0 300 400 0 0 0 50 570 0", "0.0 %", true),
            ("cpu  600 0 300 396 0 0 0 54 570 0", "0.4 %", true),
            ("cpu  600 0 300 330 0 0 0 120 570 0", "7.0 %", false),
            ("cpu  600 0 300 400", "unknown", false),
        ] {
            let stolen = Ticks::parse(after).unwrap_or_default().stolen_since(before);
            assert_eq!((&*stolen.to_string(), stolen.allows_p99()), (shown, allows_p99), "{after}");
        }
    }
}
