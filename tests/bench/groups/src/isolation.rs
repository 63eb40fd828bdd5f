//! The latency of a quiet group beside groups that misbehave.

use std::time::{Duration, Instant};

use oarlock_bench_harness::{
    Error, Result,
    data::Noise,
    report::{Row, Unit},
    turns::{Turn, summary, take_turns, timed},
    work::Work,
};
use oarlock_host::{group_config, grouplog::Options};
use oarlock_raftnode::{Pending, WaitError};

use crate::{
    LEN,
    callers::{Cluster, Leader, Load, PATIENCE, runtime, wait_for},
    hosts::{GATE, HANG, Host, Node, start_hosts},
    writes::turn_time,
};

// Host 1 leads all of these.
const QUIET: u64 = 1;
const HUNG: u64 = 4;
const FLOODED: u64 = 7;
/// The group whose entries a sweep copies, and the one whose compaction makes that sweep due.
const HOARDER: u64 = 10;
const WASTER: u64 = 13;
const GROUPS: u64 = 15;

const FLOOD: Load = Load { callers: 4096, len: LEN };
/// Bytes of the entries that fill the log for a sweep.
const BALLAST: usize = 32 << 10;
/// Longer than the 100 ms after which a log notices that a sweep is due.
const CALM: Duration = Duration::from_millis(250);

pub(crate) const ISOLATION: Work = Work {
    name: "host-isolation",
    title: "a quiet group beside others",
    notes: "The quiet group has one caller, and its leader shares a host with the others' leaders. The state machine \
            hangs anew in each turn, on all hosts. A sweep copies 32 MiB on each host, with segments of 16 MiB, while \
            no other group writes. The flood is 4,096 callers of one group.",
    run: |setting, report| {
        let swept = setting.args.scaled(32 << 20) as u64;
        let wal = oarlock_wal::Options::new().segment_size(swept / 2);
        let log = Options::new().wal(wal).sweep_bytes(swept);
        let config = group_config().max_request_bytes(2 * BALLAST); // the default needs larger segments
        let hosts =
            start_hosts(setting.dir, GROUPS, |host| host.log(log.clone()).config(config.clone()))?;
        let scene = Scene { hosts, noise: Noise::new(), time: turn_time(setting.args) / 2, swept };
        for node in scene.members(HOARDER).chain(scene.members(WASTER)) {
            node.reconfigure(node.config().snapshot_count(u64::MAX).snapshot_bytes(u64::MAX))?;
        }
        let terms = || (1..=GROUPS).map(|group| scene.leader(group).term()).sum::<u64>();
        let (runtime, terms_before) = (runtime()?, terms());
        let flooded =
            Cluster::new(vec![scene.leader(FLOODED).clone()], Vec::new(), Default::default);
        let (mut floods, mut refused) = (Vec::new(), 0);
        let turns: [Turn<'_, Error>; 4] = [
            Box::new(|samples| scene.calls(samples)),
            Box::new(|samples| scene.beside_hang(samples)),
            Box::new(|samples| scene.beside_sweep(samples)),
            Box::new(|samples| {
                let window = async { scene.calls(samples) }; // blocks no caller of the flood
                let flood = flooded.run(&runtime, FLOOD, scene.time / 4, window)?;
                floods.push(flood.time);
                refused += flood.refused;
                scene.compact(FLOODED)?;
                scene.settle()
            }),
        ];
        let samples = take_turns(
            &mut { turns },
            setting.args.longer(if setting.args.quick { 5 } else { 12 }),
        )?;

        let alone = summary(&samples[0]).p99;
        let cases = ["alone", "beside a hung machine", "beside a sweep", "beside a flood"];
        for (case, samples) in cases.into_iter().zip(&samples) {
            let (mut row, all) =
                (Row::new(ISOLATION.name, case, Unit::Milliseconds), summary(samples));
            row.cell("median", all);
            row.cell("p99", summary(&[all.p99]));
            row.cell("longest", summary(&[samples.iter().copied().fold(0.0, f64::max)]));
            if case != cases[0] {
                row.figure("p99 vs alone", all.p99 / alone);
            }
            report.rows.push(row);
        }
        let (rate, elections) =
            (Unit::PerSecond.show(summary(&floods).p50), terms() - terms_before);
        let note =
            format!("the flood: {rate} calls/s, {refused} refusals; {elections} elections in all");
        report.rows.last_mut().ok_or("no row")?.note(note);
        Ok(())
    },
};

