//! The harness of all benches: it lets contenders take turns, and writes a page of tables with a chart.
//!
//! Contenders take turns, operation by operation, so that all of them meet the same noise; only ratios within one run
//! mean anything.

pub mod args;
pub mod callgrind;
pub mod chart;
pub mod costs;
pub mod data;
pub mod limit;
pub mod machine;
mod page;
pub mod report;
mod results;
pub mod steal;
pub mod turns;
pub mod work;

use std::fs;
use std::time::Instant;

use args::Args;
use chart::Chart;
use data::Scratch;
use machine::Priority;
use report::Report;
use steal::Ticks;
use work::{Setting, Work};

/// Any error. A bench only prints it.
pub type Error = Box<dyn std::error::Error + Send + Sync>;
/// The result of nearly everything here.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// One bench: what `cargo xtask bench <name>` runs.
#[derive(Clone, Copy)]
pub struct Bench {
    pub name: &'static str,
    /// The title of its page.
    pub title: &'static str,
    /// The page's introduction to the figures.
    pub about: &'static str,
    /// The workloads of its page, which run by default.
    pub published: &'static [Work],
    /// The workloads that run only if `--only` names them.
    pub others: &'static [Work],
    /// The chart at the top of its page.
    pub chart: Option<Chart>,
    /// Whether it runs at real-time priority, if that is allowed: see [`Priority`].
    pub real_time: bool,
    /// The name and version of a competing program that the lock file does not pin, for the page's label.
    pub peer_version: fn(&Args) -> Option<String>,
    /// The entry point of a process that was started with `--child`.
    pub child: fn(&Args) -> Result<()>,
}

impl Bench {
    /// Does what the command line asks for.
    ///
    /// # Errors
    /// The error of a workload.
    pub fn run(&self) -> Result<()> {
        let args = Args::parse(self, std::env::args().skip(1))?;
        if args.child.is_some() {
            return (self.child)(&args);
        }
        if args.list {
            for (heading, works) in [("On the page", self.published), ("With --only", self.others)]
            {
                if !works.is_empty() {
                    println!("{heading}:");
                }
                for work in works {
                    println!("  {:16}{}", work.name, work.title);
                }
            }
            return Ok(());
        }
        let report = match &args.render {
            Some(results) => Report::load(&fs::read_to_string(results)?)?,
            None => self.measure(&args)?,
        };
        if let Some(out) = args.out() {
            fs::create_dir_all(&out)?;
            let path = out.join(format!("{}.md", self.name));
            fs::write(&path, page::render(self, &report)?)?;
            if let Some(chart) = page::chart(self, &report)? {
                fs::write(path.with_extension("svg"), chart)?;
            }
            println!("written to {}", out.canonicalize()?.display());
        }
        Ok(())
    }

    fn works(&self) -> impl Iterator<Item = &Work> {
        self.published.iter().chain(self.others)
    }

    fn chosen(&self, args: &Args) -> Vec<&Work> {
        if args.only.is_empty() {
            return self.published.iter().collect();
        }
        self.works()
            .filter(|work| args.only.iter().any(|only| work.name.starts_with(only)))
            .collect()
    }

    fn measure(&self, args: &Args) -> Result<Report> {
        fs::create_dir_all(&args.dir)?;
        machine::refuse_memory(&args.dir)?;
        let priority = match self.real_time {
            true => Priority::raise(),
            false => Priority::Ordinary,
        };
        let peer = (self.peer_version)(args).map(|peer| format!(", beside {peer}"));
        let label =
            machine::describe(&args.dir, &priority, &args.options()) + &peer.unwrap_or_default();
        println!("{label}");

        let mut report = Report { label: label.clone(), rows: Vec::new() };
        let run_begun = Ticks::now();
        for work in self.chosen(args) {
            println!("\n== {}: {}\n{}", work.name, work.title, work.notes);
            let (begun, first) = (Instant::now(), report.rows.len());
            let work_begun = Ticks::now();
            let scratch = Scratch::new(&args.dir, work.name)?;
            (work.run)(&Setting { args, dir: scratch.path() }, &mut report)?;
            report.rows[first..].iter().for_each(report::Row::print);

            let ended = Ticks::now();
            let stolen = ended.stolen_since(work_begun);
            println!("\n{} took {:.0?}, stolen time {stolen}", work.name, begun.elapsed());
            report.label = format!("{label}, stolen time {}", ended.stolen_since(run_begun));

            // After each workload, so that the failure of a later one loses nothing.
            fs::write(args.dir.join(format!("{}.tsv", self.name)), report.save()?)?;
        }
        Ok(report)
    }
}
