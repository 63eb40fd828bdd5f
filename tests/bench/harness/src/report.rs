//! Measurements, and whether they reach their targets.

use crate::turns::Summary;

/// Everything measured so far.
#[derive(Default)]
pub struct Report {
    pub rows: Vec<Row>,
}

/// One case of a workload: each contender's figures, and the targets.
pub struct Row {
    pub work: &'static str,
    pub case: String,
    pub unit: Unit,
    pub cells: Vec<Cell>,
    pub checks: Vec<Check>,
    /// Remarks that explain the figures.
    pub(crate) notes: Vec<String>,
}

pub struct Cell {
    pub name: String,
    pub summary: Summary,
}

/// How samples are shown. Less is better in all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Nanoseconds,
    Microseconds,
    Milliseconds,
    Bytes,
    Mebibytes,
}

/// A target, and whether it was reached.
pub struct Check {
    pub what: String,
    pub measured: f64,
    pub bound: Bound,
}

#[derive(Clone, Copy, Debug)]
pub enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

impl Unit {
    pub fn name(self) -> &'static str {
        match self {
            Self::Nanoseconds => "ns",
            Self::Microseconds => "us",
            Self::Milliseconds => "ms",
            Self::Bytes => "B",
            Self::Mebibytes => "MiB",
        }
    }

    /// A sample (nanoseconds or bytes) as it is shown, to three digits.
    pub fn show(self, sample: f64) -> String {
        let value = match self {
            Self::Nanoseconds | Self::Bytes => sample,
            Self::Microseconds => sample / 1e3,
            Self::Milliseconds => sample / 1e6,
            Self::Mebibytes => sample / (1 << 20) as f64,
        };
        digits(value)
    }
}

/// Formats a number with three significant digits.
pub fn digits(value: f64) -> String {
    match value.abs() {
        v if v >= 100.0 || v == 0.0 => format!("{value:.0}"),
        v if v >= 10.0 => format!("{value:.1}"),
        v if v >= 0.1 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

impl Check {
    pub fn reached(&self) -> bool {
        match self.bound {
            Bound::AtMost(bound) => self.measured <= bound,
            Bound::AtLeast(bound) => self.measured >= bound,
        }
    }

    pub(crate) fn target(&self) -> String {
        match self.bound {
            Bound::AtMost(bound) => format!("at most {}", digits(bound)),
            Bound::AtLeast(bound) => format!("at least {}", digits(bound)),
        }
    }

    fn verdict(&self) -> &'static str {
        if self.reached() { "reached" } else { "not reached" }
    }
}

impl Row {
    pub fn new(work: &'static str, case: impl Into<String>, unit: Unit) -> Self {
        Self {
            work,
            case: case.into(),
            unit,
            cells: Vec::new(),
            checks: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub fn cell(&mut self, name: impl Into<String>, summary: Summary) {
        self.cells.push(Cell { name: name.into(), summary });
    }

    pub fn check(&mut self, what: impl Into<String>, measured: f64, bound: Bound) {
        self.checks.push(Check { what: what.into(), measured, bound });
    }

    pub fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// The median of a contender; not a number if it did not take part.
    pub fn p50(&self, name: &str) -> f64 {
        let cell = self.cells.iter().find(|cell| cell.name == name);
        cell.map_or(f64::NAN, |cell| cell.summary.p50)
    }

    /// The figure of the row's first contender, which the others are compared with.
    pub(crate) fn base(&self) -> f64 {
        self.cells.first().map_or(f64::NAN, |cell| cell.summary.p50)
    }

    pub fn print(&self) {
        println!("\n{} · {} ({})", self.work, self.case, self.unit.name());
        for Cell { name, summary } in &self.cells {
            let [p50, p10, p99] =
                [summary.p50, summary.p10, summary.p99].map(|v| self.unit.show(v));
            let ratio = digits(summary.p50 / self.base());
            println!(
                "  {name:26}{p50:>10}{ratio:>8}x   p10 {p10:>8}   p99 {p99:>8}   n {}",
                summary.samples
            );
        }
        self.notes.iter().for_each(|note| println!("  ({note})"));
        for check in &self.checks {
            let (measured, target) = (digits(check.measured), check.target());
            println!("  {}: {measured}, {target}: {}", check.what, check.verdict());
        }
    }
}

impl Report {
    pub fn print_verdicts(&self) {
        let checks: Vec<&Check> = self.rows.iter().flat_map(|row| &row.checks).collect();
        let reached = checks.iter().filter(|check| check.reached()).count();
        println!("\n{reached} of {} targets reached", checks.len());
    }
}
