//! What disks do, and when: they write, sync, fail and lose power.

use std::io;

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_wal::testing::{Fault as DiskFault, Op, Unsynced};

use super::World;
use super::event::{ProcessId, SimEvent};
use crate::sim::case::Fault;
use crate::sim::report::coverage::Situation;

/// Bytes that a full disk has left at most: less than a segment of the log.
const MOST_ROOM: u64 = 50_000;

pub(super) struct Disks {
    pub(super) random: Random,
}

impl Disks {
    pub(super) const fn new(random: Random) -> Self {
        Self { random }
    }
}

impl<M: StateMachine> World<'_, M> {
    /// A member whose disk is idle has something to write.
    pub(super) fn begin_write(&mut self, pid: ProcessId) {
        let delay = if self.holds.has_fast_disks { 0 } else { self.disks.random.below(2) };
        self.after(delay, SimEvent::Write(pid));
    }

    pub(super) fn write_disk(&mut self, pid: ProcessId) {
        if self.act(pid, |node, cx| node.append(usize::MAX, cx)).is_none() {
            return;
        }

        let random = &mut self.disks.random;
        let is_slow = self.faults.contains(&Fault::SlowDisk) && random.one_in(8);
        let hangs = self.faults.contains(&Fault::StuckDisk) && random.one_in(200);
        let time = if hangs {
            1_000..10_000
        } else if is_slow {
            50..1_000
        } else if self.holds.has_fast_disks {
            0..2
        } else {
            1..8
        };
        let delay = random.within(time);
        self.after(delay, SimEvent::Sync(pid));
    }

    /// Syncs the log and reports the writes. Sometimes the log does its background work afterwards.
    pub(super) fn sync_disk(&mut self, pid: ProcessId) {
        let tidies = self.disks.random.one_in(4);
        self.act(pid, |node, cx| {
            node.process.is_writing = false;
            node.sync(cx)?;
            node.report(false, cx)?;
            if !tidies {
                return Ok(());
            }

            node.poll(cx)?;
            let wal = node.store.wal();
            match wal.prepare().and_then(|_| wal.finish_segment()).and_then(|_| wal.idle()) {
                // The written entries have their space. The next segment is prepared once there is room.
                Ok(_) | Err(oarlock_wal::Error::NoSpace { .. }) => Ok(()),
                Err(error) => Err(io::Error::other(error).into()),
            }
        });
    }

    /// One of a member's next writes or syncs will fail.
    pub(super) fn fail_disk(&mut self, id: u64, random: &mut Random) {
        let op = if random.coin() { Op::Write } else { Op::Sync };
        let nth = random.within(1..20);
        if let Some(member) = self.cluster.members.get_mut(&id) {
            member.host.disk_fails = true;
            member.host.disk.fail_nth(op, nth, DiskFault::Io);
        }
    }

    /// A member's disk has next to no room for a while.
    pub(super) fn fill_disk(&mut self, id: u64, random: &mut Random) {
        let Some(member) = self.cluster.members.get_mut(&id) else { return };
        if member.host.disk_is_full {
            return;
        }

        let room = random.below(MOST_ROOM) as usize;
        member.host.disk_is_full = true;
        member.host.disk.set_capacity(Some(member.host.disk.used() + room));
        self.env.trace.log(id, || format!("has room for {room} bytes"));
        self.after(random.within(500..10_000), SimEvent::FreeSpace(id));
    }

    pub(super) fn free_space(&mut self, id: u64) {
        if let Some(member) = self.cluster.members.get_mut(&id) {
            member.host.disk_is_full = false;
            member.host.disk.set_capacity(None);
            self.env.trace.log(id, || "has room again".into());
        }
    }

    /// Several members lose power.
    pub(super) fn cut_power_of_some(&mut self, random: &mut Random) {
        let mut ids = self.cluster.ids();
        for _ in 0..random.within(1..ids.len() as u64 + 1) {
            let id = ids.swap_remove(random.below(ids.len() as u64) as usize);
            self.cut_power(id, random);
        }
    }

    /// A member loses power now, or in the middle of one of its next writes.
    pub(super) fn cut_power(&mut self, id: u64, random: &mut Random) {
        let left = self.surviving_bytes(random);
        let changes = random.coin().then(|| random.below(12));
        let delay = random.within(10..3_000);
        self.lose_power(id, left, changes, delay);
    }

    /// A running member loses power after some more `changes` of its disk, or else now, for `delay` milliseconds.
    fn lose_power(&mut self, id: u64, left: Unsynced, changes: Option<u64>, delay: u64) {
        let Some(member) = self.cluster.members.get_mut(&id) else { return };
        if member.node.is_none() {
            return;
        }

        self.outcome.crashes += 1;
        if let Some(changes) = changes {
            self.env
                .trace
                .log(id, || format!("will lose power after {changes} changes of its disk"));
            return member.host.disk.cut_power_after(changes);
        }

        self.env.trace.log(id, || format!("loses power: {left:?}"));
        member.host.reboot(left, &mut self.env.features);
        member.kill();
        self.after(delay, SimEvent::Start(id));
    }

    /// Every second time, a member loses power right after it has answered a change of the members (O44).
    pub(super) fn cut_power_after_change(&mut self, id: u64) {
        let mut random = Random::new(self.disks.random.next());
        if random.coin() && self.faults.contains(&Fault::Crash) {
            self.cut_power(id, &mut random);
        }
    }

    /// Cuts all power if the leader `id` has applied beyond its durable commit index, while a follower needs a
    /// snapshot. These two return first, so the leader may have to take it before it can commit anything (O37).
    pub(super) fn cut_power_before_snapshot(&mut self, id: u64) {
        let Some(blackouts) = &mut self.blackouts else { return };
        let mut random = Random::new(blackouts.next());
        let Some(leader) = self.cluster.node(id).filter(|node| node.leads()) else { return };
        let status = leader.core.status();
        let Some(behind) = status.peers.iter().find(|peer| peer.next < status.first_index) else {
            return;
        };
        let durable_commit = self.cluster.members[&id].model.durable.extent().hard_state.commit;
        if status.applied <= durable_commit || !self.faults.contains(&Fault::Crash) {
            return;
        }

        self.env.features.coverage.count(Situation::Blackout);
        self.cluster.members[&id].host.data.sync(); // a database may sync at any time
        for member in self.cluster.ids() {
            let delays = if [id, behind.id].contains(&member) { 10..500 } else { 2_000..6_000 };
            let left = self.surviving_bytes(&mut random);
            self.lose_power(member, left, None, random.within(delays));
        }
    }

    /// Draws which unsynced bytes survive a power cut.
    pub(super) fn surviving_bytes(&self, random: &mut Random) -> Unsynced {
        let drawn = random.next();
        if self.faults.contains(&Fault::Torn) { Unsynced::Random(drawn) } else { Unsynced::Lost }
    }
}