struct Scene {
    hosts: Vec<Host>,
    noise: Noise,
    /// How long the quiet group is measured in a turn, unless a sweep decides that.
    time: Duration,
    /// The interval of sweeps, and what one copies, in bytes.
    swept: u64,
}

impl Scene {
    fn leader(&self, group: u64) -> &Node {
        self.hosts[0].node(group)
    }

    fn members(&self, group: u64) -> impl Iterator<Item = &Node> {
        self.hosts.iter().map(move |host| host.node(group))
    }

    /// What the sweeps of all hosts have written.
    fn swept_bytes(&self) -> u64 {
        self.hosts.iter().map(|host| host.host.status().log.swept_bytes).sum()
    }

    /// Times one write to the quiet group. Also returns [`Self::swept_bytes`], so that all cases have the same pauses.
    fn call(&self) -> Result<(f64, u64)> {
        let time = timed(|| self.leader(QUIET).propose(self.noise.payload(0, LEN)).wait());
        Ok((time.map_err(|error| format!("the quiet group: {error}"))?, self.swept_bytes()))
    }

    fn calls(&self, samples: &mut Vec<f64>) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < self.time {
            samples.push(self.call()?.0);
        }
        Ok(())
    }

    /// The hang begins during the measurement, so that the time until a host notices it counts.
    fn beside_hang(&self, samples: &mut Vec<f64>) -> Result<()> {
        let applied = || self.hosts.iter().map(|host| host.applied[HUNG as usize - 1].get().0);
        let before = applied().max();
        let gate = GATE.write().map_err(|_| "the gate is poisoned")?;
        let hung = self.leader(HUNG).propose(HANG);
        self.calls(samples)?;
        wait_for("hang on every host", || Ok(applied().min() > before))?;
        drop(gate);
        hung.wait()?;
        self.catch_up(HUNG) // or the next turn could lock the gate before a follower has passed it
    }

    /// Only the calls from the sweep's first write to its last count.
    fn beside_sweep(&self, samples: &mut Vec<f64>) -> Result<()> {
        // Entries are copied once the files exceed two intervals and three times the live bytes.
        self.fill(HOARDER, self.swept)?;
        self.fill(WASTER, 5 * self.swept)?;
        self.settle()?;
        let before = self.swept_bytes();
        let compactions: Vec<_> = self.members(WASTER).map(compact).collect();
        let (mut times, mut counted, mut swept, mut moved) =
            (Vec::new(), 0, before, Instant::now());
        // The sweep of a host may stop before the last segment of the hoarder.
        let least = before + self.hosts.len() as u64 * self.swept / 2;
        while swept < least || moved.elapsed() < CALM {
            let (time, now) = self.call()?;
            if now > before {
                times.push(time);
            }
            if now > swept {
                (counted, swept, moved) = (times.len(), now, Instant::now());
            } else if moved.elapsed() > PATIENCE {
                return Err(format!("the sweeps have copied only {} B", swept - before).into());
            }
        }
        samples.extend(&times[..counted]);
        compactions.into_iter().try_for_each(|compaction| compaction.wait().map(drop))?;
        self.compact(HOARDER)?;
        self.settle()
    }

    fn fill(&self, group: u64, bytes: u64) -> Result<()> {
        let propose = |index| self.leader(group).propose(self.noise.payload(index, BALLAST));
        let indexes: Vec<_> = (0..bytes / BALLAST as u64).collect();
        for indexes in indexes.chunks(32) {
            let proposals: Vec<_> = indexes.iter().copied().map(propose).collect();
            proposals.into_iter().try_for_each(|proposal| proposal.wait().map(drop))?;
        }
        self.catch_up(group)
    }

    fn catch_up(&self, group: u64) -> Result<()> {
        let index = self.leader(group).vitals().applied;
        let have_all =
            self.members(group).all(|node| node.until_applied(index, PATIENCE).wait().is_ok());
        Ok(have_all.then_some(()).ok_or("a follower stays behind")?)
    }

    fn compact(&self, group: u64) -> Result<()> {
        self.catch_up(group)?;
        Ok(self.members(group).try_for_each(|node| compact(node).wait().map(drop))?)
    }

    /// Waits until the sweeps that a turn has caused are over.
    fn settle(&self) -> Result<()> {
        wait_for("end of the sweeps", || {
            let before = self.swept_bytes();
            std::thread::sleep(CALM);
            Ok(self.swept_bytes() == before)
        })
    }
}

fn compact(node: &Node) -> Pending<u64, WaitError> {
    node.compact_log(node.vitals().applied, PATIENCE)
}
