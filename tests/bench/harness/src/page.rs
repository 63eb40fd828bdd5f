//! The page of a run: a table for each workload, with a row for each case.

use std::fmt::Write as _;

use crate::report::{Report, Row, digits};
use crate::{Bench, Result};

impl Report {
    /// Renders the workloads that were measured.
    pub(crate) fn page(&self, bench: &Bench) -> Result<String> {
        let Bench { name, title, about, works, .. } = bench;
        let mut page = format!(
            "# {title}\n\nMade by `cargo xtask bench {name}`: {}.\n\n{about} The [README](README.md) explains the \
             tables.\n",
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

/// A column for each contender, then one for each figure. A unit that all rows share stands in the header.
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
        let figure = |row: &Row| {
            let figure = row.figures.iter().find(|figure| figure.what == *what)?;
            Some((figure.measured, figure.spread))
        };
        columns.push(column(what.clone(), rows, |row| Some(digits(figure(row)?.0))));
        if figures().any(|figure| figure.what == *what && figure.spread.is_some()) {
            for (end, name) in ["from", "to"].into_iter().enumerate() {
                columns.push(column(name.into(), rows, |row| Some(digits(figure(row)?.1?[end]))));
            }
        }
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
    use crate::report::Unit;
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
        let row = |work, case, unit, rounds: &[f64]| {
            let mut row = Row::new(work, case, unit);
            row.cell("ours", summary(&[2000.0]));
            row.ratio("time", rounds, &[2.0; 10]);
            row
        };
        let mut rows = vec![
            row(
                "row",
                "calm",
                Unit::Microseconds,
                &[1.0, 9.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 90.0],
            ),
            row("row", "storm", Unit::Microseconds, &[4.0]),
            row("sail", "calm", Unit::Bytes, &[1.0]),
            row("sail", "storm", Unit::PerSecond, &[4.0]),
        ];
        rows[1].cell("theirs", summary(&[3000.0]));
        rows[1].figure("oars", 8.0);
        Report { label: "Monday".into(), rows }
    }

    #[test]
    fn each_measured_workload_has_one_table_with_the_spread_of_its_rounds() {
        let page = report().page(&BENCH).expect("a page");
        let expected = "
## `row`: Rowing

Notes.

| us | ours | theirs | time | from | to | oars |
|---|---:|---:|---:|---:|---:|---:|
| calm | 2.00 |  | 2.75 | 1.00 | 4.50 |  |
| storm | 2.00 | 3.00 | 2.00 |  |  | 8.00 |

## `sail`: Sailing

Notes.

|  | ours | time |
|---|---:|---:|
| calm, B | 2000 | 0.50 |
| storm, calls/s | 500000 | 2.00 |
";
        assert!(page.contains("Monday") && page.ends_with(expected), "{page}");
    }

    #[test]
    fn saved_results_give_the_same_page() {
        let loaded = Report::load(&report().save().expect("text")).expect("a report");
        assert_eq!(loaded.page(&BENCH).expect("a page"), report().page(&BENCH).expect("a page"));
    }
}
