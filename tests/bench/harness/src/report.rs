//! Measurements, and whether they reach their targets.

use crate::turns::Summary;

/// Everything measured so far.
pub struct Report {
    /// The date, the load and the machine.
    pub(crate) label: String,
    pub rows: Vec<Row>,
}

/// One case of a workload: each contender's figures, and the targets.
pub struct Row {
    pub work: String,
    pub case: String,
    pub unit: Unit,
    pub cells: Vec<Cell>,
    pub figures: Vec<Figure>,
    /// Details for the terminal; the page leaves them out.
    notes: Vec<String>,
}

pub struct Cell {
    pub name: String,
    pub summary: Summary,
}

/// How samples are shown. A smaller sample is better in all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Nanoseconds,
    Microseconds,
    Milliseconds,
    Bytes,
    Mebibytes,
    /// The rate of calls that take the sample's time each.
    PerSecond,
}

/// A number with a column of its own, such as a ratio, and its target if it has one.
pub struct Figure {
    pub what: String,
    pub measured: f64,
    pub bound: Option<Bound>,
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
            Self::PerSecond => "calls/s",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        use Unit::{Bytes, Mebibytes, Microseconds, Milliseconds, Nanoseconds, PerSecond};
        let all = [Nanoseconds, Microseconds, Milliseconds, Bytes, Mebibytes, PerSecond];
        all.into_iter().find(|unit| unit.name() == name)
    }

    /// A sample (nanoseconds or bytes) as it is shown, to three digits.
    pub fn show(self, sample: f64) -> String {
        let value = match self {
            Self::Nanoseconds | Self::Bytes => sample,
            Self::Microseconds => sample / 1e3,
            Self::Milliseconds => sample / 1e6,
            Self::Mebibytes => sample / (1 << 20) as f64,
            Self::PerSecond => 1e9 / sample,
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

impl Figure {
    pub(crate) fn is_missed(&self) -> bool {
        !self.bound.is_none_or(|bound| match bound {
            Bound::AtMost(bound) => self.measured <= bound,
            Bound::AtLeast(bound) => self.measured >= bound,
        })
    }

    /// The target as a suffix; empty if there is none.
    pub(crate) fn target(&self) -> String {
        match self.bound {
            Some(Bound::AtMost(bound)) => format!(" (≤{})", digits(bound)),
            Some(Bound::AtLeast(bound)) => format!(" (≥{})", digits(bound)),
            None => String::new(),
        }
    }
}

impl Row {
    pub fn new(work: &str, case: impl Into<String>, unit: Unit) -> Self {
        Self {
            work: work.into(),
            case: case.into(),
            unit,
            cells: Vec::new(),
            figures: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub fn cell(&mut self, name: impl Into<String>, summary: Summary) {
        self.cells.push(Cell { name: name.into(), summary });
    }

    pub fn check(&mut self, what: impl Into<String>, measured: f64, bound: Bound) {
        self.figure(what, measured, Some(bound));
    }

    pub fn figure(&mut self, what: impl Into<String>, measured: f64, bound: Option<Bound>) {
        self.figures.push(Figure { what: what.into(), measured, bound });
    }

    /// Adds how many times as fast a contender was as another: the median of the rounds, and their range without
    /// the lowest and the highest tenth. Both have one sample of time for each round.
    pub fn speed(&mut self, what: &str, ours: &[f64], theirs: &[f64], bound: Option<Bound>) {
        let mut ratios: Vec<_> =
            theirs.iter().zip(ours).map(|(theirs, ours)| theirs / ours).collect();
        ratios.sort_by(f64::total_cmp);
        let (last, tenth) = (ratios.len() - 1, ratios.len() / 10);
        self.figure(what, ratios[last / 2].midpoint(ratios[ratios.len() / 2]), bound);
        self.figure("from", ratios[tenth], None);
        self.figure("to", ratios[last - tenth], None);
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
    fn base(&self) -> f64 {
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
        for figure in &self.figures {
            let verdict = if figure.is_missed() { " missed" } else { "" };
            println!("  {}: {}{}{verdict}", figure.what, digits(figure.measured), figure.target());
        }
    }
}

impl Report {
    pub fn print_verdicts(&self) {
        let figures = self.rows.iter().flat_map(|row| &row.figures);
        let targets: Vec<_> = figures.filter(|figure| figure.bound.is_some()).collect();
        let reached = targets.iter().filter(|figure| !figure.is_missed()).count();
        println!("\n{reached} of {} targets reached", targets.len());
    }
}
