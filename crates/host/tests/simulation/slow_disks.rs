//! Uniformly slow disks cause no election, but one disk that hangs or is slower than the others does (H20, O49, O51).

use std::time::Duration;

use oarlock_host::host_of;
use oarlock_host::raftnode::{Applied, Pending, ProposeError};

use crate::fleet::{Fleet, STEP};
use crate::ledger::{ORIGINAL, encode};

const HOSTS: [u32; 3] = [1, 2, 3];
const GROUPS: u64 = 6;
/// The number of steps in an election timeout, and in a heartbeat interval.
const TIMEOUT: u32 = 20;
const TICK: u32 = 4;

/// Three hosts whose syncs take time. Half of their groups sleep.
struct Slow {
    fleet: Fleet,
    /// The steps that a sync takes on each host.
    sync_steps: [u32; 3],
    /// The number of steps that each host has spent in its current sync.
    syncing: [Option<u32>; 3],
    writes: Vec<Pending<Applied<u64>, ProposeError>>,
}

impl Slow {
    fn new(seed: u64) -> Self {
        let mut fleet = Fleet::new(3, seed);
        fleet.start(&HOSTS);
        fleet.meet();
        for group in 1..=GROUPS {
            fleet.bootstrap(group, &HOSTS);
        }
        fleet.until("all sleep", |fleet| {
            HOSTS.iter().all(|host| fleet.host(*host).status().asleep == GROUPS as usize)
        });
        Self { fleet, sync_steps: [0; 3], syncing: [None; 3], writes: Vec::new() }
    }

    fn step(&mut self) {
        let Self { fleet, sync_steps, syncing, .. } = self;
        fleet.now += STEP;
        *fleet.clock.lock() += STEP;
        for steps in syncing.iter_mut().flatten() {
            *steps += 1;
        }
        for process in fleet.processes.values() {
            process.tick();
        }
        for _ in 0..4 {
            fleet.network.step(fleet.now, |_| true);
            for (at, host) in fleet.processes.values_mut().enumerate() {
                while host.pass() | host.apply(|_| true) | host.job() {}
                if syncing[at].is_none() && host.write() {
                    syncing[at] = Some(0);
                }
                if syncing[at].take_if(|steps| *steps >= sync_steps[at]).is_some() {
                    host.sync();
                }
            }
        }
    }

    /// Writes to random groups through random hosts.
    fn load(&mut self, steps: u32) {
        for _ in 0..steps {
            if fastrand::u8(..4) == 0 {
                let node = self.fleet.node(fastrand::u32(1..=3), fastrand::u64(1..=GROUPS / 2));
                let deadline = *self.fleet.clock.lock() + Duration::from_secs(30);
                let command = encode(ORIGINAL, self.writes.len() as u64);
                self.writes.push(node.expect("it runs").propose_by(command, deadline));
            }
            self.step();
        }
    }

    fn terms(&self) -> Vec<u64> {
        let term = |group| self.fleet.node(1, group).expect("it runs").vitals().term;
        (1..=GROUPS).map(term).collect()
    }

    /// Hangs the disk of group 1's leader. Returns the steps until another host leads and the hung host has no links.
    fn failover(&mut self) -> u32 {
        let leader = self.fleet.leader(&HOSTS, 1).expect("it has a leader");
        let hung = host_of(leader.id());
        self.sync_steps[hung as usize - 1] = u32::MAX;
        drop(leader.propose(encode(ORIGINAL, 0)));
        let others: Vec<_> = HOSTS.into_iter().filter(|host| *host != hung).collect();
        let has_ended = |_: &u32| {
            self.step();
            let is_linked = |host: &u32| self.fleet.host(*host).status().linked.contains(&hung);
            self.fleet.leader(&others, 1).is_some() && !others.iter().any(is_linked)
        };
        (1..20 * TIMEOUT).find(has_ended).unwrap_or(u32::MAX)
    }
}

