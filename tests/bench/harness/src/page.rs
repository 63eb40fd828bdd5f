//! The page of a bench: its targets, and a section for each workload.
//!
//! A run of some workloads replaces their sections and leaves the others as they are. So each section says when it was
//! measured.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use crate::machine::Machine;
use crate::report::{Cell, Report, Row, digits};
use crate::work::Work;
use crate::{Bench, Result, chart};

/// The prefix of the line that says when a section was measured.
const MEASURED: &str = "\nMeasured ";

impl Report {
    /// Writes the page of `bench`, and a chart for every workload that was measured.
    pub fn write(&self, out: &Path, bench: &Bench, machine: &Machine) -> Result<()> {
        fs::create_dir_all(out)?;
        for work in bench.works {
            let rows = self.rows_of(work);
            if !rows.is_empty() {
                fs::write(out.join(chart_of(bench, work)), chart::draw(work.title, &rows))?;
            }
        }
        let path = out.join(format!("{}.md", bench.name));
        let former = fs::read_to_string(&path).unwrap_or_default();
        Ok(fs::write(path, self.page(bench, machine, &former)?)?)
    }

    /// Renders the page. Workloads that were not measured now keep their sections from `former`.
    fn page(&self, bench: &Bench, machine: &Machine, former: &str) -> Result<String> {
        let Bench { name, title, about, works, .. } = bench;
        let (mut targets, mut sections) = (String::new(), String::new());
        for work in *works {
            let rows = self.rows_of(work);
            if !rows.is_empty() {
                rows.iter().try_for_each(|row| row.targets(&mut targets))?;
                section(&mut sections, bench, work, &rows, &machine.moment)?;
            } else if let Some(section) = former_section(former, work) {
                sections.push_str(section);
                let begin = format!("| {} |", work.name);
                let lines = former.lines().filter(|line| line.starts_with(&begin));
                lines.for_each(|line| targets.extend([line, "\n"]));
            }
        }
        Ok(format!(
            "# {title}\n\nMade by `cargo xtask bench {name}` on {}.\n\n{about}\n\n## Targets\n\n\
             | work | case | what | target | measured | |\n|---|---|---|---|---|---|\n{targets}{sections}",
            machine.place
        ))
    }

    fn rows_of(&self, work: &Work) -> Vec<&Row> {
        self.rows.iter().filter(|row| row.work == work.name).collect()
    }
}

fn chart_of(bench: &Bench, work: &Work) -> String {
    format!("{}-{}.svg", bench.name, work.name)
}

/// How the section of a workload begins, up to its chart.
fn heading(work: &Work) -> String {
    format!("\n## {}\n", work.title)
}

fn section(
    page: &mut String,
    bench: &Bench,
    work: &Work,
    rows: &[&Row],
    moment: &str,
) -> Result<()> {
    let (heading, title, notes) = (heading(work), work.title, work.notes);
    let chart = chart_of(bench, work);
    writeln!(page, "{heading}\n![{title}]({chart})\n\n{notes}\n{MEASURED}{moment}.")?;
    rows.iter().try_for_each(|row| row.table(page))
}

/// The section of `work` in an earlier page, if it says when it was measured.
fn former_section<'a>(former: &'a str, work: &Work) -> Option<&'a str> {
    let heading = heading(work);
    let section = &former[former.find(&heading)?..];
    let end = section[heading.len()..].find("\n## ").map_or(section.len(), |at| heading.len() + at);
    Some(&section[..end]).filter(|section| section.contains(MEASURED))
}

impl Row {
    /// The lines of the table of targets.
    fn targets(&self, page: &mut String) -> Result<()> {
        for check in &self.checks {
            let verdict = if check.reached() { "reached" } else { "**not reached**" };
            let (what, target, measured) = (&check.what, check.target(), digits(check.measured));
            let (work, case) = (self.work, &self.case);
            writeln!(page, "| {work} | {case} | {what} | {target} | {measured} | {verdict} |")?;
        }
        Ok(())
    }

    fn table(&self, page: &mut String) -> Result<()> {
        let base = self.cells.first().map_or("", |cell| cell.name.as_str());
        let unit = self.unit.name();
        writeln!(page, "\n{}\n", self.case)?;
        writeln!(
            page,
            "| | p50 {unit} | x {base} | p10 {unit} | x {base} | p99 {unit} | samples |"
        )?;
        writeln!(page, "|---|---:|---:|---:|---:|---:|---:|")?;
        let least = self.cells.first().map_or(f64::NAN, |cell| cell.summary.p10);
        for Cell { name, summary } in &self.cells {
            let [p50, p10, p99] =
                [summary.p50, summary.p10, summary.p99].map(|v| self.unit.show(v));
            let ratio = digits(summary.p50 / self.base());
            let (low, n) = (digits(summary.p10 / least), summary.samples);
            writeln!(page, "| {name} | {p50} | {ratio} | {p10} | {low} | {p99} | {n} |")?;
        }
        for note in &self.notes {
            writeln!(page, "\n{note}.")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Bound, Unit};

    const fn work(name: &'static str, title: &'static str) -> Work {
        Work { name, title, notes: "Notes.", run: |_, _| Ok(()) }
    }

    const BENCH: Bench = Bench {
        name: "boats",
        title: "Boats",
        about: "About.",
        works: &[work("row", "Rowing"), work("sail", "Sailing")],
        real_time: false,
        child: |_| Ok(()),
    };

    fn report(works: &[&'static str], measured: f64) -> Report {
        let row = |work: &&'static str| {
            let mut row = Row::new(work, "a case", Unit::Bytes);
            row.check("time", measured, Bound::AtMost(1.0));
            row
        };
        Report { rows: works.iter().map(row).collect() }
    }

    fn at(moment: &str) -> Machine {
        Machine { moment: moment.into(), place: "a machine".into() }
    }

    #[test]
    fn a_partial_run_replaces_its_sections_and_keeps_the_others() {
        let page = |works, measured, moment, former: &str| {
            report(works, measured).page(&BENCH, &at(moment), former).expect("a page")
        };
        let both = page(&["row", "sail"], 0.5, "on Monday", "");
        assert_eq!(page(&["row", "sail"], 0.5, "on Monday", &both), both);
        let mixed = page(&["sail"], 2.0, "on Tuesday", &both);
        let expected = both.replace(
            "| sail | a case | time | at most 1.00 | 0.50 | reached |",
            "| sail | a case | time | at most 1.00 | 2.00 | **not reached** |",
        );
        let (kept, replaced) = expected.split_at(expected.find("\n## Sailing").expect("there"));
        assert_eq!(mixed, [kept, &replaced.replace("Monday", "Tuesday")].concat());
        assert!(kept.contains("Measured on Monday.") && replaced.contains("Measured on Monday."));
        let undated = both.replace("Measured on Monday.", "");
        assert!(!page(&["sail"], 2.0, "on Tuesday", &undated).contains("Rowing"));
    }
}
