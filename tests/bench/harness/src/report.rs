//! Measurements, and the ratios between them.

use std::fmt;

use crate::turns::Summary;

/// Everything measured so far.
pub struct Report {
    /// The run in short, and after a semicolon its system. See [`crate::machine::describe`].
    pub(crate) label: String,
    pub rows: Vec<Row>,
}

/// One case of a workload: each contender's samples, and the figures that follow from them.
pub struct Row {
    pub work: String,
    pub case: String,
    pub unit: Unit,
    pub cells: Vec<Cell>,
    pub figures: Vec<Figure>,
    /// Words with a column of their own: its heading, and the text.
    pub(crate) texts: Vec<(String, String)>,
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
    /// Events of any kind.
    Count,
    /// A time as a multiple of the round trip between members.
    RoundTrips,
}

/// A number with a column of its own, such as a ratio.
pub struct Figure {
    pub what: String,
    pub measured: f64,
    /// The range of the rounds' ratios, if `measured` is their median.
    pub spread: Option<[f64; 2]>,
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some([from, to]) = self.spread else { return f.write_str(&digits(self.measured)) };
        // The median of such rounds would claim a winner that they do not show.
        let is_inconclusive = to >= 2.0 * from && (from..=to).contains(&1.0);
        let median =
            if is_inconclusive { "inconclusive".to_owned() } else { digits(self.measured) };
        write!(f, "{median} ({}–{})", digits(from), digits(to))
    }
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
            Self::Count => "count",
            Self::RoundTrips => "round trips",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        use Unit::{
            Bytes, Count, Mebibytes, Microseconds, Milliseconds, Nanoseconds, PerSecond, RoundTrips,
        };
        let all = [
            Nanoseconds,
            Microseconds,
            Milliseconds,
            Bytes,
            Mebibytes,
            PerSecond,
            Count,
            RoundTrips,
        ];
        all.into_iter().find(|unit| unit.name() == name)
    }

    /// A sample (nanoseconds or bytes) as it is shown, to three digits.
    pub fn show(self, sample: f64) -> String {
        let value = match self {
            Self::Nanoseconds | Self::Bytes | Self::Count | Self::RoundTrips => sample,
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

impl Row {
    pub fn new(work: &str, case: impl Into<String>, unit: Unit) -> Self {
        Self {
            work: work.into(),
            case: case.into(),
            unit,
            cells: Vec::new(),
            figures: Vec::new(),
            texts: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub fn cell(&mut self, name: impl Into<String>, summary: Summary) {
        self.cells.push(Cell { name: name.into(), summary });
    }

    pub fn figure(&mut self, what: impl Into<String>, measured: f64) {
        self.figures.push(Figure { what: what.into(), measured, spread: None });
    }

    /// Adds `one` as a multiple of `other`, which both have a sample for each round: the median of the rounds' ratios,
    /// and their range without the lowest and the highest tenth. A single round has no range.
    pub fn ratio(&mut self, what: &str, one: &[f64], other: &[f64]) {
        let mut ratios: Vec<_> = one.iter().zip(other).map(|(one, other)| one / other).collect();
        ratios.sort_by(f64::total_cmp);
        let Some(last) = ratios.len().checked_sub(1) else { return };
        let (measured, tenth) =
            (ratios[last / 2].midpoint(ratios[ratios.len() / 2]), ratios.len() / 10);
        let spread = (last > 0).then(|| [ratios[tenth], ratios[last - tenth]]);
        self.figures.push(Figure { what: what.into(), measured, spread });
    }

    /// Adds the contender `one` as a multiple of `other`, with the blocks of their samples as rounds.
    pub fn ratio_of_cells(&mut self, what: &str, one: &str, other: &str) {
        let blocks = |name: &str| -> Vec<f64> {
            let cells = self.cells.iter().filter(|cell| cell.name == name);
            cells.flat_map(|cell| cell.summary.blocks).filter(|median| !median.is_nan()).collect()
        };
        self.ratio(what, &blocks(one), &blocks(other));
    }

    pub fn text(&mut self, what: impl Into<String>, text: impl fmt::Display) {
        self.texts.push((what.into(), text.to_string()));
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
            println!("  {}: {figure}", figure.what);
        }
        for (what, text) in &self.texts {
            println!("  {what}: {text}");
        }
    }
}
