//! Opening a log of many groups, and the memory of its index.

use std::{any::Any, path::Path, process::Command};

use oarlock_bench_harness::{
    Error, Result,
    args::Args,
    data::Noise,
    machine,
    report::{Row, Unit},
    turns::{Turn, summary, take_turns, timed},
    work::Work,
};
use oarlock_grouplog::{LogBatch, LogStore, Options};
use raft::eraftpb::Entry;
use raft_engine::{Config, Engine};

use crate::{Entries, entry};

const GROUPS: u64 = 1000;
const NAMES: [&str; 2] = ["raft-engine", "oarlock-grouplog"];

pub(crate) const OPEN: Work = Work {
    name: "open",
    title: "a million entries in 1,000 groups, warm",
    notes: "Both logs run at their defaults, and were written in rounds of all groups. No sweep has run, so every \
            record is replayed. Memory is the growth of a new process's anonymous memory.",
    run: |setting, report| {
        let rounds = setting.args.scaled(1000) as u64;
        let dirs = NAMES.map(|name| setting.dir.join(name));
        fill(&dirs, rounds)?;
        let turn = |at: usize| -> Turn<'_, Error> {
            let dir = &dirs[at];
            Box::new(move |samples| {
                let mut log = None; // closing is not timed
                samples.push(timed(|| open(NAMES[at], dir).map(|it| log = Some(it)))?);
                Ok(())
            })
        };
        let samples = take_turns(&mut [turn(0), turn(1)], setting.args.longer(30))?;
        let mut time = Row::new(OPEN.name, "time", Unit::Milliseconds);
        let mut memory = Row::new(OPEN.name, "memory for each entry", Unit::Bytes);
        for ((name, dir), samples) in NAMES.iter().zip(&dirs).zip(&samples) {
            time.cell(*name, summary(samples));
            let mut child = Command::new(std::env::current_exe()?);
            let output = child.args(["--child", name, "--dir"]).arg(dir).output()?;
            let bytes: f64 = String::from_utf8(output.stdout)?.trim().parse()?;
            memory.cell(*name, summary(&[bytes / (rounds * GROUPS) as f64]));
        }
        time.ratio("cost vs raft-engine", &samples[1], &samples[0]);
        memory.figure("cost vs raft-engine", memory.p50(NAMES[1]) / memory.p50(NAMES[0]));
        report.rows.extend([time, memory]);
        Ok(())
    },
};

fn engine(dir: &Path) -> Result<Engine> {
    Ok(Engine::open(Config { dir: dir.display().to_string(), ..Config::default() })?)
}

fn fill([theirs, ours]: &[std::path::PathBuf; 2], rounds: u64) -> Result<()> {
    let (noise, engine, log) = (Noise::new(), engine(theirs)?, Options::new().create(ours)?);
    let stores = (1..=GROUPS).map(|group| log.create_group(group, 1));
    let mut stores = stores.collect::<Result<Vec<_>, _>>()?;
    for index in 1..=rounds {
        let mut round = raft_engine::LogBatch::default();
        for store in &mut stores {
            // Other bytes in each group, or the round would compress.
            let entries = [Entry { index, ..entry(&noise, index * GROUPS + store.group()) }];
            round.add_entries::<Entries>(store.group(), &entries)?;
            store.append(&LogBatch::of(&entries))?;
        }
        engine.write(&mut round, true)?;
        log.sync()?;
    }
    Ok(log.close()?)
}

fn open(name: &str, dir: &Path) -> Result<Box<dyn Any>> {
    Ok(if name == NAMES[0] { Box::new(engine(dir)?) } else { Box::new(Options::new().open(dir)?) })
}

/// The process of one log: prints by how many bytes opening it has grown the memory.
pub(crate) fn child(args: &Args) -> Result<()> {
    let before = machine::anonymous()?;
    let _log = open(args.child.as_deref().unwrap_or_default(), &args.dir)?;
    println!("{}", machine::anonymous()?.saturating_sub(before));
    Ok(())
}
