//! Election storms: cuts off the leader that holds a lease, and lets the other members campaign.

use crate::lease::clock::{FASTEST, SLOWEST};
use crate::lease::schedule::Run;

#[derive(Default)]
pub(crate) struct Storm {
    pub(crate) until: u64,
    /// Whether messages arrive without a delay.
    pub(crate) is_instant: bool,
    /// The percentage of lost messages.
    pub(crate) loss: u32,
    /// The chances in percent, for each step, that a member restarts, and that a leader hands over.
    restarts: u32,
    transfers: u32,
}

impl Run {
    /// Heals the network after a storm, and may begin the next one. A storm begins while a leader has a lease, mostly
    /// just before the other members tick, and lasts longer than the lease.
    pub(crate) fn network_faults(&mut self) {
        if self.now == self.storm.until {
            self.cut.clear();
            self.delay = if self.rng.u32(..4) == 0 { 450 } else { 30 };
        }

        let quiet = self.now >= self.storm.until + 300;
        let leased = self.leaders().into_iter().find(|id| self.sim.node(*id).core.status().leased);
        let Some(leader) = leased.filter(|_| quiet) else { return };
        let others_tick_soon =
            self.ids().iter().all(|id| *id == leader || self.clocks[id].ticks_soon());
        if self.rng.u32(..64) > if others_tick_soon { 32 } else { 3 } {
            return;
        }

        self.storm = Storm {
            until: self.now + 10 * self.rng.u64(60..130),
            is_instant: self.rng.u32(..4) != 0,
            restarts: if self.rng.bool() { self.rng.u32(1..6) } else { 0 },
            loss: 1,
            transfers: 0,
        };
        for (id, clock) in &mut self.clocks {
            clock.set_speed(if *id == leader { SLOWEST } else { FASTEST });
            if *id != leader {
                clock.add_surplus_ticks();
            }
        }

        match self.rng.u32(..8) {
            0 | 1 => self.late_answers(leader),
            2 => self.begin_transfer(leader),
            3 => self.change_members(leader),
            4 => {
                (self.storm.transfers, self.storm.loss) = (30, 25);
                return; // no member is cut off
            }
            _ => {}
        }

        self.cut.push(leader);
        if self.rng.u32(..8) == 0 {
            let second = self.random_member();
            self.cut.push(second);
        }
    }

    /// Before it is cut off, the leader starts a round of reads, whose answers are delayed.
    fn late_answers(&mut self, leader: u64) {
        self.sim.core(leader).handle_read(self.now);
        self.sim.poll(leader);
        for sent in self.sent() {
            self.deliver(sent);
        }
        for id in self.ids() {
            self.sim.work(id);
        }
        for sent in self.sent() {
            let late = self.rng.u64(50..1000);
            self.delayed.push((self.now + late, sent));
        }
    }

    /// Before it is cut off, the leader orders another member to take over.
    fn begin_transfer(&mut self, leader: u64) {
        let Some(to) = self.sim.node(leader).core.successor() else { return };
        let _ = self.sim.core(leader).handle_transfer(to);
        self.sim.poll(leader);
        for sent in self.sent() {
            self.deliver(sent);
        }
    }

    /// Before it is cut off, the leader makes up to three conf changes.
    fn change_members(&mut self, leader: u64) {
        for _ in 0..self.rng.u32(1..4) {
            self.change(leader);
            self.join(leader);
            for _ in 0..self.rng.u32(..14) {
                for sent in self.sent() {
                    self.deliver(sent);
                }
                for id in self.ids() {
                    self.sim.work(id);
                }
            }
        }
    }

    /// One step of a storm: each member that is not cut off may restart, campaign, hand over or propose.
    pub(crate) fn force_elections(&mut self) {
        let leaders = self.leaders();
        for id in self.ids() {
            if self.cut.contains(&id) {
                continue;
            }
            if self.rng.u32(..100) < self.storm.restarts {
                self.restart(id);
            } else if !leaders.contains(&id) {
                if self.rng.bool() {
                    self.sim.core(id).handle_campaign();
                    self.sim.poll(id);
                }
            } else if self.rng.u32(..100) < self.storm.transfers {
                self.transfer(id);
            } else if self.rng.bool() {
                self.propose(id);
            }
        }
    }
}
