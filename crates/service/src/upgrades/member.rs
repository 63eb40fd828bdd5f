//! The only member of a cluster, without its node: what it stores, and what a start does with that.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use oarlock_raftnode::{ApplyError, Bytes, Committed, SnapshotId, StateMachine};

use super::program::{PROGRAM, Program, Record, State};
use crate::codec;
use crate::machine::Machine;

#[derive(Clone, Debug)]
enum Logged {
    LevelUpgrade(u32),
    Entry(Bytes),
}

/// A data directory or a backup.
#[derive(Clone, Debug, Default)]
pub(super) struct Data {
    /// The version of the cluster at the snapshot, or at its beginning.
    level: u32,
    snapshot: Option<Vec<u8>>,
    log: Vec<Logged>,
}

impl Data {
    pub(super) fn bootstrapped_by(program: &Program) -> Self {
        Self { level: program.version, ..Self::default() }
    }

    fn reached(&self) -> u32 {
        let levels =
            self.log.iter().map(|it| if let Logged::LevelUpgrade(level) = it { *level } else { 0 });
        levels.fold(self.level, u32::max)
    }
}

pub(super) trait Member {
    fn command(&mut self, command: &Record);
    fn snapshot(&mut self) -> Result<(), ApplyError>;
    fn data(&self) -> Data;
    fn state(&self) -> Record;
}

/// Starts a program, and lets its upgrade run to its end.
pub(super) fn start(program: &Program, data: Data) -> Result<Box<dyn Member>, ApplyError> {
    PROGRAM.lock().clone_from(program);
    let kept = program.migrations.iter().filter(|it| **it > program.removed_migration);
    let key = (program.version, kept.sum::<u32>(), program.removed_migration);
    macro_rules! choose {
        ($($version:literal $list:literal $gone:literal,)*) => {
            match key {
                $(($version, $list, $gone) => Ok(Box::new(Running::<$version, $list, $gone>::start(data)?)),)*
                _ => unreachable!("{key:?}"),
            }
        };
    }
    choose! {
        0 0 0, 1 0 0, 1 1 0, 2 0 0, 2 1 0, 2 2 0, 2 3 0, 2 0 1, 2 2 1, 3 0 0, 3 1 0, 3 2 0, 3 3 0, 3 0 1, 3 2 1, 3 0 2,
    }
}

struct Running<const V: u32, const LIST: usize, const GONE: u32> {
    machine: Machine<State<V, LIST, GONE>>,
    data: Data,
}

impl<const V: u32, const LIST: usize, const GONE: u32> Running<V, LIST, GONE> {
    fn start(data: Data) -> Result<Self, ApplyError> {
        let (mut machine, reached) = (Machine::new(Path::new("")), data.reached());
        machine.shared.is_upgrade.store(reached < V, Relaxed);

        machine.level_changed(data.level);
        if let Some(snapshot) = &data.snapshot {
            machine.restore(SnapshotId::default(), &mut &snapshot[..])?;
        }
        let mut member = Self { machine, data: Data { log: Vec::new(), ..data } };
        data.log.into_iter().try_for_each(|logged| member.append(logged))?;
        member.append(Logged::LevelUpgrade(V))?;
        loop {
            if member.machine.shared.versions.take_wanted_snapshot::<State<V, LIST, GONE>>() {
                member.snapshot()?;
            }
            let Some(version) = member.machine.shared.versions.next_migration() else {
                return Ok(member);
            };
            member
                .append(Logged::Entry(codec::encode_migration::<State<V, LIST, GONE>>(version)))?;
        }
    }

    fn append(&mut self, logged: Logged) -> Result<(), ApplyError> {
        match &logged {
            Logged::LevelUpgrade(level) => self.machine.level_changed(*level),
            Logged::Entry(data) => _ = self.machine.apply(&Committed::new(1, 1, data))?,
        }
        self.data.log.push(logged);
        Ok(())
    }
}

impl<const V: u32, const LIST: usize, const GONE: u32> Member for Running<V, LIST, GONE> {
    fn command(&mut self, command: &Record) {
        let (data, _) =
            codec::encode_command::<State<V, LIST, GONE>>(command).expect("it comes back");
        self.append(Logged::Entry(data)).expect("a program reads its own commands");
    }

    fn snapshot(&mut self) -> Result<(), ApplyError> {
        let mut bytes = Vec::new();
        self.machine.snapshot()?.write_to(&mut bytes)?;
        self.data = Data { level: V, snapshot: Some(bytes), log: Vec::new() };
        Ok(())
    }

    fn data(&self) -> Data {
        self.data.clone()
    }

    fn state(&self) -> Record {
        self.machine.shared.state.read().expect("nothing panics").0.clone()
    }
}
