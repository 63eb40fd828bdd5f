//! The page of a run: a table for each workload, with a row for each case.

use std::fmt::Write as _;

use crate::report::{Figure, Report, Row, digits};
use crate::{Bench, Result};

impl Report {
    /// Renders the workloads that were measured.
    pub(crate) fn page(&self, bench: &Bench) -> Result<String> {
        let Bench { name, title, about, works, .. } = bench;
        let mut page = format!(
            "# {title}\n\nMade by `cargo xtask bench {name}`: {}.\n\n{about} The [README](README.md) explains the \
             tables and the missed targets.\n",
            self.label
        );
        for work in *works {
            let rows: Vec<_> = self.rows.iter().filter(|row| row.work == work.name).collect();
            if !rows.is_empty() {
                writeln!(page, "\n## `{}`: {}\n\n{}\n", work.name, work.title, work.notes)?;
                table(&mut page, &rows)?;
            }
        }
        Ok(page)
    }
}

/// A column for each contender, then one for each figure. A unit or target that all rows share stands in the header.
fn table(page: &mut String, rows: &[&Row]) -> Result<()> {
    let mut columns = Vec::new();
    columns.push(match distinct(rows.iter().map(|row| row.unit))[..] {
        [unit] => column(unit.name().into(), rows, |row| Some(row.case.clone())),
        _ => column(String::new(), rows, |row| Some(format!("{}, {}", row.case, row.unit.name()))),
    });
    for name in distinct(rows.iter().flat_map(|row| &row.cells).map(|cell| &cell.name)) {
        columns.push(column(name.clone(), rows, |row| {
            let cell = row.cells.iter().find(|cell| cell.name == *name)?;
            Some(row.unit.show(cell.summary.p50))
        }));
    }
    let figures = || rows.iter().flat_map(|row| &row.figures);
    for what in distinct(figures().map(|figure| &figure.what)) {
        let targets = distinct(figures().filter(|it| it.what == *what).map(Figure::target));
        let shared = if let [target] = &targets[..] { Some(target.as_str()) } else { None };
        columns.push(column(format!("{what}{}", shared.unwrap_or_default()), rows, |row| {
            let figure = row.figures.iter().find(|figure| figure.what == *what)?;
            let target = if shared.is_some() { String::new() } else { figure.target() };
            let verdict = if figure.is_missed() { " **missed**" } else { "" };
            Some(format!("{}{target}{verdict}", digits(figure.measured)))
        }));
    }
    for line in 0..=rows.len() {
        let cells: Vec<_> = columns.iter().map(|column| column[line].as_str()).collect();
        writeln!(page, "| {} |", cells.join(" | "))?;
        if line == 0 {
            writeln!(page, "|---|{}", "---:|".repeat(columns.len() - 1))?;
        }
    }
    Ok(())
}

fn column(header: String, rows: &[&Row], cell: impl Fn(&Row) -> Option<String>) -> Vec<String> {
    [header].into_iter().chain(rows.iter().map(|row| cell(row).unwrap_or_default())).collect()
}

/// The items without repetitions, in the order of their first occurrence.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = Vec::new();
    for item in items {
        if !seen.contains(&item) {
            seen.push(item);
        }
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Bound, Unit};
    use crate::turns::summary;
    use crate::work::Work;

    const fn work(name: &'static str, title: &'static str) -> Work {
        Work { name, title, notes: "Notes.", run: |_, _| Ok(()) }
    }

    const BENCH: Bench = Bench {
        name: "boats",
        title: "Boats",
        about: "About.",
        works: &[work("row", "Rowing"), work("sail", "Sailing"), work("tow", "Towing")],
        real_time: false,
        peer_version: |_| None,
        child: |_| Ok(()),
    };

    fn report() -> Report {
        let row = |work, case, unit, measured, bound| {
            let mut row = Row::new(work, case, unit);
            row.cell("ours", summary(&[2000.0]));
            row.check("time", measured, bound);
            row
        };
        let mut rows = vec![
            row("row", "calm", Unit::Microseconds, 0.5, Bound::AtMost(1.0)),
            row("row", "storm", Unit::Microseconds, 2.0, Bound::AtMost(1.0)),
            row("sail", "calm", Unit::Bytes, 0.5, Bound::AtLeast(1.0)),
            row("sail", "storm", Unit::PerSecond, 2.0, Bound::AtLeast(1.5)),
        ];
        rows[1].cell("theirs", summary(&[3000.0]));
        rows[1].figure("oars", 8.0, None);
        Report { label: "Monday".into(), rows }
    }

    #[test]
    fn each_measured_workload_has_one_table_that_marks_missed_targets() {
        let page = report().page(&BENCH).expect("a page");
        let expected = "
## `row`: Rowing

Notes.

| us | ours | theirs | time (≤1.00) | oars |
|---|---:|---:|---:|---:|
| calm | 2.00 |  | 0.50 |  |
| storm | 2.00 | 3.00 | 2.00 **missed** | 8.00 |

## `sail`: Sailing

Notes.

|  | ours | time |
|---|---:|---:|
| calm, B | 2000 | 0.50 (≥1.00) **missed** |
| storm, calls/s | 500000 | 2.00 (≥1.50) |
";
        assert!(page.contains("Monday") && page.ends_with(expected), "{page}");
    }

    #[test]
    fn saved_results_give_the_same_page() {
        let loaded = Report::load(&report().save().expect("text")).expect("a report");
        assert_eq!(loaded.page(&BENCH).expect("a page"), report().page(&BENCH).expect("a page"));
    }
}