/// Syncs of 0.7 and of 1.5 election timeouts.
#[test]
fn disks_that_are_slow_everywhere_fail_no_write_and_cause_no_election() {
    for (seed, steps) in (0..4).flat_map(|seed| [(seed, 14), (seed, 30)]) {
        let mut slow = Slow::new(seed);
        let terms = slow.terms();
        slow.sync_steps = [steps, steps + 1, steps - 1];
        slow.load(15 * TIMEOUT);
        slow.sync_steps = [0; 3];
        for _ in 0..TIMEOUT {
            slow.step();
        }
        assert_eq!(slow.terms(), terms, "seed {seed}, syncs of {steps} steps (H20)");
        for write in slow.writes {
            assert!(
                write.is_ready() && write.wait().is_ok(),
                "seed {seed}, syncs of {steps} steps"
            );
        }
    }
}

#[test]
fn a_hung_disk_causes_a_prompt_failover_even_after_all_disks_were_slow() {
    for seed in 0..4 {
        let mut slow = Slow::new(seed);
        slow.sync_steps = [14 * (seed as u32 % 2); 3];
        slow.load(3 * TIMEOUT);
        slow.sync_steps = [0; 3];
        for _ in 0..2 * TIMEOUT {
            slow.step();
        }
        // The stall shows after a tick, and the link ends a timeout later, at a tick.
        let steps = slow.failover();
        assert!(steps <= TIMEOUT + 2 * TICK, "seed {seed}: {steps} steps (H7)");
    }
}

#[test]
fn a_hung_disk_among_slow_ones_causes_a_failover() {
    for seed in 0..4 {
        let mut slow = Slow::new(seed);
        slow.sync_steps = [14; 3];
        slow.load(3 * TIMEOUT);
        let steps = slow.failover();
        assert!(steps <= 15 * TIMEOUT, "seed {seed}: {steps} steps (H20)");
    }
}

#[test]
fn a_leader_hands_over_for_a_persistently_slow_disk_but_not_for_one_slow_sync() {
    for seed in 0..4 {
        let mut slow = Slow::new(seed);
        let (terms, leader) =
            (slow.terms(), slow.fleet.leader(&HOSTS, 1).expect("it has a leader"));
        let write_for = |slow: &mut Slow, sync_steps, steps| {
            slow.sync_steps[host_of(leader.id()) as usize - 1] = sync_steps;
            for _ in 0..steps {
                drop(leader.propose(encode(ORIGINAL, 7)));
                slow.step();
            }
        };

        for _ in 0..5 {
            write_for(&mut slow, 3 * TICK, 3 * TICK);
            write_for(&mut slow, 0, 2 * TICK);
        }
        assert_eq!(slow.terms(), terms, "seed {seed}: single long syncs have moved a leader (O51)");

        write_for(&mut slow, 2, 5 * TIMEOUT);
        assert!(
            ![0, leader.id()].contains(&leader.leader()),
            "seed {seed}: the slow one leads (O51)"
        );
        assert_eq!(slow.terms()[0], terms[0] + 1, "seed {seed}: one election is enough");
    }
}

#[test]
fn balancing_skips_a_host_with_a_slow_disk() {
    let mut slow = Slow::new(1);
    let leader = slow.fleet.leader(&HOSTS, 1).expect("it has a leader");
    let trailing = host_of(leader.id());
    slow.sync_steps[trailing as usize - 1] = 2;
    for _ in 0..5 * TIMEOUT {
        drop(leader.propose(encode(ORIGINAL, 7)));
        slow.step();
    }
    let balanced = slow.fleet.host(trailing % 3 + 1).balance_leaders(STEP * 20 * TIMEOUT);
    while !balanced.is_ready() {
        slow.step();
    }
    balanced.wait().expect("two hosts share the leaders");
    assert_eq!(slow.fleet.host(trailing).status().leading, 0, "(H23)");
}
