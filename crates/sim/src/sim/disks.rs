//! What disks do, and when: they write, sync, fail, lose power; then their members start again.

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_wal::testing::{Fault as DiskFault, Op, Unsynced};

use super::coverage::Met;
use super::faults::Fault;
use super::member::{DataSource, Member, StepContext};
use super::world::{Life, SimEvent, World};

/// Bytes that a full disk has left at most: less than a segment of the log.
const MOST_ROOM: u64 = 50_000;

pub(super) struct Disks {
    random: Random,
}

impl Disks {
    pub(super) const fn new(random: Random) -> Self {
        Self { random }
    }
}

impl<M: StateMachine> World<'_, M> {
    /// A member whose disk is idle has something to write.
    pub(super) fn begin_write(&mut self, life: Life) {
        let delay = self.disks.random.below(2);
        self.after(delay, SimEvent::Writes(life));
    }

    pub(super) fn write_disk(&mut self, life: Life) {
        if let Some(must_sync) = self.act(life, Member::write).flatten() {
            let random = &mut self.disks.random;
            let is_slow = self.faults.contains(&Fault::SlowDisk) && random.one_in(8);
            let hangs = self.faults.contains(&Fault::StuckDisk) && random.one_in(200);
            let delay = random.within(match (hangs, is_slow) {
                (true, _) => 1_000..10_000,
                (false, true) => 50..1_000,
                (false, false) => 1..8,
            });
            self.after(delay, SimEvent::Syncs(life, must_sync));
        }
    }

    pub(super) fn sync_disk(&mut self, life: Life, must_sync: bool) {
        let tidy = self.disks.random.one_in(4);
        self.act(life, |member, context| member.sync(must_sync, tidy, context));
    }

    /// One of a member's next writes or syncs will fail.
    pub(super) fn fail_disk(&mut self, id: u64, random: &mut Random) {
        let op = if random.coin() { Op::Write } else { Op::Sync };
        let nth = random.within(1..20);
        if let Some(member) = self.members.get_mut(&id) {
            member.disk_fails = true;
            member.disk.fail_nth(op, nth, DiskFault::Io);
        }
    }

    /// A member's disk has next to no room for a while.
    pub(super) fn fill_disk(&mut self, id: u64, random: &mut Random) {
        let Some(member) = self.members.get_mut(&id).filter(|member| !member.disk_is_full) else {
            return;
        };
        let room = random.below(MOST_ROOM) as usize;
        member.disk_is_full = true;
        member.disk.set_capacity(Some(member.disk.used() + room));
        self.trace.log(id, || format!("has room for {room} bytes"));
        self.after(random.within(500..10_000), SimEvent::HasRoom(id));
    }

    pub(super) fn make_room(&mut self, id: u64) {
        if let Some(member) = self.members.get_mut(&id) {
            member.disk_is_full = false;
            member.disk.set_capacity(None);
            self.trace.log(id, || "has room again".into());
        }
    }

    /// Several members lose power.
    pub(super) fn cut_power_of_some(&mut self, random: &mut Random) {
        let mut ids = self.ids();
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
        let Some(member) = self.members.get_mut(&id).filter(|member| member.life.is_some()) else {
            return;
        };
        self.outcome.crashes += 1;
        if let Some(changes) = changes {
            self.trace.log(id, || format!("will lose power after {changes} changes of its disk"));
            return member.disk.cut_power_after(changes);
        }
        self.trace.log(id, || format!("loses power: {left:?}"));
        member.reboot(left, &mut self.features);
        member.kill();
        self.after(delay, SimEvent::Starts(id));
    }

    /// Every second time, a member loses power right after it has answered a change of the members (O44).
    pub(super) fn cut_power_after_change(&mut self, id: u64) {
        let mut random = Random::new(self.disks.random.next());
        if random.coin() && self.faults.contains(&Fault::Crash) {
            self.cut_power(id, &mut random);
        }
    }

    /// Draws which unsynced bytes survive a power cut.
    fn surviving_bytes(&self, random: &mut Random) -> Unsynced {
        let drawn = random.next();
        if self.faults.contains(&Fault::Torn) { Unsynced::Random(drawn) } else { Unsynced::Lost }
    }

    /// A member's process has ended because its disk failed: another one starts.
    pub(super) fn restart(&mut self, id: u64) {
        let delay = self.disks.random.within(50..2_000);
        self.after(delay, SimEvent::Starts(id));
    }

    pub(super) fn start(&mut self, id: u64) {
        if self.life_of(id).is_some() {
            return;
        }
        let mut random = Random::new(self.disks.random.next());
        let left = self.surviving_bytes(&mut random);
        let crashes = self.faults.contains(&Fault::Crash) && random.one_in(8);
        let program = self.upgrades.program(id);
        let answers = self.answers_for(id);
        let wrong_data = self.wrong_data(id);
        let Some(member) = self.members.get_mut(&id) else { return };
        if member.gone || member.is_refused {
            return;
        }
        member.program = program;
        // A new process starts. After a power cut it finds only the bytes that survived.
        let capacity = member.disk.capacity().filter(|_| member.disk_is_full);
        if member.disk.is_off() {
            member.reboot(left, &mut self.features);
        } else {
            member.disk = member.disk.kill();
        }
        member.disk.set_capacity(capacity);
        if crashes {
            member.disk.cut_power_after(random.below(40));
        }
        let mut sent = Vec::new();
        let Self { witness, trace, features, .. } = self;
        let sync = self.simulation.sync;
        let (machine, source) = match (&self.simulation.open_data, &wrong_data) {
            (None, _) => ((self.simulation.machine)(), DataSource::Log),
            (Some(open), None) => (open(member.data.clone()), DataSource::OwnFile),
            (Some(open), Some(wrong)) => (open(wrong.clone()), DataSource::WrongFile),
        };
        member.data_source = source;
        let mut context = StepContext { witness, trace, features, sent: &mut sent };
        member.start(machine, &self.config, sync, &answers, &mut context);
        // After a refusal the operator puts the right data back.
        if let Some(data) = wrong_data.filter(|_| member.life.is_some()) {
            member.data = data;
            self.features.coverage.count(Met::DataRebuilt);
        }
        let (rescued, is_too_old) = (member.rescued.take(), member.is_too_old);
        if let Some(rescued) = rescued {
            self.exclude_undone_calls(&rescued);
        }
        if is_too_old {
            self.is_too_old(id);
        }
        self.handle_outputs(id, sent);
        if let Some(life) = self.life_of(id) {
            self.start_clock(life);
            self.start_service(life);
            self.check_memory(id);
        }
    }
}
