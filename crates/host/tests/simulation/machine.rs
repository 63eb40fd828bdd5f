//! A state machine for a range of keys, which splits, and shows its state to the checks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::Arc;

use oarlock_host::raftnode::membership::Cluster;
use oarlock_host::raftnode::status::Observer;
use oarlock_host::raftnode::testing::witness::Witness;
use oarlock_host::raftnode::{
    ApplyError, Committed, NodeBuilder, RestoreError, SnapshotId, SnapshotView,
};
use oarlock_host::{Group, Machines, StateMachine, host_of};
use parking_lot::Mutex;

use crate::majorities::Voters;
use crate::network::MAX_FRAME;
use crate::splits::Splits;
use crate::state::{KEYS, State, family_of, group_at, key_of, overlap};
use crate::store::{Change, Store};

/// Padding that makes a snapshot too large to be sent inline.
static PADDING: [u8; MAX_FRAME / 2] = [0; _];

/// The error message of an injected state machine fault.
pub(crate) const MACHINE_FAULT: &str = "a fault of the state machine";

/// A host and a group.
pub(crate) type Place = (u32, u64);

/// How the state machines of a run differ, with a bit for each family.
#[derive(Clone, Copy, Default)]
pub(crate) struct Kinds {
    /// The families whose snapshots are padded.
    pub(crate) large: u64,
    pub(crate) own_data: u64,
    /// The families that are created by `create_everywhere` on their first founder.
    pub(crate) invites: u64,
}

impl Kinds {
    pub(crate) const fn invites(self, family: u64) -> bool {
        self.invites >> family & 1 == 1
    }

    pub(crate) const fn keeps_own_data(self, group: u64) -> bool {
        self.own_data >> family_of(group) & 1 == 1
    }
}

/// The observations that all state machines of a run share.
#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) kinds: Kinds,
    stores: BTreeMap<u32, Store>,
    /// The machines that are open.
    pub(crate) states: BTreeMap<Place, State>,
    /// The keys that were accepted for members without a state.
    pub(crate) reserved: Vec<(Place, Range<u64>)>,
    pub(crate) splits: Splits,
    /// The members that each node has published last.
    published: BTreeMap<Place, Vec<u64>>,
    /// The last applied configuration, by group and member. Member 0 stands for a child's configuration at its split.
    pub(crate) voters: BTreeMap<(u64, u64), Voters>,
    /// The highest commit index in any message, by group.
    pub(crate) commits: BTreeMap<u64, u64>,
    pub(crate) witnesses: BTreeMap<u64, Witness>,
    /// Machines that panic at their next command.
    pub(crate) doomed: BTreeSet<Place>,
    /// Machines that cannot be opened.
    pub(crate) broken: BTreeSet<Place>,
    /// Machines that cannot make a child.
    pub(crate) failing_forks: BTreeSet<Place>,
    /// Three sets of group and member ids: the members that have data, those that have started, and those that were
    /// destroyed after a start.
    pub(crate) with_data: BTreeSet<(u64, u64)>,
    pub(crate) started: BTreeSet<(u64, u64)>,
    pub(crate) destroyed: BTreeSet<(u64, u64)>,
    /// The members whose removal some member has applied, so that it is committed.
    pub(crate) removed: BTreeSet<(u64, u64)>,
    /// The newest state of each group among the machines that were closed.
    closed: BTreeMap<u64, State>,
    pub(crate) fails_to_destroy: bool,
    pub(crate) seen: BTreeMap<&'static str, u64>,
}

impl Observed {
    pub(crate) fn store(&mut self, host: u32) -> &mut Store {
        self.stores.entry(host).or_default()
    }

    pub(crate) fn witness(&mut self, group: u64) -> &mut Witness {
        self.witnesses.entry(group).or_default()
    }

    pub(crate) fn has_started(&self, group: u64) -> bool {
        self.started.range((group, 0)..(group + 1, 0)).next().is_some()
    }

    /// Whether the host's store has applied entries of the group.
    pub(crate) fn has_own_data(&self, (host, group): Place) -> bool {
        let state = self.stores.get(&host).and_then(|store| store.current.get(&group));
        state.is_some_and(|state| state.applied > 0)
    }

