//! The page of a bench: a table for each workload, with a row for each case.

use std::fmt::Write as _;

use crate::report::{Report, Row};
use crate::{Bench, Result};

/// The page as Markdown.
pub(crate) fn render(bench: &Bench, report: &Report) -> Result<String> {
    let Bench { name, title, about, .. } = bench;
    let mut page = format!("# {title}\n\n");
    if let Some(chart) = bench.chart {
        writeln!(page, "![Bar chart: {}]({name}.svg)\n", chart.title)?;
    }
    writeln!(page, "{about} [The method](README.md) explains the tables and the losses.\n")?;
    writeln!(page, "`cargo xtask bench {name}` wrote this page ({}).", report.label)?;
    for work in bench.published {
        let table = table(report, work.name)?;
        write!(page, "\n## `{}`: {}\n\n{}\n\n{table}", work.name, work.title, work.notes)?;
    }
    Ok(page)
}

/// The bench's chart as SVG, if it has one.
pub(crate) fn chart(bench: &Bench, report: &Report) -> Result<Option<String>> {
    let run = report.label.split(';').next().unwrap_or_default();
    bench.chart.map(|chart| chart.draw(&table(report, chart.work)?, run)).transpose()
}

/// A column for each contender, then one for each figure and each text. A unit that all rows share stands in the
/// header.
fn table(report: &Report, work: &str) -> Result<String> {
    let rows = &report.rows.iter().filter(|row| row.work == work).collect::<Vec<_>>();
    if rows.is_empty() {
        return Err(format!("no page is written, because `{work}` was not measured").into());
    }
    let mut columns = Vec::new();
    columns.push(match distinct(rows.iter().map(|row| row.unit))[..] {
        [unit] => column(unit.name().into(), rows, |row| Some(row.case.clone())),
        _ => column(String::new(), rows, |row| Some(format!("{} ({})", row.case, row.unit.name()))),
    });
    for name in distinct(rows.iter().flat_map(|row| &row.cells).map(|cell| &cell.name)) {
        columns.push(column(name.clone(), rows, |row| {
            let cell = row.cells.iter().find(|cell| cell.name == *name)?;
            Some(row.unit.show(cell.summary.p50))
        }));
    }
    for what in distinct(rows.iter().flat_map(|row| &row.figures).map(|figure| &figure.what)) {
        columns.push(column(what.clone(), rows, |row| {
            row.figures.iter().find(|figure| figure.what == *what).map(ToString::to_string)
        }));
    }
    for what in distinct(rows.iter().flat_map(|row| &row.texts).map(|(what, _)| what)) {
        columns.push(column(what.clone(), rows, |row| {
            row.texts.iter().find(|(other, _)| other == what).map(|(_, text)| text.clone())
        }));
    }
    let mut table = String::new();
    for line in 0..=rows.len() {
        let cells: Vec<_> = columns.iter().map(|column| column[line].as_str()).collect();
        writeln!(table, "| {} |", cells.join(" | "))?;
        if line == 0 {
            writeln!(table, "|---|{}", "---:|".repeat(columns.len() - 1))?;
        }
    }
    Ok(table)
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
    use crate::args::Args;
    use crate::chart::Chart;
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
        published: &[work("row", "Rowing"), work("sail", "Sailing")],
        others: &[work("tow", "Towing")],
        chart: Some(Chart {
            work: "sail",
            title: "Sails",
            axis: "B",
            ours: &[("ours", "ours")],
            others: &[],
        }),
        real_time: false,
        peer_version: |_| None,
        child: |_| Ok(()),
    };

    fn page(report: &Report) -> String {
        render(&BENCH, report).expect("a page")
    }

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
                &[1.0, 9.0, 2.5, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 90.0],
            ),
            row("row", "storm", Unit::Microseconds, &[4.0]),
            row("sail", "calm", Unit::Bytes, &[1.0]),
            row("sail", "storm", Unit::PerSecond, &[4.0]),
        ];
        rows[1].cell("theirs", summary(&[3000.0]));
        rows[1].figure("oars", 8.0);
        rows[1].text("wind", "north, rising");
        Report { label: "Monday; calm sea".into(), rows }
    }

    #[test]
    fn each_measured_workload_has_one_table_with_the_spread_of_its_rounds() {
        let page = page(&report());
        let expected = "
## `row`: Rowing

Notes.

| us | ours | theirs | time | oars | wind |
|---|---:|---:|---:|---:|---:|
| calm | 2.00 |  | 2.75 (1.25–4.50) |  |  |
| storm | 2.00 | 3.00 | 2.00 | 8.00 | north, rising |

## `sail`: Sailing

Notes.

|  | ours | time |
|---|---:|---:|
| calm (B) | 2000 | 0.50 |
| storm (calls/s) | 500000 | 2.00 |
";
        assert!(page.contains("Monday") && page.ends_with(expected), "{page}");
    }

    #[test]
    fn saved_results_give_the_same_page() {
        let loaded = Report::load(&report().save().expect("text")).expect("a report");
        assert_eq!(page(&loaded), page(&report()));
    }

    #[test]
    fn only_a_range_that_spans_a_factor_of_two_and_includes_one_is_inconclusive() {
        for (rounds, expected) in [
            ([0.7, 1.3, 1.4], "inconclusive (0.70–1.40)"),
            ([0.8, 1.3, 1.4], "1.30 (0.80–1.40)"),
            ([1.1, 1.3, 4.0], "1.30 (1.10–4.00)"),
            ([0.2, 0.3, 0.9], "0.30 (0.20–0.90)"),
        ] {
            let mut row = Row::new("row", "calm", Unit::Bytes);
            row.ratio("time", &rounds, &[1.0; 3]);
            assert_eq!(row.figures[0].to_string(), expected);
        }
    }

    #[test]
    fn chart_shows_its_table_and_its_run() {
        let svg = chart(&BENCH, &report()).expect("a table").expect("a chart");
        assert!(svg.contains(">500000<") && svg.contains(">Monday<"), "{svg}");
    }

    #[test]
    fn results_that_lack_a_table_give_no_page() {
        let mut report = report();
        report.rows.retain(|row| row.work == "sail");
        assert!(render(&BENCH, &report).is_err());
    }

    #[test]
    fn plain_run_measures_the_page_and_a_choice_of_workloads_writes_none() {
        let parse = |line: &str| Args::parse(&BENCH, line.split_whitespace().map(str::to_owned));
        for (line, works, writes) in [
            ("", ["row", "sail"], true),
            ("--quick", ["row", "sail"], false),
            ("--only tow,sa", ["sail", "tow"], false),
        ] {
            let args = parse(line).expect("options");
            let chosen: Vec<_> = BENCH.chosen(&args).iter().map(|work| work.name).collect();
            assert_eq!((chosen, args.out().is_some()), (works.into(), writes), "{line}");
        }
        assert!(parse("--only row --out pages").is_err());
    }
}
