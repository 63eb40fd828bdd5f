//! What must hold after each step, on each disk after a crash, and in the end.

use std::collections::BTreeSet;
use std::time::Duration;

use oarlock_host::grouplog::LogStore;
use oarlock_host::raftnode::wal::testing::SimDisk;
use oarlock_host::raftnode::{NodeError, Role, StartError};
use oarlock_host::{Error, host_of};

use crate::history::check_history;
use crate::world::{HOSTS, World, open_log};

/// How long the hosts may take after the last fault. Snapshots that failed often are repeated only after a pause.
const RECOVERY: Duration = Duration::from_secs(180);

impl World {
    pub(crate) fn check_step(&mut self) {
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
                None
                | Some(NodeError::Log(_) | NodeError::Snapshot(_) | NodeError::Restore { .. }) => {}
                Some(NodeError::Panicked { message, .. }) if message == "doomed" => {}
                Some(error) => panic!("group {group} has ended on host {host}: {error:?}"),
            }
        }
        for (group, witness) in &mut self.lists.0.lock().witnesses {
            assert_eq!(witness.take_violations(), [""; 0], "group {group}");
        }
    }

    /// After a crash, and before the process is dropped: its log matches all others, and has what it has applied.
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

    /// Runs until `is_unmet` finds nothing.
    fn settle(&mut self, mut is_unmet: impl FnMut(&mut Self) -> Option<String>) {
        let deadline = self.now + RECOVERY;
        while let Some(unmet) = is_unmet(self) {
            assert!(self.now < deadline, "long after the last fault, {unmet}");
            for (host, group) in self.places() {
                self.ensure(host, group);
            }
            (0..4).for_each(|_| self.step());
        }
    }

    fn places(&self) -> Vec<(u32, u64)> {
        self.groups.keys().flat_map(|group| (1..=HOSTS).map(|host| (host, *group))).collect()
    }

    /// The members of a group, if it has a leader.
    fn members(&self, group: u64) -> Option<BTreeSet<u64>> {
        let leaders = (1..=HOSTS)
            .filter_map(|host| self.node(host, group))
            .filter(|it| it.vitals().role == Role::Leader);
        Some(
            leaders
                .max_by_key(|it| it.vitals().term)?
                .cluster()
                .members()
                .map(|member| member.id)
                .collect(),
        )
    }

    /// Why a group is not at rest, with the same state on all members, and no data of others.
    fn unrest(&self, group: u64) -> Option<String> {
        let members =
            if self.deleted == Some(group) { Some(BTreeSet::new()) } else { self.members(group) };
        let Some(members) = members else {
            return Some(format!("group {group} has no leader: {}", self.describe(group)));
        };
        let observed = self.lists.0.lock();
        // A removed member learns of it only from a member that it knows.
        let is_orphan = |member: u64| {
            let node = self.node(host_of(member), group).filter(|_| !members.is_empty());
            node.is_some_and(|node| {
                node.cluster().members().all(|known| !members.contains(&known.id))
            })
        };
        let with_data =
            observed.with_data.range((group, 0)..(group + 1, 0)).map(|(_, member)| *member);
        let with_data: BTreeSet<_> =
            with_data.filter(|it| members.contains(it) || !is_orphan(*it)).collect();
        let state = |member: &u64| Some(&observed.states.get(&(host_of(*member), group))?.commands);
        let states: BTreeSet<_> = members.iter().map(state).collect();
        (with_data != members || states.len() > 1 || states.contains(&None)).then(|| {
            format!(
                "group {group} has the members {members:x?}, and data of {with_data:x?}: {}",
                self.describe(group)
            )
        })
    }

    fn describe(&self, group: u64) -> String {
        let describe =
            |host| match self.host(host).map_or(Err(Error::Stopped), |it| it.group_status(group)) {
                Ok(it) => format!("\n{:x}: {:x?}, {:?}", it.group.member, it.vitals, it.end),
                Err(error) => format!("\n{host}: {error:?}"),
            };
        (1..=HOSTS).map(describe).collect()
    }

    pub(crate) fn check_end(&mut self) {
        let live: Vec<u64> =
            self.groups.keys().copied().filter(|it| Some(*it) != self.deleted).collect();
        let healed = self.now;
        self.settle(|world| {
            let has_written = |group: &u64| {
                let mut calls = world.clients.histories.get(group).into_iter().flatten();
                calls
                    .any(|it| it.called > healed && it.operation.is_some() && it.answered.is_some())
            };
            let waiting: Vec<u64> = live.iter().copied().filter(|it| !has_written(it)).collect();
            for place in world.places().into_iter().filter(|(_, group)| waiting.contains(group)) {
                world.call_at(place, true);
            }
            waiting
                .first()
                .map(|group| format!("group {group} takes no write: {}", world.describe(*group)))
        });
        self.settle(|world| {
            let is_busy = |host| {
                world
                    .host(host)
                    .is_none_or(|it| it.status().removals > 0 || it.status().memory.backlog > 0)
            };
            let busy =
                (1..=HOSTS).find(|host| is_busy(*host)).map(|host| format!("host {host} is busy"));
            let unanswered =
                (!world.clients.is_idle()).then(|| "a caller has no answer".to_owned());
            unanswered
                .or_else(|| world.groups.keys().find_map(|group| world.unrest(*group)))
                .or(busy)
        });
        for group in live {
            let members = self.members(group).expect("it has settled");
            let member = host_of(*members.first().expect("it has a member"));
            let commands = self.lists.0.lock().states[&(member, group)].commands.clone();
            let history = self.clients.histories.remove(&group).unwrap_or_default();
            check_history(history, &commands, self.now)
                .unwrap_or_else(|error| panic!("group {group}: {error}"));
            self.count(
                "members added",
                members.iter().filter(|it| **it > u32::MAX.into()).count() as u64,
            );
        }
        let (destroyed, [small, large]) = {
            let it = self.lists.0.lock();
            (it.destroyed.len() as u64, it.restored)
        };
        self.count("members destroyed", destroyed);
        self.count("small snapshots", small);
        self.count("large snapshots", large);
    }
}