    fn note_voters(&mut self, member: (u64, u64), voters: Voters) {
        if !voters.ids.is_empty()
            && self.voters.get(&member).is_none_or(|last| last.version < voters.version)
        {
            self.voters.insert(member, voters);
        }
    }

    /// The newest state that any member of the group has had.
    pub(crate) fn newest_state(&self, group: u64) -> Option<&State> {
        let open = self.states.iter().filter(|(place, _)| place.1 == group).map(|(_, state)| state);
        open.chain(self.closed.get(&group)).max_by_key(|state| progress(state))
    }

    fn count(&mut self, what: &'static str) {
        *self.seen.entry(what).or_default() += 1;
    }

    /// Whether another group with own data on the host has applied entries for one of these keys.
    fn is_owned_by_another(&mut self, (host, group): Place, keys: &Range<u64>) -> bool {
        let mut others =
            self.store(host).current.iter().filter(|(id, _)| are_siblings(**id, group));
        others.any(|(_, state)| state.applied > 0 && overlap(&state.keys, keys))
    }
}

const fn are_siblings(one: u64, other: u64) -> bool {
    one != other && family_of(one) == family_of(other)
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

const fn place_of(group: &Group) -> Place {
    (host_of(group.member), group.id)
}

impl Machines for Lists {
    type Machine = List;

    fn open(&self, group: Group) -> Result<List, ApplyError> {
        let (observed, place) = (&mut *self.0.lock(), place_of(&group));
        if observed.broken.contains(&place) {
            return Err(MACHINE_FAULT.into());
        }

        let keeps_own_data = observed.kinds.keeps_own_data(group.id);
        let stored =
            observed.store(place.0).current.get(&group.id).filter(|it| it.applied > 0).cloned();
        if stored.as_ref().is_some_and(|state| state.applied == Group::FORK_INDEX) {
            observed.splits.applied.insert(place);
        }
        let state = stored
            .unwrap_or_else(|| if group.is_founder() { State::whole() } else { State::default() });
        if keeps_own_data && state.applied == 0 {
            observed.store(place.0).commit(vec![(group.id, Change::Replace(state.clone()))]);
        }

        observed.reserved.retain(|(of, _)| *of != place || state.applied == 0);
        describe(&group, &state.keys);
        observed.witness(group.id).state(group.member, state.applied, state.digest);
        if observed.states.insert(place, state).is_some() {
            observed.witness(group.id).violation("a host has two state machines for it (H4)");
        }
        if observed.destroyed.contains(&(group.id, group.member)) {
            observed.witness(group.id).violation("a member that was destroyed has returned (H4)");
        }
        observed.with_data.insert((group.id, group.member));

        let is_large = observed.kinds.large >> family_of(group.id) & 1 == 1;
        let padding = if is_large { &PADDING[..] } else { &[] };
        let (members, voters) = Default::default();
        Ok(List { lists: self.clone(), group, place, padding, keeps_own_data, members, voters })
    }

    fn customize(&self, group: Group, builder: NodeBuilder) -> NodeBuilder {
        let observed = &mut *self.0.lock();
        observed.started.insert((group.id, group.member));
        observed.published.remove(&place_of(&group));
        builder.observer(Arc::new(Publisher(self.clone(), place_of(&group), group.member)))
    }

    fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        let (observed, place) = (&mut *self.0.lock(), place_of(&group));
        if observed.states.contains_key(&place) {
            observed
                .witness(group.id)
                .violation("data is destroyed under an open state machine (H4)");
        }
        observed.reserved.retain(|(of, _)| *of != place);
        observed.destroyed.extend(observed.started.get(&(group.id, group.member)));
        if observed.fails_to_destroy {
            return Err(MACHINE_FAULT.into());
        }
        let store = observed.store(place.0);
        store.commit(vec![(group.id, Change::Replace(State::default()))]);
        store.flush();
        observed.with_data.remove(&(group.id, group.member));
        Ok(())
    }

    fn accept(&self, group: Group, descriptor: &[u8]) -> bool {
        let (observed, place @ (host, _)) = (&mut *self.0.lock(), place_of(&group));
        let keys = u64::from(descriptor[0])..u64::from(descriptor[1]);
        let stored = observed.stores.entry(host).or_default().current.iter();
        let stored = stored.map(|(id, state)| ((host, *id), &state.keys));
        let open = observed.states.iter().map(|(place, state)| (*place, &state.keys));
        let mut taken =
            stored.chain(open).chain(observed.reserved.iter().map(|(of, keys)| (*of, keys)));
        if taken.any(|(of, taken)| {
            of.0 == host && are_siblings(of.1, group.id) && overlap(taken, &keys)
        }) {
            observed.count("deferred invitations");
            return false;
        }
        observed.reserved.push((place, keys));
        true
    }
}

