//! Faults and calls that cluster around a split or a move. Random timing would hardly ever hit either.

use std::ops::Range;
use std::time::Duration;

use oarlock_host::host_of;

use crate::state::{KEYS, family_of, group_at};
use crate::world::World;

/// For how many milliseconds the calls of an ambush go on.
pub(crate) const AMBUSH_MS: u64 = 5500;
/// For how many milliseconds a voter's host is down in an outage.
pub(crate) const OUTAGE_MS: u64 = 9000;
/// A split on a calm network is committed after this many milliseconds.
const COMMIT_MS: u64 = 150;

/// A scheduled event. Every variant except `Lose` names a group.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    Write(u64),
    Compact(u64),
    Split(u64),
    MoveOff { group: u64, host: u32 },
    Delete(u64),
    HangLeader(u64),
    Lose(u32),
}

impl World {
    fn after(&mut self, millis: Range<u64>) -> Duration {
        self.now + Duration::from_millis(self.random.u64(millis))
    }

    pub(crate) fn schedule(&mut self, millis: Range<u64>, event: Event) {
        let due = self.after(millis);
        self.agenda.push((due, event));
    }

    /// Splits a group, with a random fault for each of its voters, and schedules random calls for the next seconds.
    pub(crate) fn ambush(&mut self, parent: u64) {
        let Some(leader) = self.leader(parent) else { return };
        let (leading, cluster) = (host_of(leader.id()), leader.cluster());
        let Some(key) = self.dividing_key(parent) else { return };

        let mut followers: Vec<_> = cluster.voters().map(|voter| host_of(voter.id)).collect();
        let mut spare = followers.len().saturating_sub(1) / 2;
        followers.retain(|host| *host != leading && self.sites.contains_key(host));
        self.random.shuffle(&mut followers);

        self.lists.0.lock().splits.await_next(parent);
        let mut silent = None;
        for host in followers {
            match self.random.u8(..10) {
                0..=3 if spare > 0 => {
                    spare -= 1;
                    let longest = [1200, 1200, AMBUSH_MS][self.random.usize(..3)];
                    let until = self.after(2 * COMMIT_MS..longest);
                    self.crash(host, until);
                }
                0..=6 => {
                    let until = self.after(0..2 * AMBUSH_MS);
                    self.power_cuts.insert((host, parent), until);
                    silent = Some(host);
                }
                7 | 8 => self.spoil_fork(host, parent),
                _ => {}
            }
        }

        if self.random.u8(..10) == 0 {
            self.spoil_fork(leading, parent);
        }
        if self.random.u8(..4) > 0 {
            self.network.0.lock().congested.insert(group_at(family_of(parent), key));
        }

        self.propose_split(leading, parent, key);
        self.schedule_aftermath(parent, leading, silent);
    }

    /// Schedules a split and moves that one voter misses. In a run that loses a host, the voter's host is down until
    /// after that loss, and the group may be deleted. Otherwise, the leader's state machine hangs for good.
    pub(crate) fn begin_outage(&mut self, group: u64) {
        let mut hosts = Vec::from_iter(self.families[&group].iter().copied());
        self.random.shuffle(&mut hosts);
        self.schedule(0..2000, Event::Split(group));
        self.schedule(1000..3000, Event::MoveOff { group, host: hosts[2] });
        if self.random.u8(..3) == 0 {
            let host = hosts[self.random.usize(..hosts.len())];
            self.schedule(0..5000, Event::MoveOff { group, host });
        }
        if !self.loses_host {
            return self.schedule(1000..3500, Event::HangLeader(group));
        }
        self.crash(hosts[0], self.now + Duration::from_millis(OUTAGE_MS));
        if self.random.u8(..4) > 0 {
            self.schedule(4000..7000, Event::Delete(group));
        }
        self.schedule(6000..OUTAGE_MS, Event::Lose(hosts[1]));
    }

