//! Generates the hosts' history before the disaster. An operation that the running hosts cannot complete stays
//! unfinished.

use std::collections::BTreeSet;

use oarlock_host::raftnode::wal::testing::Unsynced;
use oarlock_host::{NodeHandle, host_of};

use super::super::shards::{CREATED, Shard, encode, first_range};
use super::super::site::STEP;
use super::Run;

/// The timeout of an election, a command or a move, in steps.
const WAIT: u32 = 100;

impl Run {
    pub(super) fn draw_past(&mut self) {
        for family in 0..self.random.u64(1..=2) {
            self.bootstrap(family);
        }
        let leaves_at = self.random.u32(..3);
        for step in 0..self.random.u32(3..12) {
            if step == leaves_at {
                self.send_away();
            }
            // Prefer the youngest groups, to produce chains of splits.
            let count = self.groups.len();
            let Some(youngest) = count.checked_sub(1) else { return };
            let at = if self.random.bool() { youngest } else { self.random.usize(..count) };
            match self.random.u8(..16) {
                0..6 => self.split(at),
                6..10 => self.move_member(at),
                10..12 if count > 1 => self.delete(at.min(youngest - 1)),
                12 => self.send_away(),
                13 => self.bring_back(),
                _ => self.take_copy(),
            }
        }
    }

    fn bootstrap(&mut self, family: u64) {
        let mut founders = self.site.hosts();
        self.random.shuffle(&mut founders);
        founders.truncate([1, 2, 3, 3, 3, 3, 3, 5][self.random.usize(..8)]);
        let (mut group, range) = (CREATED + family, first_range(CREATED + family));
        if self.random.bool() {
            group = 1 + family;
            self.site.bootstrap(
                group,
                &founders,
                &Shard { range: range.clone(), keys: BTreeSet::new() },
            );
        } else {
            if founders.len() > 2 && self.states.is_empty() && family == 1 && self.random.bool() {
                self.stop(founders[2]);
            }
            let created = self.site.host(founders[0]).create_everywhere(group, founders.clone());
            created.expect("it is a founder");
            self.count("groups that were created everywhere");
        }
        self.groups.push((group, range));
        self.put(self.groups.len() - 1);
    }

    fn leader(&mut self, group: u64) -> Option<NodeHandle<bool>> {
        self.site.within(WAIT, |it| it.leader(group).is_some());
        self.site.leader(group)
    }

    /// Proposes a command. Returns whether the group applied it and owned its key.
    fn command(&mut self, group: u64, command: &[u64]) -> bool {
        let Some(leader) = self.leader(group) else { return false };
        self.site.wait(leader.propose(encode(command.to_vec()))).is_ok_and(|it| it.output)
    }

    fn put(&mut self, at: usize) {
        let (group, range) = self.groups[at].clone();
        for _ in 0..2 {
            let key = self.random.u64(range.clone());
            self.command(group, &[key]);
        }
    }

    fn split(&mut self, at: usize) {
        let (group, range) = self.groups[at].clone();
        let key = range.start + (range.end - range.start) / self.random.u64(2..5);
        self.next_child += 1;
        let child = self.next_child;
        // Shrink the parent's range first, since a split with an unknown outcome may have taken effect.
        self.groups[at].1.end = key;
        let moved = self.given_up.iter().filter(|it| it.1 == group).map(|it| (it.0, child));
        self.given_up.extend(Vec::from_iter(moved));
        if self.command(group, &[key, child]) {
            self.groups.push((child, key..range.end));
            self.put(self.groups.len() - 1);
        }
    }

    fn move_member(&mut self, at: usize) {
        let group = self.groups[at].0;
        let Some(leader) = self.leader(group) else { return };
        let (voters, running) = (self.site.voters(group), self.running());
        let away = voters.iter().copied().find(|it| !running.contains(it));
        let from = away.filter(|_| self.random.u8(..4) > 0).or_else(|| self.any(voters.clone()));
        let to = self.any(running.into_iter().filter(|it| !voters.contains(it)));
        let Some((from, to)) = from.zip(to) else { return };
        self.given_up.insert((from, group));
        let moved =
            self.site.host(host_of(leader.id())).move_member(group, from, to, STEP * 2 * WAIT);
        if self.site.wait(moved).is_ok() {
            self.count("moves");
            self.put(at);
        }
    }

    fn delete(&mut self, at: usize) {
        let group = self.groups[at].0;
        let Some(leader) = self.leader(group) else { return };
        self.groups.remove(at);
        let deleted = self.site.host(host_of(leader.id())).remove_everywhere(group, STEP * WAIT);
        if self.site.wait(deleted).is_ok() {
            self.count("deletions");
        }
        self.site.steps(self.random.u32(..100));
    }

    fn send_away(&mut self) {
        let with_groups =
            self.running().into_iter().filter(|it| !self.site.host(*it).groups().is_empty());
        let host = self.any(Vec::from_iter(with_groups));
        if let Some(host) = host
            .filter(|_| self.states.is_empty() || self.random.u8(..4) == 0 && self.states.len() < 2)
        {
            self.stop(host);
        }
    }

    fn bring_back(&mut self) {
        if let Some((host, _)) = self.states.pop_first() {
            self.site.start(host);
            self.site.steps(self.random.u32(..60));
        }
    }

    fn take_copy(&mut self) {
        let host = self.any(self.running()).expect("most run");
        let copy = (self.site.disks[&host].after(Unsynced::Kept), self.states_on(host));
        self.copies.insert(host, copy);
    }
}