/// Observes the member with this place and id.
struct Publisher(Lists, Place, u64);

impl Observer for Publisher {
    fn members_changed(&self, cluster: &Cluster) {
        let (observed, place @ (_, group)) = (&mut *self.0.0.lock(), self.1);
        observed.published.insert(place, ids(cluster));
        observed.note_voters((group, self.2), Voters::of(cluster));
        observed.removed.extend(cluster.removed().iter().map(|member| (group, *member)));
    }
}

fn ids(cluster: &Cluster) -> Vec<u64> {
    cluster.voters().chain(cluster.learners()).map(|member| member.id).collect()
}

fn describe(group: &Group, keys: &Range<u64>) {
    group.describe(vec![keys.start as u8, keys.end as u8]).expect("it is short");
}

pub(crate) struct List {
    lists: Lists,
    group: Group,
    place: Place,
    padding: &'static [u8],
    keeps_own_data: bool,
    members: Vec<u64>,
    voters: Voters,
}

impl List {
    fn state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.lists.0.lock().states[&self.place])
    }

    /// Changes the state. A state machine with its own data commits the change atomically with that of a `child`.
    fn commit(&self, change: Change, child: Option<(u64, Change)>) {
        let observed = &mut *self.lists.0.lock();
        if self.keeps_own_data {
            let commit = [(self.group.id, change.clone())].into_iter().chain(child);
            observed.store(self.place.0).commit(commit.collect());
        }
        let state = observed.states.get_mut(&self.place).expect("it is open");
        change.apply_to(state);
        let (applied, digest, keys) = (state.applied, state.digest, state.keys.clone());
        observed.witness(self.group.id).state(self.group.member, applied, digest);
        if observed.is_owned_by_another(self.place, &keys) {
            observed.witness(self.group.id).violation("a key has two owners in a host's data (H9)");
        }
    }

    /// Flushes the store, so that a crash cannot restore the old bounds.
    fn sync_bounds(&self) {
        if self.keeps_own_data {
            self.lists.0.lock().store(self.place.0).flush();
        }
    }

    fn split(&self, entry: &Committed<'_>, key: u64) -> Result<(), ApplyError> {
        let (keys, child) =
            (self.state(|it| it.keys.clone()), group_at(family_of(self.group.id), key));
        if !(keys.start + 1..keys.end).contains(&key) {
            self.commit(Change::Index(entry.index), None);
            return Ok(());
        }

        self.lists.0.lock().splits.reach(self.group.id, child, entry, &self.members);
        self.lists
            .0
            .lock()
            .note_voters((child, 0), Voters { version: (0, 0), ..self.voters.clone() });

        let fails = self.lists.0.lock().failing_forks.contains(&self.place);
        let lower = Change::Replace(self.state(|it| it.part(entry.index, keys.start..key)));
        let upper = Change::Replace(self.state(|it| it.part(Group::FORK_INDEX, key..keys.end)));
        let mut is_made = false;
        let forked = self.group.fork(entry, child, |group| {
            is_made = true;
            if fails {
                return Err(MACHINE_FAULT.into());
            }
            if self.keeps_own_data {
                self.commit(lower.clone(), Some((child, upper)));
                return self.lists.open(group);
            }
            self.lists.open(group).inspect(|machine| machine.commit(upper, None))
        });

        self.lists.0.lock().count(match (&forked, is_made) {
            (Ok(_), true) => "forks",
            (Ok(_), false) => "forks that changed nothing",
            (Err(_), true) if fails => "forks that failed",
            (Err(error), _) if format!("{error:?}").contains("space") => {
                "forks that found no space"
            }
            (Err(_), true) => "forks that were cut short",
            (Err(_), false) => "forks that did not begin",
        });
        assert_eq!(forked?, is_made);

        self.lists.0.lock().splits.applied.insert((self.place.0, child));
        self.commit(lower, None);
        self.sync_bounds();
        describe(&self.group, &(keys.start..key));
        Ok(())
    }
}

