//! A state machine that tells the histories of a group apart without the library's ids.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::sync::Arc;

use oarlock_host::raftnode::membership::Cluster;
use oarlock_host::raftnode::requests::Reply;
use oarlock_host::raftnode::{
    ApplyError, Committed, NodeBuilder, RestoreError, SnapshotId, SnapshotView,
};
use oarlock_host::{Group, Machines, StateMachine};
use parking_lot::Mutex;

/// The label of the first history of each group.
pub(crate) const ORIGINAL: u64 = 0;

/// A command with one of these two numbers forks the group with that id.
pub(crate) const CHILD: u64 = u64::MAX;
pub(crate) const SECOND_CHILD: u64 = u64::MAX - 1;

/// A group, and the label of one of its histories.
pub(crate) type Labelled = (u64, u64);

/// The commands and removals that the members of a run have applied.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The replies to the question `slow`, which is left to the test.
    pub(crate) slow_replies: Vec<Reply>,
    pub(crate) commands: BTreeMap<Labelled, Vec<u64>>,
    removed: BTreeSet<(Labelled, u64)>,
    /// The groups of which any member may be destroyed.
    pub(crate) deleted: BTreeSet<u64>,
    /// The number of zeros at the end of each snapshot.
    pub(crate) snapshot_padding: usize,
    pub(crate) violations: Vec<String>,
}

/// The state of a member.
#[derive(Clone, Copy)]
pub(crate) struct Tally {
    pub(crate) label: u64,
    /// The number of commands that it has applied.
    pub(crate) len: u64,
}

/// The state machines of one directory.
#[derive(Clone)]
pub(crate) struct Tallies {
    /// The history label of the directory's founders. Other members take the label of their first snapshot.
    label: u64,
    /// The states, by group. Their labels survive restarts.
    states: Arc<Mutex<BTreeMap<u64, Tally>>>,
    /// The groups that have applied a split in this directory.
    parents: Arc<Mutex<BTreeSet<u64>>>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Tallies {
    pub(crate) fn new(label: u64, ledger: &Arc<Mutex<Ledger>>) -> Self {
        Self { label, states: Arc::default(), parents: Arc::default(), ledger: Arc::clone(ledger) }
    }

    pub(crate) fn state(&self, group: u64) -> Option<Tally> {
        self.states.lock().get(&group).copied()
    }

    fn set(&self, group: &Group, state: Tally) {
        let before = self.states.lock().insert(group.id, state);
        self.demand(
            before.is_none_or(|it| it.label == state.label),
            group,
            "mixes two histories (H12)",
        );
    }

    fn demand(&self, holds: bool, Group { id, member, .. }: &Group, otherwise: &str) {
        self.ledger
            .lock()
            .violations
            .extend((!holds).then(|| format!("member {member:x} of group {id} {otherwise}")));
    }
}

impl Machines for Tallies {
    type Machine = Machine;

    fn open(&self, group: Group) -> Result<Machine, ApplyError> {
        if group.is_founder() {
            self.set(&group, Tally { label: self.label, len: 0 });
        }
        Ok(Machine(self.clone(), group))
    }

    fn customize(&self, _: Group, builder: NodeBuilder) -> NodeBuilder {
        let ledger = Arc::clone(&self.ledger);
        builder.answer_questions(move |question| {
            if question.data == "slow" {
                ledger.lock().slow_replies.push(question.reply);
            } else {
                question.reply.answer(question.data);
            }
        })
    }

    /// The second child overlaps every other group that has yet to split.
    fn accept(&self, group: Group, _: &[u8]) -> bool {
        let overlaps = |id: &u64| *id != SECOND_CHILD && !self.parents.lock().contains(id);
        group.id != SECOND_CHILD || !self.states.lock().keys().any(overlaps)
    }

    fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        // A group bootstrapped after a wipe may be below level 5. It then has no history id, and obeys any removal.
        let is_original =
            self.states.lock().remove(&group.id).is_some_and(|it| it.label == ORIGINAL);
        let is_removed = self.ledger.lock().removed.contains(&((group.id, ORIGINAL), group.member));
        let is_removed = is_removed || self.ledger.lock().deleted.contains(&group.id);
        self.demand(!is_original || is_removed, &group, "is destroyed by another history (H12)");
        Ok(())
    }
}

/// A command or a snapshot.
pub(crate) fn encode(label: u64, number: u64) -> Vec<u8> {
    [label.to_le_bytes(), number.to_le_bytes()].concat()
}

fn decode(from: &mut dyn Read) -> io::Result<[u64; 2]> {
    let mut words = [[0; 8]; 2];
    from.read_exact(words.as_flattened_mut())?;
    Ok(words.map(u64::from_le_bytes))
}

pub(crate) struct Machine(Tallies, Group);

impl StateMachine for Machine {
    type Output = u64;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<u64, ApplyError> {
        let (Self(tallies, group), [label, command]) = (self, decode(&mut &entry.data[..])?);
        if matches!(command, CHILD | SECOND_CHILD) {
            let make = |child| {
                tallies.set(&child, Tally { label, len: 0 });
                tallies.open(child)
            };
            tallies.parents.lock().insert(group.id);
            return Ok(group.fork(entry, command, make)?.into());
        }
        let len = tallies.state(group.id).ok_or("it has no state")?.len;
        tallies.set(group, Tally { label, len: len + 1 });
        let mut ledger = tallies.ledger.lock();
        let commands = ledger.commands.entry((group.id, label)).or_default();
        commands.extend((commands.len() as u64 == len).then_some(command));
        let agrees = commands.get(len as usize) == Some(&command);
        drop(ledger);
        tallies.demand(agrees, group, "applies another command than its peers");
        Ok(len + 1)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        let tally = self.0.state(self.1.id).ok_or("it has no state")?;
        Ok(Box::new(View { tally, padding: self.0.ledger.lock().snapshot_padding }))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let [label, len] = decode(content)?;
        io::copy(content, &mut io::sink())?;
        self.0.set(&self.1, Tally { label, len });
        Ok(())
    }

    fn members_changed(&mut self, cluster: &Cluster) {
        let Some(Tally { label, .. }) = self.0.state(self.1.id) else { return };
        self.0
            .ledger
            .lock()
            .removed
            .extend(cluster.removed().iter().map(|id| ((self.1.id, label), *id)));
    }

    fn max_level(&self) -> u32 {
        1
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

struct View {
    tally: Tally,
    padding: usize,
}

impl SnapshotView for View {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&[encode(self.tally.label, self.tally.len), vec![0; self.padding]].concat())
    }
}
