//! Three members, one of which has a slow disk.

use std::time::{Duration, Instant};

use oarlock_bench_harness::data::Noise;
use oarlock_bench_harness::report::{Report, Row, Unit, digits};
use oarlock_bench_harness::turns::{Turn, summary, take_turns, timed};
use oarlock_bench_harness::work::Work;
use oarlock_bench_harness::{Error, Result};

use super::LEN;
use crate::disk::Disk;
use crate::looped::LoopedNodes;
use crate::nodes::{Nodes, WAIT_TIMEOUT, without_snapshots};
use crate::service::{Caller, Service};
use crate::watched::Heartbeats;

const LOOP: &str = "synchronous loop";
const OURS: &str = "oarlock-raftnode";

const DELAY: Duration = Duration::from_millis(100);
/// A longer gap between two heartbeats counts as late (O11).
const LATE: Duration = Duration::from_millis(200);

pub(super) const SLOW: Work = Work {
    name: "slow",
    title: "three members, one's syncs delayed by 100 ms",
    notes: "Cases name the slow member, the proposals in flight, and where the callers are. A member answers only what \
            its own disk holds, so a lone caller at a slow leader waits for one sync in both contenders. A heartbeat \
            is late after 200 ms. Turns are too short for a slow leader to hand over.",
    run: |setting, report| {
        let noise = Noise::new();
        let nodes = Nodes::start(&without_snapshots(), &setting.dir.join("nodes"), 3)?;
        let loops = LoopedNodes::start(&setting.dir.join("loops"), 3)?;
        let window = Duration::from_millis(if setting.args.quick { 400 } else { 1500 });
        let (mut our_gaps, mut their_gaps) = (Vec::new(), Vec::new());
        for (slow, to) in
            [(Who::Leader, To::Leader), (Who::Leader, To::All), (Who::Follower, To::Leader)]
        {
            for in_flight in [1, 64, 1024] {
                let ours = Side {
                    services: nodes.nodes.iter().collect(),
                    leader: nodes.leader()?,
                    disks: &nodes.disks,
                    heartbeats: &nodes.heartbeats,
                };
                let theirs = Side {
                    services: loops.nodes.iter().collect(),
                    leader: loops.leader()?,
                    disks: &loops.disks,
                    heartbeats: &loops.heartbeats,
                };
                let case = Case { slow, to, in_flight, window };
                let mut contenders: [Turn<'_, Error>; 2] = [
                    Box::new(|samples| theirs.turn(case, &noise, samples, &mut their_gaps)),
                    Box::new(|samples| ours.turn(case, &noise, samples, &mut our_gaps)),
                ];
                let samples = take_turns(&mut contenders, setting.args.longer(9))?;
                let case = format!("{}, {in_flight}, {}", slow.name(), to.name());
                let mut row = Row::new(SLOW.name, case, Unit::Microseconds);
                row.cell(LOOP, summary(&samples[0]));
                row.cell(OURS, summary(&samples[1]));
                row.ratio("speed vs loop", &samples[0], &samples[1]);
                report.rows.push(row);
            }
        }
        heartbeats(report, &their_gaps, &our_gaps);
        Ok(())
    },
};

