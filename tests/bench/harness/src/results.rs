//! The results of a run as tab-separated lines, from which its page can be rendered again.

use std::fmt::Write as _;

use crate::Result;
use crate::report::{Figure, Report, Row, Unit};
use crate::turns::summary;

impl Report {
    pub(crate) fn save(&self) -> Result<String> {
        let mut text = format!("{}\n", self.label);
        for row in &self.rows {
            writeln!(text, "row\t{}\t{}\t{}", row.work, row.case, row.unit.name())?;
            for cell in &row.cells {
                writeln!(text, "cell\t{}\t{}", cell.name, cell.summary.p50)?;
            }
            for figure in &row.figures {
                let spread =
                    figure.spread.map(|[from, to]| format!("\t{from}\t{to}")).unwrap_or_default();
                writeln!(text, "figure\t{}\t{}{spread}", figure.what, figure.measured)?;
            }
            for (what, words) in &row.texts {
                writeln!(text, "text\t{what}\t{words}")?;
            }
        }
        Ok(text)
    }

    pub(crate) fn load(text: &str) -> Result<Self> {
        let (label, lines) = text.split_once('\n').ok_or("the results have no label")?;
        let mut rows: Vec<Row> = Vec::new();
        for line in lines.lines() {
            match (&line.split('\t').collect::<Vec<_>>()[..], rows.last_mut()) {
                (&["row", work, case, unit], _) => {
                    rows.push(Row::new(work, case, Unit::named(unit).ok_or("an unknown unit")?));
                }
                (&["cell", name, p50], Some(row)) => row.cell(name, summary(&[p50.parse()?])),
                (&["figure", what, value], Some(row)) => row.figure(what, value.parse()?),
                (&["figure", what, value, from, to], Some(row)) => {
                    let (measured, spread) = (value.parse()?, Some([from.parse()?, to.parse()?]));
                    row.figures.push(Figure { what: what.into(), measured, spread });
                }
                (&["text", what, words], Some(row)) => row.text(what, words),
                _ => return Err(format!("not a line of results: {line}").into()),
            }
        }
        Ok(Self { label: label.into(), rows })
    }
}
