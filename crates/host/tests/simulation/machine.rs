//! A state machine that keeps the list of its commands, and shows it to the checks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::sync::Arc;

use oarlock_host::raftnode::testing::witness::Witness;
use oarlock_host::raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView};
use oarlock_host::{Group, Machines, StateMachine, host_of};
use parking_lot::Mutex;

use crate::network::MAX_FRAME;
use crate::store::{Commit, Store};

/// With this, a snapshot does not fit into a row.
static PADDING: [u8; MAX_FRAME / 2] = [0; _];

/// A host and a group.
pub(crate) type Place = (u32, u64);

#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) commands: Vec<u64>,
    /// The index of the last command, flush or restored snapshot.
    pub(crate) applied: u64,
    digest: u64,
}

impl State {
    pub(crate) fn push(&mut self, index: u64, command: u64) {
        self.commands.push(command);
        self.applied = index;
        self.digest = (self.digest ^ command).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }
}

/// How the state machines of a run differ, with a bit for each group.
#[derive(Clone, Copy, Default)]
pub(crate) struct Kinds {
    /// Its snapshots are padded.
    pub(crate) large: u64,
    pub(crate) own_data: u64,
}

/// What all state machines of a run share.
#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) kinds: Kinds,
    stores: BTreeMap<u32, Store>,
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
    pub(crate) fn store(&mut self, host: u32) -> &mut Store {
        self.stores.entry(host).or_default()
    }

    pub(crate) fn witness(&mut self, group: u64) -> &mut Witness {
        self.witnesses.entry(group).or_default()
    }
}

#[derive(Clone)]
pub(crate) struct Lists(pub(crate) Arc<Mutex<Observed>>);

impl Lists {
    pub(crate) fn new(kinds: Kinds) -> Self {
        Self(Arc::new(Mutex::new(Observed { kinds, ..Observed::default() })))
    }

    /// Machines of the same kinds, without data, which the checks do not see.
    pub(crate) fn blank(&self) -> Self {
        Self::new(self.0.lock().kinds)
    }
}

impl Machines for Lists {
    type Machine = List;

    fn open(&self, group: Group) -> Result<List, ApplyError> {
        let (observed, place) = (&mut *self.0.lock(), (host_of(group.member), group.id));
        let state = observed.store(place.0).read(group.id);
        observed.witness(group.id).state(group.member, state.applied, state.digest);
        if observed.states.insert(place, state).is_some() {
            observed.witness(group.id).violation("a host has two state machines for it (H4)");
        }
        if observed.destroyed.contains(&(group.id, group.member)) {
            observed.witness(group.id).violation("a member that was destroyed has returned (H4)");
        }
        observed.with_data.insert((group.id, group.member));
        let Kinds { large, own_data } = observed.kinds;
        let [is_large, keeps_own_data] = [large, own_data].map(|it| it >> (group.id % 64) & 1 == 1);
        let padding = if is_large { &PADDING[..] } else { &[] };
        Ok(List { lists: self.clone(), group, place, padding, keeps_own_data })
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
        let store = observed.store(host_of(group.member));
        store.unflushed.push((group.id, Commit::Replace(State::default())));
        store.flush();
        observed.with_data.remove(&(group.id, group.member));
        Ok(())
    }
}

pub(crate) struct List {
    lists: Lists,
    group: Group,
    place: Place,
    padding: &'static [u8],
    keeps_own_data: bool,
}

impl List {
    /// Returns the list's length.
    fn commit(&self, commit: Commit) -> u64 {
        let observed = &mut *self.lists.0.lock();
        if self.keeps_own_data {
            observed.store(self.place.0).unflushed.push((self.group.id, commit.clone()));
        }
        let state = observed.states.get_mut(&self.place).expect("it is open");
        commit.apply_to(state);
        let (applied, digest, len) = (state.applied, state.digest, state.commands.len() as u64);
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
        Ok(self.commit(Commit::Push { index: entry.index, command: command(entry.data) }))
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        let state = &self.lists.0.lock().states[&self.place];
        let words = std::iter::once(&state.digest).chain(&state.commands);
        Ok(Box::new(Content(words.flat_map(|it| it.to_le_bytes()).collect(), self.padding)))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::with_capacity(self.padding.len() + (4 << 10));
        content.read_to_end(&mut bytes)?;
        let mut words = bytes.strip_suffix(self.padding).unwrap_or_default().chunks_exact(8);
        let (digest, mut state) = (words.next(), State { applied: at.index, ..State::default() });
        words.for_each(|word| state.push(at.index, command(word)));
        {
            let observed = &mut *self.lists.0.lock();
            if digest.map(command) != Some(state.digest) {
                observed.witness(self.group.id).violation("a damaged snapshot is restored");
            }
            let is_replaced = observed.states[&self.place].applied > 0;
            observed.restored[usize::from(!self.padding.is_empty())] += u64::from(is_replaced);
        }
        self.commit(Commit::Replace(state));
        Ok(())
    }

    fn keeps_own_data(&self) -> bool {
        self.keeps_own_data
    }

    fn applied_index(&self) -> u64 {
        if self.keeps_own_data { self.lists.0.lock().states[&self.place].applied } else { 0 }
    }

    fn flush(&mut self, index: u64) -> Result<(), ApplyError> {
        self.commit(Commit::Index(index));
        self.lists.0.lock().store(self.place.0).flush();
        Ok(())
    }
}

impl Drop for List {
    fn drop(&mut self) {
        self.lists.0.lock().states.remove(&self.place);
    }
}

struct Content(Vec<u8>, &'static [u8]);

impl SnapshotView for Content {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.0)?;
        to.write_all(self.1)
    }
}