pub(crate) fn word(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes[..8].try_into().expect("eight bytes"))
}

impl StateMachine for List {
    /// The length of the key's list; `None` if the key is another range's.
    type Output = Option<u64>;

    /// A command below [`KEYS`] splits the range at that key. Any other command is appended to its key's list.
    fn apply(&mut self, entry: &Committed<'_>) -> Result<Option<u64>, ApplyError> {
        if self.lists.0.lock().doomed.remove(&self.place) {
            std::panic::resume_unwind(Box::new(MACHINE_FAULT)); // without the hook's output
        }
        if self.lists.0.lock().published.get(&self.place).is_some_and(|it| *it != self.members) {
            return Err("a fork here would get other members than those at its entry (H9)".into());
        }
        let (index, command) = (entry.index, word(entry.data));
        if command < KEYS {
            return self.split(entry, command).map(|()| None);
        }
        let len = self.state(|it| it.read(key_of(command))).map(|len| len + 1);
        self.commit(
            if len.is_some() { Change::Push { index, command } } else { Change::Index(index) },
            None,
        );
        Ok(len)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        let bytes = self.state(|State { digest, keys, commands, .. }| {
            [digest, &keys.start, &keys.end]
                .into_iter()
                .chain(commands)
                .flat_map(|it| it.to_le_bytes())
                .collect()
        });
        Ok(Box::new(Content(bytes, self.padding)))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::with_capacity(self.padding.len() + (4 << 10));
        content.read_to_end(&mut bytes)?;
        let (words, _) = bytes.strip_suffix(self.padding).unwrap_or_default().as_chunks::<8>();
        let mut words = words.iter().map(|bytes| word(bytes));
        let [digest, start, end] = [(); 3].map(|()| words.next().unwrap_or(0));
        let state = State::new(at.index, start..end, words);

        {
            let observed = &mut *self.lists.0.lock();
            if digest != state.digest || state.keys.is_empty() {
                observed.witness(self.group.id).violation("a damaged snapshot is restored");
            }
            let before = &observed.states[&self.place];
            let (is_replaced, has_shrunk) = (before.applied > 0, before.keys.end > end);
            if is_replaced {
                observed.count(if self.padding.is_empty() {
                    "small snapshots"
                } else {
                    "large snapshots"
                });
            }
            if is_replaced && has_shrunk {
                observed.count("splits that a snapshot skipped");
            }
            observed.reserved.retain(|(of, _)| *of != self.place);
        }

        describe(&self.group, &state.keys);
        self.commit(Change::Replace(state), None);
        self.sync_bounds();
        Ok(())
    }

    fn members_changed(&mut self, cluster: &Cluster) {
        (self.members, self.voters) = (ids(cluster), Voters::of(cluster));
        self.lists.0.lock().note_voters((self.group.id, self.group.member), self.voters.clone());
        self.lists.0.lock().published.entry(self.place).or_insert_with(|| ids(cluster)); // at the start
    }

    fn keeps_own_data(&self) -> bool {
        self.keeps_own_data
    }

    fn applied_index(&self) -> u64 {
        if self.keeps_own_data { self.state(|it| it.applied) } else { 0 }
    }

    fn flush(&mut self, index: u64) -> Result<(), ApplyError> {
        self.commit(Change::Index(index), None);
        self.lists.0.lock().store(self.place.0).flush();
        Ok(())
    }
}

/// Orders the states of a group. Before the first command, a joiner differs from a founder only in having no keys.
fn progress(state: &State) -> (u64, bool) {
    (state.applied, !state.keys.is_empty())
}

impl Drop for List {
    fn drop(&mut self) {
        let observed = &mut *self.lists.0.lock();
        let newest = observed.closed.entry(self.group.id).or_default();
        if let Some(state) =
            observed.states.remove(&self.place).filter(|it| progress(it) >= progress(newest))
        {
            *newest = state;
        }
    }
}

struct Content(Vec<u8>, &'static [u8]);

impl SnapshotView for Content {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.0)?;
        to.write_all(self.1)
    }
}
