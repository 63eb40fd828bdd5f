//! The state of a stopped member is the one that a start would reach.

use std::assert_matches;
use std::io::{self, Read, Write};

use oarlock_admission::{ReplayError, replay};
use oarlock_core::bootstrap::{BootError, bootstrap_from_backup};
use oarlock_core::{ApplyError, Committed, NodeError, RestoreError, SnapshotView, StateMachine};
use oarlock_logstore::{LogBatch, LogStore, MemSnapshots, MemStore, SnapshotId, convert};
use oarlock_membership::{Change, ChangeEntry, Cluster, Levels, ProposalId, UncommittedTail};
use oarlock_wire::Payload;
use raft::eraftpb::EntryType;

use crate::bootstrap::place::founders;

/// Notes the calls that it gets, in order.
#[derive(Debug, Default)]
struct Calls {
    text: String,
    max_level: u32,
}

impl StateMachine for Calls {
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.text += &format!("{}; ", str::from_utf8(entry.data)?);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        unreachable!("a replay takes no snapshot")
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(content.read_to_string(&mut self.text).map(drop)?)
    }

    fn max_level(&self) -> u32 {
        self.max_level
    }

    fn level_changed(&mut self, level: u32) {
        self.text += &format!("level {level}; ");
    }

    fn members_changed(&mut self, cluster: &Cluster) {
        self.text += &format!("{} members; ", cluster.members().len());
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

struct Content;

impl SnapshotView for Content {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(b"snapshot; ")
    }
}

/// A snapshot at index 1, and entries up to 8, of which those up to 4 are known to be committed.
fn stopped_member() -> (MemStore, MemSnapshots) {
    let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
    let cluster = founders(3).bootstrapped_at(Levels::new(1, 1));
    let ids: Vec<_> = cluster.members().map(|member| member.id).collect();
    bootstrap_from_backup(&mut log, &snapshots, ids[0], &cluster, &mut Content).expect("empty");
    let normal = |payload: Payload| (EntryType::EntryNormal, payload.encode());
    let command = |origin, sequence, text: &'static str| {
        normal(Payload::Application { id: ProposalId::new(origin, 1, sequence), data: text.into() })
    };
    let entries = [
        command(ids[1], 1, "first"),
        command(ids[1], 1, "first again"),
        normal(Payload::Levels(Levels::new(1, 2))),
        command(ids[2], 1, "second"),
        (EntryType::EntryConfChange, ChangeEntry::new(Change::Remove(ids[2])).encode().1),
        command(ids[2], 2, "of a removed member"),
        command(ids[0], 1, "last"),
    ];
    let entry = |(index, (kind, data))| convert::entry(index, 1 + index / 8, kind, data);
    let entries: Vec<_> = (2..).zip(entries).map(entry).collect();
    let hard_state = Some(convert::hard_state(2, 0, 4));
    log.append(&LogBatch { entries: &entries, hard_state, ..LogBatch::default() }).expect("room");
    (log, snapshots)
}

#[test]
fn a_replay_applies_what_a_node_would_and_writes_nothing() {
    let (log, snapshots) = stopped_member();
    let before = log.state().expect("readable");
    let committed = "level 1; snapshot; 3 members; first; level 2; ";
    for (tail, applied, rest) in [
        (UncommittedTail::Discard, (4, 1), ""),
        (UncommittedTail::Keep, (8, 2), "second; 2 members; last; "),
    ] {
        let state = Calls { max_level: 2, ..Calls::default() };
        let found = replay(&log, &snapshots, state, tail).expect("a healthy log");
        assert_eq!(found.state.text, format!("{committed}{rest}"), "D7");
        assert_eq!((found.applied_index, found.applied_term), applied);
        assert_eq!((found.commit_index, found.last_index, found.last_term), (4, 8, 2));
    }
    assert_eq!(log.state().expect("readable"), before);
}

#[test]
fn a_replay_refuses_levels_that_it_does_not_read_and_a_log_without_an_owner() {
    let (log, snapshots) = stopped_member();
    for (max_level, at) in [(0, 1), (1, 4)] {
        let state = Calls { max_level, ..Calls::default() };
        let error = replay(&log, &snapshots, state, UncommittedTail::Keep).expect_err("too new");
        let is_level =
            matches!(error, ReplayError::Apply(NodeError::Level { index, .. }) if index == at);
        assert!(is_level, "{error}");
    }
    let empty = replay(&MemStore::new(), &snapshots, Calls::default(), UncommittedTail::Keep);
    assert_matches!(empty, Err(ReplayError::Boot(BootError::NotInitialised)));
}
