//! Damages a copy of a stopped host's disk, and starts the host on the copy, without a network. The run then continues
//! on the undamaged disk, as if an operator had restored it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use oarlock_host::grouplog::{self, GroupLog};
use oarlock_host::raftnode::storage::{LogError, LogStore};
use oarlock_host::raftnode::wal::{self, Vfs, testing::SimDisk};
use oarlock_host::{Error, ManualHost};

use crate::machine::{Lists, Observed};
use crate::network::Network;
use crate::world::{World, log_options, open_log};

impl World {
    /// The log on `disk` was closed, so that no damage can pass for a torn tail.
    pub(crate) fn check_damage(&mut self, host: u32, disk: &SimDisk) {
        let (damaged, in_log) = (disk.fork(), self.random.u8(..3) > 0);
        let names = disk.list("/data/log".as_ref()).expect("it has a log").into_iter();
        let mut segments: Vec<_> =
            names.filter(|it| it.to_string_lossy().ends_with(".wal")).collect();
        if self.random.bool() {
            segments.truncate(1); // the oldest, which replay may not read
        }
        let which = |path: &Path| match in_log {
            true => segments.iter().any(|name| path.ends_with(name)),
            false => path.starts_with("/data/snapshots"),
        };
        let Some(rot) = damaged.rot(self.random.u64(..), which) else { return };

        let mut affected = BTreeSet::new();
        if in_log {
            match open_log(&damaged) {
                Ok(log) => affected = unreadable(&log, &open_log(disk).expect("it is undamaged")),
                Err(
                    grouplog::Error::Wal(wal::Error::Corrupt { .. })
                    | grouplog::Error::Corrupt { .. },
                ) => return self.count("damage that refused a start", 1),
                Err(error) => panic!("{rot:?} is not named as damage: {error:?} (G4)"),
            }

            if affected.contains(&0) {
                let (network, now) = (Network::new(self.random.fork()), Instant::now());
                let started = (self.builder(host, &damaged).log(log_options(&damaged, None)))
                    .start_manual(
                        self.lists.blank(),
                        move || now,
                        |own| network.transport(own.id, <_>::default()),
                    );
                assert!(matches!(started, Err(oarlock_host::Error::Journal(_))), "{rot:?}");
                return self.count("damage that refused a start", 1);
            }
            self.count("damage to old entries", affected.len() as u64);
        } else {
            let is_in = |group: &u64| rot.path.to_string_lossy().contains(&format!("s/{group}-"));
            affected.extend(self.groups().into_iter().filter(is_in));
        }

        let ended = self.run_alone(host, &damaged);
        for (group, error) in &ended {
            assert!(affected.contains(group), "{rot:?} has ended another group, {group}: {error}");
            assert!(error.contains("damaged"), "{rot:?} is not named as damage: {error}");
        }
        self.count(
            if ended.is_empty() { "harmless damage" } else { "damage that ended a group" },
            1,
        );
    }

    /// Lets the groups restore their snapshots and replay their logs, with the safety checks on. Returns the groups
    /// that fail, each with its error.
    fn run_alone(&mut self, host: u32, disk: &SimDisk) -> Vec<(u64, String)> {
        let lists = self.lists.blank();
        let swap_witnesses = |one: &mut Observed, other: &mut Observed| {
            std::mem::swap(&mut one.witnesses, &mut other.witnesses);
        };
        swap_witnesses(&mut lists.0.lock(), &mut self.lists.0.lock());
        *lists.0.lock().store(host) = self.lists.0.lock().store(host).clone();
        let (network, now) = (Network::new(self.random.fork()), Instant::now());
        let process = (self.builder(host, disk).log(log_options(disk, None)))
            .start_manual(
                lists.clone(),
                move || now,
                |own| network.transport(own.id, <_>::default()),
            )
            .expect("its log opens");
        process.tick(); // wakes the groups
        // Without writes, nothing new is committed.
        while process.pass() | process.apply(|_| true) | process.job() {}
        swap_witnesses(&mut lists.0.lock(), &mut self.lists.0.lock());
        let ended = |group| Some((group, failure(&process, group)?));
        process.host().groups().into_iter().filter_map(ended).collect()
    }
}

fn failure(process: &ManualHost<Lists>, group: u64) -> Option<String> {
    match process.host().group(group) {
        Ok(node) => node.end()?.error().map(|error| format!("{error:?}")),
        Err(Error::Removed { .. }) => None,
        Err(error) => Some(format!("{error:?}")),
    }
}

/// The groups whose entries fail to read because of the damage. Everything else must match the undamaged log.
fn unreadable(damaged: &GroupLog, whole: &GroupLog) -> BTreeSet<u64> {
    assert_eq!(damaged.groups(), whole.groups(), "damage has changed the groups (G4)");
    let is_unreadable = |group: &u64| {
        let [damaged, whole] = [damaged, whole].map(|log| {
            let store = log.open_group(*group).expect("it is listed");
            let state = store.state().expect("it is open");
            (store.reader().entries(state.first_index, state.last_index + 1, u64::MAX), state)
        });
        assert_eq!(damaged.1, whole.1, "damage has changed group {group} (G4)");
        let is_refused = matches!(damaged.0, Err(LogError::Corrupt { .. }));
        assert!(
            is_refused || damaged.0.ok() == whole.0.ok(),
            "damage has changed the entries of group {group} (G4)"
        );
        is_refused
    };
    whole.groups().into_iter().filter(is_unreadable).collect()
}
