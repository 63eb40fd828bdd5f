//! The page of a bench: a table for each workload, with a row for each case.
//!
//! The tables may be of different runs. The page's head then lists the runs in full, and a line below each table names
//! its run in short. A page is read back from these lines, so that a partial run can keep the other tables.

use std::fmt::Write as _;

use crate::chart::Chart;
use crate::report::{Report, Row, digits};
use crate::{Bench, Result};

/// What precedes a run's label, in the head and below a table.
const RUN: &str = "Run: ";

pub(crate) struct Page {
    sections: Vec<Section>,
}

/// What the page says about one workload.
struct Section {
    work: String,
    /// The heading, the notes and the table.
    text: String,
    /// The label of the run that measured it.
    run: String,
}

impl Section {
    /// The date, the processor, the load and the options.
    fn short_run(&self) -> &str {
        short(&self.run)
    }
}

fn short(run: &str) -> &str {
    run.split_once(';').map_or(run, |(short, _)| short)
}

fn run_in(line: &str) -> Option<&str> {
    line.trim_start_matches("- ").strip_prefix(RUN)?.strip_suffix('.')
}

impl Page {
    /// Reads what [`Self::render`] wrote. An empty text is a page without tables.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut parts = text.split("\n## `");
        let runs: Vec<_> = parts.next().unwrap_or_default().lines().filter_map(run_in).collect();
        let section = |part: &str| {
            let (work, _) = part.split_once('`').ok_or("a heading without a workload")?;
            let run = match (part.lines().find_map(run_in), &runs[..]) {
                (Some(named), _) => runs.iter().find(|run| short(run) == named),
                (None, [only]) => Some(only),
                (None, _) => None,
            };
            let run =
                run.ok_or_else(|| format!("the page's head does not list the run of `{work}`"))?;
            let lines: Vec<_> = part.lines().filter(|line| run_in(line).is_none()).collect();
            let text = format!("## `{}\n", lines.join("\n").trim_end());
            Ok(Section { work: work.into(), text, run: (*run).into() })
        };
        Ok(Self { sections: parts.map(section).collect::<Result<_>>()? })
    }

    /// Replaces the sections that `report` has measured, and drops those of workloads that `bench` no longer has.
    pub(crate) fn update(&mut self, bench: &Bench, report: &Report) -> Result<()> {
        let mut earlier = std::mem::take(&mut self.sections);
        for work in bench.works {
            let rows: Vec<_> = report.rows.iter().filter(|row| row.work == work.name).collect();
            if rows.is_empty() {
                self.sections.extend(earlier.extract_if(.., |section| section.work == work.name));
            } else {
                let mut text = format!("## `{}`: {}\n\n{}\n\n", work.name, work.title, work.notes);
                table(&mut text, &rows)?;
                self.sections.push(Section {
                    work: work.name.into(),
                    text,
                    run: report.label.clone(),
                });
            }
        }
        Ok(())
    }

    pub(crate) fn render(&self, bench: &Bench) -> Result<String> {
        let Bench { name, title, about, .. } = bench;
        let mut page = format!("# {title}\n\n");
        if let Some((chart, _)) = self.charted(bench) {
            writeln!(
                page,
                "![Bar chart of the table `{}`: {}]({name}.svg)\n",
                chart.work, chart.title
            )?;
        }
        writeln!(page, "{about} `cargo xtask bench {name}` writes this page.")?;
        writeln!(
            page,
            "The [README](README.md) explains the tables, the method and where Oarlock is slower.\n"
        )?;
        let runs = distinct(self.sections.iter().map(|section| &section.run));
        let bullet = if runs.len() > 1 { "- " } else { "" };
        runs.iter().try_for_each(|run| writeln!(page, "{bullet}{RUN}{run}."))?;
        for section in &self.sections {
            write!(page, "\n{}", section.text)?;
            if runs.len() > 1 {
                writeln!(page, "\n{RUN}{}.", section.short_run())?;
            }
        }
        Ok(page)
    }

    /// The bench's chart as SVG, if the page has the table for it.
    pub(crate) fn chart(&self, bench: &Bench) -> Result<Option<String>> {
        self.charted(bench)
            .map(|(chart, section)| chart.draw(&section.text, section.short_run()))
            .transpose()
    }

    fn charted(&self, bench: &Bench) -> Option<(Chart, &Section)> {
        let chart = bench.chart?;
        Some((chart, self.sections.iter().find(|section| section.work == chart.work)?))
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

    /// The page that `report` makes of an `earlier` one.
    fn page(earlier: &str, report: &Report) -> String {
        let mut page = Page::parse(earlier).expect("a page");
        page.update(&BENCH, report).expect("tables");
        page.render(&BENCH).expect("text")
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
                &[1.0, 9.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 90.0],
            ),
            row("row", "storm", Unit::Microseconds, &[4.0]),
            row("sail", "calm", Unit::Bytes, &[1.0]),
            row("sail", "storm", Unit::PerSecond, &[4.0]),
        ];
        rows[1].cell("theirs", summary(&[3000.0]));
        rows[1].figure("oars", 8.0);
        Report { label: "Monday; calm sea".into(), rows }
    }

    #[test]
    fn each_measured_workload_has_one_table_with_the_spread_of_its_rounds() {
        let page = page("", &report());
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
        assert_eq!(page("", &loaded), page("", &report()));
    }

    /// A run on Tuesday, with one row for each of `works`.
    fn partial(works: &[&str]) -> Report {
        let row = |work: &&str| {
            let mut row = Row::new(work, "fog", Unit::Bytes);
            row.cell("ours", summary(&[7.0]));
            row
        };
        Report {
            label: "Tuesday, `--quick`; rough sea".into(),
            rows: works.iter().map(row).collect(),
        }
    }

    #[test]
    fn partial_run_replaces_only_its_tables_and_each_table_names_its_run() {
        let mixed = page(&page("", &report()), &partial(&["tow", "row"]));
        let expected = "
- Run: Tuesday, `--quick`; rough sea.
- Run: Monday; calm sea.

## `row`: Rowing

Notes.

| B | ours |
|---|---:|
| fog | 7.00 |

Run: Tuesday, `--quick`.

## `sail`: Sailing

Notes.

|  | ours | time |
|---|---:|---:|
| calm, B | 2000 | 0.50 |
| storm, calls/s | 500000 | 2.00 |

Run: Monday.

## `tow`: Towing

Notes.

| B | ours |
|---|---:|
| fog | 7.00 |

Run: Tuesday, `--quick`.
";
        assert!(mixed.ends_with(expected), "{mixed}");
        assert_eq!(page(&mixed, &partial(&[])), mixed);
    }

    #[test]
    fn head_names_the_run_once_when_all_tables_share_it() {
        let mixed = page(&page("", &report()), &partial(&["row"]));
        let whole = page(&mixed, &report());
        assert_eq!(whole, page("", &report()));
        assert_eq!(whole.matches(RUN).count(), 1, "{whole}");
    }

    #[test]
    fn chart_shows_the_table_of_the_page_also_if_an_earlier_run_measured_it() {
        let mixed = page(&page("", &report()), &partial(&["row"]));
        let chart = Page::parse(&mixed).and_then(|page| page.chart(&BENCH)).expect("a page");
        assert!(chart.is_some_and(|svg| svg.contains(">500000<") && svg.contains(">Monday<")));
        assert!(mixed.contains("(boats.svg)") && !page("", &partial(&["row"])).contains(".svg"));
    }

    #[test]
    fn page_with_a_table_of_an_unknown_run_is_refused() {
        let mixed = page(&page("", &report()), &partial(&["row"]));
        assert!(Page::parse(&mixed.replace("Run: Monday.", "Run: Sunday.")).is_err());
    }
}
