//! Situations in which a loop around raft-rs needs more from its storage than entries and a hard state.
#![cfg(feature = "protobuf-codec")]

use std::assert_matches;
use std::sync::Mutex;

use oarlock_wal::testing::Unsynced;
use raft::eraftpb::EntryType;
use raft::{Config, StateRole, Storage};

use crate::member::{Member, talk};
use crate::{all_entries, entry, hard_state, snapshot, voters};

/// Three members, of which the first `founders` are initialized and the first leads.
fn three(founders: &[u64]) -> [Member; 3] {
    let mut all =
        [1, 2, 3].map(|id| Member::new(id, if founders.contains(&id) { founders } else { &[] }));
    all[0].raw.campaign().expect("a voter");
    talk(&mut all, 10);
    all
}

#[test]
fn a_restarted_founder_of_a_grown_cluster_needs_a_majority() {
    let mut all = three(&[1]);
    for id in [2, 3] {
        all[0].add_voter(id);
        talk(&mut all, 20);
    }

    // A state machine with a database, and one in memory.
    for applied in [all[0].raw.raft.raft_log.applied, 0] {
        let config = Config { applied, ..Config::new(1) };
        let mut alone =
            [Member::open(all[0].disk.after(Unsynced::Lost), &[1], config).expect("opens")];

        for _ in 0..3 {
            alone[0].raw.campaign().expect("a voter");
            assert_ne!(
                alone[0].raw.raft.state,
                StateRole::Leader,
                "R2: two leaders, applied {applied}"
            );
            talk(&mut alone, 2);
        }
        assert_eq!(alone[0].raw.raft.prs().conf().to_conf_state().voters.len(), 3);
    }
}

#[test]
fn the_context_of_a_proposal_reaches_every_member_and_survives_a_restart() {
    let mut all = three(&[1, 2, 3]);
    all[0].raw.propose(b"request 7".to_vec(), "x".into()).expect("a leader");
    talk(&mut all, 10);
    let restarted = Member::open(all[1].disk.kill(), &[1, 2, 3], Config::new(2)).expect("opens");
    all[1] = restarted;
    talk(&mut all, 10);
    for member in &all {
        assert_matches!(&member.commands[..], [one] if one.context == "request 7" && one.data == "x");
    }
}

struct Warnings(Mutex<Vec<String>>);

impl log::Log for Warnings {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        self.0.lock().expect("no panic").push(record.args().to_string());
    }

    fn flush(&self) {}
}

static WARNINGS: Warnings = Warnings(Mutex::new(Vec::new()));

fn record_warnings() {
    log::set_logger(&WARNINGS).expect("no other test sets a logger");
    log::set_max_level(log::LevelFilter::Warn);
}

#[test]
fn a_rewritten_entry_and_a_requested_snapshot_remove_the_later_entries() {
    const TERM: u64 = 7;
    let mut follower = Member::new(2, &[1, 2]);
    let storage = follower.raw.store().clone();
    let entries = [2, 3, 4].map(|index| entry(index, TERM, EntryType::EntryNormal, 10));
    storage.save(&entries, Some(&hard_state(TERM, 0, 1))).expect("fits");
    storage.save(&entries[..2], Some(&hard_state(TERM + 1, 0, 1))).expect("rewrites entry 3");
    assert_eq!(all_entries(&storage), entries[..2]);
    follower = Member::open(follower.disk.kill(), &[], Config::new(2)).expect("opens");

    follower.raw.raft.pending_request_snapshot = 2;
    assert!(follower.raw.raft.restore(snapshot(2, TERM, voters(&[1, 2]))));
    let ready = follower.raw.ready();
    follower.raw.store().persist(&ready).expect("installs");
    let storage = follower.raw.store();
    assert_eq!((storage.first_index(), storage.last_index()), (Ok(3), Ok(2)));
}

#[test]
fn a_joiner_gets_the_users_snapshot_and_until_then_the_log_says_what_to_call() {
    record_warnings();
    let mut two = [Member::new(1, &[1]), Member::new(77, &[])];
    two[0].raw.campaign().expect("a voter");
    two[0].raw.propose(Vec::new(), "before".into()).expect("a leader");
    talk(&mut two, 3);
    // This snapshot does not name the joiner, which would ignore it.
    two[0].raw.store().create_snapshot(3, b"too early").expect("writes");
    two[0].makes_snapshots = false;
    two[0].add_voter(77);
    talk(&mut two, 3);
    two[0].raw.propose(Vec::new(), "after".into()).expect("a leader");
    talk(&mut two, 50);
    let warnings = WARNINGS.0.lock().expect("no panic").clone();
    let about_it = warnings
        .iter()
        .filter(|line| line.contains("member 77") && line.contains("create_snapshot"));
    assert_eq!((about_it.count(), &two[1].received), (1, &None), "R4");

    two[0].makes_snapshots = true;
    talk(&mut two, 20);
    assert_eq!(two[1].received.as_deref(), Some(&b"1 commands"[..]));
    assert_matches!(&two[1].commands[..], [one] if one.data == "after");
}

#[test]
fn a_follower_stores_several_segments_of_entries_from_one_ready() {
    let mut all = three(&[1, 2, 3]);
    for _ in 0..40 {
        all[0].raw.propose(Vec::new(), vec![1; 10_000]).expect("a leader");
        talk(&mut all[..2], 3);
    }
    talk(&mut all, 30);
    assert_eq!(all[2].commands, all[0].commands);
    assert_eq!(all[2].commands.len(), 40);
}
