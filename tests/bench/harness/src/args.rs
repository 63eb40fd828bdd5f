//! The command line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::turns::Budget;
use crate::{Bench, Result};

/// The parsed command line.
#[derive(Debug, Default)]
pub struct Args {
    pub only: Vec<String>,
    pub quick: bool,
    pub list: bool,
    pub dir: PathBuf,
    /// The saved results of a run, to be rendered in place of a new one.
    pub render: Option<PathBuf>,
    /// The task of this process, if a bench started it as a child.
    pub child: Option<String>,
    /// The size of the state in the workload `size` of `bench server`.
    pub mebibytes: Option<usize>,
    /// Programs that take part, by the names that the bench gives them.
    programs: Vec<(String, PathBuf)>,
    seconds: Option<u64>,
    out: Option<PathBuf>,
}

fn usage(bench: &str) -> String {
    format!(
        "\
usage: cargo xtask bench {bench} [options]

Without --only, it runs the workloads of docs/bench/{bench}.md, and writes that page. Use an idle machine.

  --only A,B     prints the workloads whose names begin with one of these, and writes no page
  --quick        about an eighth of the time and of the data, to try the command; needs --out to write a page
  --seconds N    time for every set of turns (6)
  --mebibytes N  the state of the workloads `size` and `etcd-size` (1024) in `bench server`
  --dir DIR      where the data goes, on a real disk (target/bench)
  --out DIR      where the page and its chart go (docs/bench)
  --render FILE  writes the page of an earlier run, which left its results in DIR/{bench}.tsv of --dir
  --program NAME=PATH
                 a program that takes part: oarlock or etcd in `bench server`, other in `bench raftnode`
  --list         names the workloads

environment: OARLOCK_BENCH_NO_CHRT=1 stays at ordinary priority"
    )
}

impl Args {
    /// The words after `cargo xtask bench <bench>`.
    pub fn parse(bench: &Bench, mut words: impl Iterator<Item = String>) -> Result<Self> {
        let usage = usage(bench.name);
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/bench");
        let mut args = Self { dir: dir.into(), ..Self::default() };
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| format!("{word} needs a value\n{usage}"));
            match word.as_str() {
                "--only" => args.only.extend(value()?.split(',').map(str::to_owned)),
                "--quick" => args.quick = true,
                "--seconds" => args.seconds = Some(value()?.parse()?),
                "--mebibytes" => args.mebibytes = Some(value()?.parse()?),
                "--dir" => args.dir = value()?.into(),
                "--out" => args.out = Some(value()?.into()),
                "--render" => args.render = Some(value()?.into()),
                "--program" => {
                    let (name, path) = value()?
                        .split_once('=')
                        .map(|(name, path)| (name.to_owned(), path.into()))
                        .ok_or(usage.as_str())?;
                    args.programs.push((name, path));
                }
                "--child" => args.child = Some(value()?),
                "--list" => args.list = true,
                _ => return Err(usage.into()),
            }
        }
        if args.out.is_some() && !args.only.is_empty() {
            return Err("a page is written from one whole run: leave out --only or --out".into());
        }
        let known = |only: &&String| bench.works().any(|work| work.name.starts_with(&***only));
        match args.only.iter().find(|only| !known(only)) {
            Some(only) => Err(format!("no workload begins with {only}; --list names them").into()),
            None => Ok(args),
        }
    }

    /// The path of the program that the bench calls `name`, if the command line gives one.
    pub fn program(&self, name: &str) -> Option<&Path> {
        let named = self.programs.iter().rfind(|(other, _)| other == name);
        named.map(|(_, path)| path.as_path())
    }

    /// The time budget for a set of turns, with at most `rounds` rounds.
    pub fn budget(&self, rounds: usize) -> Budget {
        let seconds = self.seconds.unwrap_or(if self.quick { 1 } else { 6 });
        Budget { time: Duration::from_secs(seconds), rounds }
    }

    /// The time budget for turns that take long.
    pub fn longer(&self, rounds: usize) -> Budget {
        self.times(4.0, rounds)
    }

    /// A multiple of the usual time budget.
    pub fn times(&self, factor: f64, rounds: usize) -> Budget {
        Budget { time: self.budget(rounds).time.mul_f64(factor), rounds }
    }

    /// How often to repeat a long measurement: three times, and less often in a short run.
    pub fn repeats(&self) -> usize {
        (self.budget(0).time.as_secs() as usize / 2).clamp(1, 3)
    }

    /// `full`, or a tenth or so of it in a quick run.
    pub fn scaled(&self, full: usize) -> usize {
        if self.quick { full / 8 } else { full }
    }

    /// The options that change what is measured, as they end a list on the page.
    pub(crate) fn options(&self) -> String {
        let options = [
            self.quick.then(|| "--quick".to_owned()),
            self.seconds.map(|seconds| format!("--seconds {seconds}")),
            self.mebibytes.map(|mebibytes| format!("--mebibytes {mebibytes}")),
        ];
        options.iter().flatten().map(|option| format!(", `{option}`")).collect()
    }

    /// Where the report goes: only a full run changes the one in the repository.
    pub fn out(&self) -> Option<PathBuf> {
        let full = self.only.is_empty() && !self.quick;
        let docs = || concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/bench").into();
        self.out.clone().or_else(|| full.then(docs))
    }
}