    /// Lets a fork fail: in the state machine, or for lack of room for the child's first snapshot.
    fn spoil_fork(&mut self, host: u32, parent: u64) {
        if self.random.bool() {
            self.lists.0.lock().failing_forks.insert((host, parent));
        } else {
            self.fill_disk(host);
        }
    }

    /// Schedules a random subset of the calls that make a member discard log entries.
    fn schedule_aftermath(&mut self, parent: u64, leading: u32, silent: Option<u32>) {
        let (soon, later) = (COMMIT_MS..2 * COMMIT_MS, COMMIT_MS..AMBUSH_MS);
        if self.random.u8(..4) > 0 {
            self.schedule(soon.clone(), Event::Compact(parent));
            for _ in 0..6 {
                self.schedule(later.clone(), Event::Write(parent));
                self.schedule(later.clone(), Event::Compact(parent));
            }
        }
        if self.random.u8(..4) == 0 {
            self.schedule(later.clone(), Event::Split(parent));
        }
        if let Some(host) = silent.filter(|_| self.random.u8(..3) == 0) {
            self.schedule(later.clone(), Event::MoveOff { group: parent, host });
        }
        match self.random.u8(..6) {
            0 => self.schedule(soon.clone(), Event::Delete(parent)),
            1 | 2 => self.schedule(later.clone(), Event::Delete(parent)),
            _ => {}
        }
        let host = if self.random.u8(..4) > 0 { leading } else { self.any_host() };
        let when = [soon, later.clone(), later.clone(), later.end - 1000..later.end];
        let when = when[self.random.usize(..when.len())].clone();
        self.schedule(when, Event::Lose(host));
    }

    fn dividing_key(&mut self, group: u64) -> Option<u64> {
        let observed = self.lists.0.lock();
        let keys: Vec<_> =
            (0..KEYS).filter(|key| observed.splits.would_divide(group, *key)).collect();
        self.random.choice(keys)
    }

    /// Cuts the power of the chosen followers that have just acknowledged a split. Their acknowledgements are already
    /// sent, and the new commit index cannot reach them before the next step.
    pub(crate) fn cut_power_after_answers(&mut self) {
        let answers = std::mem::take(&mut self.lists.0.lock().splits.answers);
        for place @ (host, _) in answers {
            if let Some(until) = self.power_cuts.remove(&place) {
                self.crash(host, until);
                self.count("power cuts after the answer to a split", 1);
            }
        }
    }

    pub(crate) fn follow_agenda(&mut self) {
        let now = self.now;
        let due: Vec<_> = self.agenda.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, event) in due {
            log::info!("at {now:?}: {event:?}");
            self.carry_out(event);
        }
    }

    fn carry_out(&mut self, event: Event) {
        let group = match event {
            Event::Lose(host) => return self.lose(host),
            Event::Write(group)
            | Event::Compact(group)
            | Event::Split(group)
            | Event::HangLeader(group)
            | Event::MoveOff { group, .. }
            | Event::Delete(group) => group,
        };

        let hosts = self.hosts_of(group);
        let Some(&id) = self.random.choice(&hosts) else {
            return self.schedule(200..400, event);
        };

        match event {
            Event::Write(_) => self.call_at((id, group), group / KEYS, true),
            Event::Compact(_) => {
                for node in hosts.iter().filter_map(|host| self.node(*host, group)) {
                    drop(node.compact_log(node.vitals().applied, Duration::from_secs(5)));
                }
            }
            Event::Split(_) => {
                if let Some(key) = self.dividing_key(group) {
                    self.propose_split(id, group, key);
                }
            }
            Event::MoveOff { host, .. } => self.move_member(id, group, host),
            Event::Delete(_) => self.delete(id, group),
            Event::HangLeader(_) => {
                let host = self.leader(group).map_or(id, |leader| host_of(leader.id()));
                self.hang_for_good(host, group);
            }
            Event::Lose(_) => unreachable!("it names no group"),
        }
    }
}
