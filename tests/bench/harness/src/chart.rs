//! A grouped bar chart of one table, as SVG.
//!
//! It is drawn from the table's text, so that it shows what the page says.

use std::fmt::Write as _;

use crate::Result;

/// Which table of a page is drawn, and how.
#[derive(Clone, Copy, Debug)]
pub struct Chart {
    /// The workload whose table is drawn. Each row becomes a group of bars.
    pub work: &'static str,
    pub title: &'static str,
    /// The unit of the table, and which direction is better.
    pub axis: &'static str,
    /// The table's columns that become bars, each with its name in the legend. Ours come first, in blue.
    pub ours: &'static [(&'static str, &'static str)],
    pub others: &'static [(&'static str, &'static str)],
}

const OUR_COLORS: [&str; 2] = ["#0b5cad", "#62b0e8"];
const OTHER_COLORS: [&str; 6] = ["#8c959f", "#e69f00", "#a8500f", "#009e73", "#cc79a7", "#3d444d"];

// Lengths are in pixels.
const WIDTH: f64 = 860.0;
const MARGIN: f64 = 20.0;
/// The height of a bar, with the gap below it.
const BAR: f64 = 15.0;
/// A generous width of one letter, since the viewer chooses the font.
const LETTER: f64 = 7.0;
/// The room to the right of the axis, for the label of the longest bar.
const LABEL: f64 = 60.0;

/// If the groups differ by more than this factor, a shared axis would hide the smallest, so each has its own.
const SHARED_RANGE: f64 = 10.0;

struct Series {
    name: &'static str,
    color: &'static str,
    column: usize,
}

/// A row of the table.
struct Group<'a> {
    case: &'a str,
    /// The color, the label and the value of each bar.
    bars: Vec<(&'static str, &'a str, f64)>,
}

impl Group<'_> {
    fn longest(&self) -> f64 {
        self.bars.iter().map(|(_, _, value)| *value).fold(0.0, f64::max)
    }
}

impl Chart {
    /// Draws the Markdown table in `text`, with `run` below the title. Contenders that did not take part are left out.
    pub(crate) fn draw(&self, text: &str, run: &str) -> Result<String> {
        let lines = text.lines().filter_map(|line| line.strip_prefix("| "));
        let table: Vec<Vec<_>> =
            lines.map(|line| line.split('|').map(str::trim).collect()).collect();
        let (header, rows) = table.split_first().ok_or("no table to draw")?;
        let series = self.series(header);
        let groups: Vec<_> = rows.iter().map(|row| group(row, &series)).collect();
        let longest = groups.iter().map(Group::longest).fold(0.0, f64::max);
        let is_shared = groups.iter().all(|group| group.longest() * SHARED_RANGE >= longest);
        let letters = groups.iter().map(|group| group.case.len()).max().unwrap_or(0);
        let left = MARGIN + LETTER * letters as f64 + 10.0;

        let mut canvas = Canvas { svg: String::new(), y: 32.0, left };
        canvas.text(MARGIN, canvas.y, r#"font-size="16" font-weight="bold""#, self.title)?;
        canvas.text(MARGIN, canvas.y + 20.0, r##"fill="#59636e""##, &run.replace('`', ""))?;
        canvas.y += 46.0;
        canvas.legend(&series)?;
        for panel in groups.chunks(if is_shared { groups.len().max(1) } else { 1 }) {
            canvas.panel(panel)?;
        }
        let scales = if is_shared { "" } else { "; each group has its own scale" };
        let middle = (left + WIDTH - LABEL) / 2.0;
        canvas.text(
            middle,
            canvas.y + 4.0,
            r#"text-anchor="middle""#,
            &format!("{}{scales}", self.axis),
        )?;

        // The chart brings its own background, so that it reads the same on a light page and on a dark one.
        let (title, height, body) = (escape(self.title), canvas.y + MARGIN, canvas.svg);
        Ok(format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" role="img"
  font-family="Helvetica, Arial, sans-serif" font-size="12" fill="#1f2328">
<title>{title}</title>
<rect width="{WIDTH}" height="{height}" rx="6" fill="#ffffff"/>
{body}</svg>
"##
        ))
    }

    fn series(&self, header: &[&str]) -> Vec<Series> {
        let ours = self.ours.iter().zip(OUR_COLORS.into_iter().cycle());
        let all = ours.chain(self.others.iter().zip(OTHER_COLORS.into_iter().cycle()));
        all.filter_map(|(&(column, name), color)| {
            Some(Series { name, color, column: header.iter().position(|it| *it == column)? })
        })
        .collect()
    }
}

fn group<'a>(row: &[&'a str], series: &[Series]) -> Group<'a> {
    let bar = |series: &Series| {
        let label = *row.get(series.column)?;
        Some((series.color, label, label.parse().ok().filter(|value: &f64| value.is_finite())?))
    };
    Group { case: row[0], bars: series.iter().filter_map(bar).collect() }
}

/// A picture that grows downwards.
struct Canvas {
    svg: String,
    /// Where the next part begins.
    y: f64,
    /// Where the bars begin.
    left: f64,
}

