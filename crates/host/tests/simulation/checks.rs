//! The invariants that are checked after each step, and on each disk after a crash.

use oarlock_host::Error;
use oarlock_host::grouplog::LogStore;
use oarlock_host::raftnode::error::{NodeError, StartError};
use oarlock_host::raftnode::status::Role;
use oarlock_host::raftnode::wal::testing::SimDisk;

use crate::machine::MACHINE_FAULT;
use crate::world::{World, open_log};

impl World {
    pub(crate) fn check_step(&mut self) {
        self.check_splits();

        let (host, group) = self.any_place();
        let status = self.host(host).map(|it| it.group_status(group));
        if let Some(Err(Error::Down { source, .. })) = &status
            && let Error::Start { source, .. } = &**source
            && let StartError::StateMachineBehind { .. } | StartError::StateMachineAhead { .. } =
                **source
        {
            panic!("the data of group {group} does not fit its log on host {host}: {source:?}");
        }

        if let Some(Ok(status)) = status {
            if status.vitals.role == Role::Leader {
                let leader =
                    self.leaders.entry((group, status.vitals.term)).or_insert(status.group.member);
                assert_eq!(*leader, status.group.member, "group {group} has two leaders in a term");
            }

            match status.end.as_ref().and_then(|end| end.error()) {
                None => {}
                Some(NodeError::Log(_) | NodeError::Snapshot(_) | NodeError::Restore { .. })
                    if self.sites[&host].had_disk_fault => {}
                Some(NodeError::Panicked { message, .. }) if message.starts_with(MACHINE_FAULT) => {
                }
                // A fork may fail on a disk fault, or because the host or the parent stops.
                Some(NodeError::Apply { source, .. })
                    if source
                        .downcast_ref()
                        .is_some_and(|it| !matches!(it, Error::ChildExists { .. })) => {}
                Some(error) => panic!("group {group} has ended on host {host}: {error:?}"),
            }
        }

        let observed = &mut *self.lists.0.lock();
        for (group, member) in observed.destroyed.difference(&observed.removed) {
            assert!(
                self.deleted == Some(*group) || self.dropped.contains_key(group),
                "member {member:x} of group {group} was destroyed without a removal (H4)"
            );
        }
        for (group, witness) in &mut observed.witnesses {
            assert_eq!(witness.take_violations(), [""; 0], "group {group}");
        }
    }

    /// Checks that a crashed host's log matches all others, and has all applied entries. Call it before the process is
    /// dropped.
    pub(crate) fn check_disk(&self, host: u32, copy: &SimDisk) {
        let log = open_log(copy).expect("the log opens after a crash");
        self.sites[&host].promises.lock().load(&log);
        let observed = &mut *self.lists.0.lock();
        for group in log.groups().into_iter().filter(|group| *group != 0) {
            let store = log.open_group(group).expect("it is listed");
            let reader = store.reader();
            let (first, last) = (reader.first_index(), reader.last_index());
            let entries = reader.entries(first, last + 1, u64::MAX).expect("the entries read back");
            observed.witness(group).entries(store.member(), None, &entries);
            let applied = observed.states.get(&(host, group)).map_or(0, |state| state.applied);
            assert!(
                applied <= last,
                "host {host} has applied {applied} of group {group}, its log ends at {last} (H3)"
            );
        }
    }
}
