//! A state machine that keeps the list of its commands, and shows it to the checks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::sync::Arc;

use oarlock_host::raftnode::testing::witness::Witness;
use oarlock_host::raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView};
use oarlock_host::{Group, Machines, StateMachine, host_of};
use parking_lot::Mutex;

/// The snapshots of this group do not fit into a row.
const LARGE_GROUP: u64 = 2;
const PADDING: usize = 70 << 10;

/// A host and a group.
pub(crate) type Place = (u32, u64);

#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) commands: Vec<u64>,
    /// The index of the last command, or of the restored snapshot.
    pub(crate) applied: u64,
}

/// What all state machines of a run share.
#[derive(Default)]
pub(crate) struct Observed {
    /// The machines that are open.
    pub(crate) states: BTreeMap<Place, State>,
    pub(crate) witnesses: BTreeMap<u64, Witness>,
    /// Machines that panic at their next command.
    pub(crate) doomed: BTreeSet<Place>,
    /// The members that were opened and not destroyed, and those that were destroyed, by group and member.
    pub(crate) with_data: BTreeSet<(u64, u64)>,
    pub(crate) destroyed: BTreeSet<(u64, u64)>,
    pub(crate) fails_to_destroy: bool,
    pub(crate) restored: [u64; 2],
}

impl Observed {
    pub(crate) fn witness(&mut self, group: u64) -> &mut Witness {
        self.witnesses.entry(group).or_default()
    }
}

#[derive(Clone, Default)]
pub(crate) struct Lists(pub(crate) Arc<Mutex<Observed>>);

impl Machines for Lists {
    type Machine = List;

    fn open(&self, group: Group) -> Result<List, ApplyError> {
        let (observed, place) = (&mut *self.0.lock(), (host_of(group.member), group.id));
        if observed.states.insert(place, State::default()).is_some() {
            observed.witness(group.id).violation("a host has two state machines for it (H4)");
        }
        if observed.destroyed.contains(&(group.id, group.member)) {
            observed.witness(group.id).violation("a member that was destroyed has returned (H4)");
        }
        observed.with_data.insert((group.id, group.member));
        Ok(List { lists: self.clone(), group, place })
    }

    fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        let observed = &mut *self.0.lock();
        if observed.states.contains_key(&(host_of(group.member), group.id)) {
            observed
                .witness(group.id)
                .violation("data is destroyed under an open state machine (H4)");
        }
        observed.destroyed.insert((group.id, group.member));
        if observed.fails_to_destroy {
            return Err("not now".into());
        }
        observed.with_data.remove(&(group.id, group.member));
        Ok(())
    }
}

pub(crate) struct List {
    lists: Lists,
    group: Group,
    place: Place,
}

impl List {
    fn change(&self, change: impl FnOnce(&mut State)) -> u64 {
        let observed = &mut *self.lists.0.lock();
        let state = observed.states.get_mut(&self.place).expect("it is open");
        change(state);
        let (applied, len) = (state.applied, state.commands.len() as u64);
        let digest = state.commands.iter().fold(len, |digest, id| digest.rotate_left(7) ^ id);
        observed.witness(self.group.id).state(self.group.member, applied, digest);
        len
    }
}

fn command(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes[..8].try_into().expect("eight bytes"))
}

impl StateMachine for List {
    type Output = u64;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<u64, ApplyError> {
        if self.lists.0.lock().doomed.remove(&self.place) {
            std::panic::resume_unwind(Box::new("doomed")); // without the hook's output
        }
        Ok(self.change(|state| {
            state.commands.push(command(entry.data));
            state.applied = entry.index;
        }))
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        let commands = self.lists.0.lock().states[&self.place].commands.clone();
        let mut content: Vec<u8> = commands.into_iter().flat_map(u64::to_le_bytes).collect();
        content.resize(content.len() + usize::from(self.group.id == LARGE_GROUP) * PADDING, 0);
        Ok(Box::new(Content(content)))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let (mut bytes, is_large) = (Vec::new(), self.group.id == LARGE_GROUP);
        content.read_to_end(&mut bytes)?;
        let commands =
            bytes[..bytes.len() - usize::from(is_large) * PADDING].chunks(8).map(command).collect();
        let mut is_replaced = false;
        self.change(|state| {
            is_replaced =
                std::mem::replace(state, State { commands, applied: at.index }).applied > 0;
        });
        self.lists.0.lock().restored[usize::from(is_large)] += u64::from(is_replaced);
        Ok(())
    }
}

impl Drop for List {
    fn drop(&mut self) {
        self.lists.0.lock().states.remove(&self.place);
    }
}

struct Content(Vec<u8>);

impl SnapshotView for Content {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.0)
    }
}