impl Canvas {
    fn legend(&mut self, series: &[Series]) -> Result<()> {
        let mut x = MARGIN;
        for Series { name, color, .. } in series {
            let width = LETTER * name.len() as f64 + 28.0;
            if x + width > WIDTH {
                (x, self.y) = (MARGIN, self.y + 18.0);
            }
            self.rect([x, self.y - 10.0, 12.0, 12.0], color)?;
            self.text(x + 17.0, self.y, "", name)?;
            x += width;
        }
        self.y += 16.0;
        Ok(())
    }

    /// Draws groups above one axis, which begins at zero.
    fn panel(&mut self, groups: &[Group<'_>]) -> Result<()> {
        let longest = groups.iter().map(Group::longest).fold(0.0, f64::max);
        let (step, steps) = ticks(longest);
        let scale = (WIDTH - LABEL - self.left) / (step * f64::from(steps));
        let height = |group: &Group<'_>| BAR * (group.bars.len() + 1) as f64;
        let bottom = self.y + groups.iter().map(height).sum::<f64>();
        self.rect([self.left - 1.0, self.y, 1.0, bottom - self.y], "#59636e")?;
        self.rect([self.left - 1.0, bottom, WIDTH - LABEL - self.left + 1.0, 1.0], "#59636e")?;
        let decimals = (-step.log10()).ceil().max(0.0) as usize;
        for value in (0..=steps).map(|tick| step * f64::from(tick)) {
            let x = self.left + value * scale;
            self.rect([x - 1.0, bottom, 1.0, 5.0], "#59636e")?;
            self.text(x, bottom + 18.0, r#"text-anchor="middle""#, &format!("{value:.decimals$}"))?;
        }
        for group in groups {
            let middle = self.y + height(group) / 2.0 + 4.0;
            self.text(self.left - 10.0, middle, r#"text-anchor="end""#, group.case)?;
            for (at, (color, label, value)) in group.bars.iter().enumerate() {
                let (y, width) = (self.y + BAR * at as f64 + 8.0, value * scale);
                self.rect([self.left, y, width, BAR - 2.0], color)?;
                self.text(self.left + width + 5.0, y + 11.0, "", label)?;
            }
            self.y += height(group);
        }
        self.y += 34.0;
        Ok(())
    }

    fn rect(&mut self, [x, y, width, height]: [f64; 4], color: &str) -> Result<()> {
        let size = format!(r#"width="{width:.1}" height="{height}""#);
        Ok(writeln!(self.svg, r#"<rect x="{x:.1}" y="{y}" {size} fill="{color}"/>"#)?)
    }

    fn text(&mut self, x: f64, y: f64, attributes: &str, text: &str) -> Result<()> {
        let tag = format!(r#"text x="{x:.1}" y="{y}" {attributes}"#);
        Ok(writeln!(self.svg, "<{}>{}</text>", tag.trim_end(), escape(text))?)
    }
}

/// A round distance between ticks, and how many such steps reach `longest`: at most eight.
fn ticks(longest: f64) -> (f64, u32) {
    let longest = if longest > 0.0 { longest } else { 1.0 };
    let power = 10_f64.powf((longest / 8.0).log10().floor());
    let step = [1.0, 2.0, 5.0].into_iter().map(|it| it * power).find(|step| 8.0 * step >= longest);
    let step = step.unwrap_or(10.0 * power);
    (step, (longest / step).ceil() as u32)
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHART: Chart = Chart {
        work: "row",
        title: "Oars & sails",
        axis: "knots",
        ours: &[("ours", "our boat")],
        others: &[("theirs", "their boat"), ("absent", "the ferry")],
    };

    fn draw(rows: &str) -> String {
        let text =
            format!("Notes.\n\n| kn | theirs | ours | speed |\n|---|---:|---:|---:|\n{rows}");
        CHART.draw(&text, "Monday").expect("a chart")
    }

    /// The lengths of the bars of one color, without its square in the legend.
    fn lengths(svg: &str, color: &str) -> Vec<f64> {
        let bars = svg.lines().filter(|line| line.contains(color)).skip(1);
        bars.filter_map(|bar| bar.split("width=\"").nth(1)?.split('"').next()?.parse().ok())
            .collect()
    }

    #[test]
    fn bars_are_labelled_and_in_proportion_to_their_values() {
        let svg = draw("| calm | 40.0 | 20.0 | 0.50 |\n| storm |  | 10.0 |  |\n");
        assert_eq!(lengths(&svg, OTHER_COLORS[0]), [735.0]);
        assert_eq!(lengths(&svg, OUR_COLORS[0]), [367.5, 183.8]);
        for text in [
            "Oars &amp; sails",
            "Monday",
            "knots",
            "our boat",
            "their boat",
            "storm",
            "20.0",
            "0",
            "40",
        ] {
            assert!(svg.contains(&format!(">{text}</text>")), "{text} is not in {svg}");
        }
        assert!(!svg.contains("ferry") && !svg.contains(">0.50<"), "{svg}");
    }

    #[test]
    fn groups_of_very_different_size_have_an_axis_each() {
        let svg = draw("| calm | 4.00 | 2.00 | 0.50 |\n| storm | 400 | 200 | 0.50 |\n");
        assert_eq!(lengths(&svg, OUR_COLORS[0]), [367.5, 367.5]);
        assert!(svg.contains("each group has its own scale") && svg.contains(">0.5<"), "{svg}");
    }
}