pub(super) const HAND_OVER: Work = Work {
    name: "hand-over",
    title: "the leader's syncs begin to take 100 ms longer",
    notes: "One caller writes at whichever member leads. *Usual* is the median write before the delay, and \
            *afterwards* that of 200 writes once another member leads. The election timeout is 1 s. There are five \
            rounds.",
    run: |setting, report| {
        let (config, noise) = (without_snapshots(), Noise::new());
        let nodes = Nodes::start(&config, setting.dir, 3)?;
        let write = |at: usize| timed(|| nodes.nodes[at].propose(noise.payload(0, LEN)).wait());
        let median = |at| {
            Result::<_>::Ok(
                summary(&(0..200).map(|_| write(at)).collect::<Result<Vec<_>, _>>()?).p50,
            )
        };
        let (mut usual, mut until, mut afterwards) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..5 {
            let slow = nodes.leader()?;
            usual.push(median(slow)?);
            nodes.disks[slow].delay(DELAY);
            let begun = Instant::now();
            while nodes.leader().unwrap_or(slow) == slow && begun.elapsed() < WAIT_TIMEOUT {
                let _ = write(slow); // refused while the leadership is being transferred
            }
            until.push(begun.elapsed().as_nanos() as f64);
            afterwards.push(median(nodes.leader()?)?);
            nodes.disks[slow].delay(Duration::ZERO);
            std::thread::sleep(3 * DELAY); // until its last slow sync has ended
        }
        let mut row = Row::new(HAND_OVER.name, "one caller", Unit::Milliseconds);
        row.cell("usual", summary(&usual));
        row.cell("until another leads", summary(&until));
        row.cell("afterwards", summary(&afterwards));
        let timeouts =
            until.iter().copied().fold(0.0, f64::max) / config.election_timeout().as_nanos() as f64;
        row.figure("worst round, in election timeouts", timeouts);
        report.rows.push(row);
        Ok(())
    },
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Who {
    Leader,
    Follower,
}

impl Who {
    const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum To {
    Leader,
    All,
}

impl To {
    const fn name(self) -> &'static str {
        match self {
            Self::Leader => "at leader",
            Self::All => "spread",
        }
    }
}

#[derive(Clone, Copy)]
struct Case {
    slow: Who,
    to: To,
    in_flight: usize,
    window: Duration,
}

/// One contender.
struct Side<'a, S> {
    services: Vec<&'a S>,
    leader: usize,
    disks: &'a [Disk],
    heartbeats: &'a [Heartbeats],
}

impl<S: Service + Sync> Side<'_, S> {
    fn turn(
        &self,
        Case { slow, to, in_flight, window }: Case,
        noise: &Noise,
        samples: &mut Vec<f64>,
        gaps: &mut Vec<f64>,
    ) -> Result<()> {
        let slow = match slow {
            Who::Leader => self.leader,
            Who::Follower => (self.leader + 1) % self.disks.len(),
        };
        let one = [self.services[self.leader]];
        let (services, in_flight) = match to {
            To::Leader => (&one[..], in_flight),
            To::All => (&self.services[..], in_flight.div_ceil(self.services.len())),
        };
        let caller = Caller { noise, len: LEN, in_flight };
        self.disks[slow].delay(DELAY);
        self.heartbeats[self.leader].begin();
        samples.push(caller.run_for(services, window)?);
        let seen = self.heartbeats[self.leader].gaps();
        gaps.extend(seen.iter().map(|gap| gap.as_nanos() as f64));
        self.disks[slow].delay(Duration::ZERO);
        // Fast writes end the series of slow ones, for which a leader would hand over in its next turn (O51).
        Caller { in_flight: 1, ..caller }.run_for(&one, 2 * DELAY).map(drop)
    }
}

fn heartbeats(report: &mut Report, theirs: &[f64], ours: &[f64]) {
    let mut row = Row::new(SLOW.name, "heartbeat interval", Unit::Milliseconds);
    row.cell(LOOP, summary(theirs));
    row.cell(OURS, summary(ours));
    let late = |gaps: &[f64]| gaps.iter().filter(|gap| **gap > LATE.as_nanos() as f64).count();
    let longest = |gaps: &[f64]| gaps.iter().copied().fold(0.0, f64::max) / 1e6;
    row.figure("late heartbeats", late(ours) as f64);
    for (name, gaps) in [(LOOP, theirs), (OURS, ours)] {
        row.note(format!(
            "{name}: {} of {} heartbeats were late, the longest time between two was {} ms",
            late(gaps),
            gaps.len(),
            digits(longest(gaps)),
        ));
    }
    report.rows.push(row);
}
