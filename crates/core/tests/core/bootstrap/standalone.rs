//! Forced standalone restart, to the point where the survivor leads alone.

use std::assert_matches;

use oarlock_core::bootstrap::{Boot, BootError, Metadata, Standalone, plan_standalone};
use oarlock_logstore::testing::hard_state;
use oarlock_logstore::{LogBatch, convert};
use oarlock_membership::{Change, ChangeEntry, EntryKind, Member, ProposalId, UncommittedTail};
use oarlock_wire::{AttributeUpdate, Payload};
use raft::eraftpb::{Entry, EntryType};

use crate::bootstrap::checks::head_of;
use crate::bootstrap::life::{MAX_TICKS, PlainNode};
use crate::bootstrap::place::{LOSS_PATTERNS, Place, founders, on_every_store};

const KEEP: Standalone = Standalone::new(UncommittedTail::Keep);
const DISCARD: Standalone = Standalone { tail: UncommittedTail::Discard, ..KEEP };

fn data(index: u64, term: u64) -> Entry {
    let id = ProposalId { origin: 9, incarnation: 1, sequence: index };
    let payload = Payload::Application { id, data: format!("{index}").into() };
    convert::entry(index, term, EntryType::EntryNormal, payload.encode())
}

fn change(index: u64, term: u64, change: &ChangeEntry) -> Entry {
    let (kind, data) = change.encode();
    let kind = match kind {
        EntryKind::Normal => EntryType::EntryNormal,
        EntryKind::ConfChange => EntryType::EntryConfChange,
        EntryKind::ConfChangeV2 => EntryType::EntryConfChangeV2,
    };
    convert::entry(index, term, kind, data)
}

/// One of three founders: entries up to 8, of which 6 are known to be committed.
pub(super) fn survivor(place: &mut Place) -> u64 {
    let id = place.bootstrap(3).id;
    let entries: Vec<_> = (4..=8).map(|index| data(index, 2)).collect();
    let hard_state = Some(hard_state(2, 0, 6));
    place.write(&LogBatch { entries: &entries, hard_state, ..LogBatch::default() });
    id
}

#[test]
fn the_rescued_member_leads_alone() {
    for rescue in [KEEP, DISCARD] {
        on_every_store(|place| {
            let id = survivor(place);
            let old = place.metadata();
            let recovered = place.boot(&Boot::Standalone(rescue)).expect("it can be rescued");
            let kept = if rescue.tail == UncommittedTail::Keep { 8 } else { 6 };
            let plan = recovered.rescued.clone().expect("it says what it did");
            assert_eq!((plan.removed.len(), plan.kept.map(|span| span.last)), (2, Some(kept)));
            assert_eq!((recovered.last_index, recovered.hard_state.commit), (kept + 2, kept + 2));
            assert_eq!((recovered.hard_state.term, recovered.hard_state.vote), (3, id));
            assert_ne!(recovered.cluster.id(), old.cluster_id, "old members cannot talk to it");
            assert_eq!((recovered.incarnation, recovered.rescue_epoch), (old.incarnation + 1, 1));
            assert_eq!(recovered.directory_id, old.directory_id);
            assert!(recovered.contacts.iter().all(|member| member.id == id), "nobody is dialled");

            place.crash();
            let recovered = place.boot(&Boot::Restart).expect("the rescue was durable");
            assert_eq!((recovered.last_index, recovered.rescue_epoch), (kept + 2, 1));
            assert_eq!(recovered.cluster.id(), plan.cluster_id);
            let entries = place.entries();
            assert_eq!(entries.iter().filter(|entry| entry.term == 2).count() as u64, kept - 3);

            let reader = place.open().0.reader();
            let mut node = PlainNode::begin(&recovered, reader);
            assert!(node.run(place, MAX_TICKS), "it elects itself");
            assert_eq!(node.cluster.members().map(|member| member.id).collect::<Vec<_>>(), [id]);
            assert_eq!(node.cluster.removed().len(), 2, "the others stay removed");
            assert_eq!(node.cluster.id(), plan.cluster_id);
        });
    }
}

/// A flag that stays in a unit file must not shrink the cluster at each start.
#[test]
fn a_flag_left_on_changes_nothing() {
    on_every_store(|place| {
        survivor(place);
        let first = place.boot(&Boot::Standalone(KEEP)).expect("it can be rescued");
        // Meanwhile the cluster has grown again.
        let mut node = PlainNode::begin(&first, place.open().0.reader());
        assert!(node.run(place, MAX_TICKS));
        let next = node.raw.raft.raft_log.last_index() + 1;
        let joiner = Member::joining(["http://127.0.0.1:9"], 5);
        let grown = change(next, node.raw.raft.term, &ChangeEntry::new(Change::AddVoter(joiner)));
        let state = hard_state(node.raw.raft.term, first.id, next);
        drop(node);
        place.write(&LogBatch {
            entries: &[grown],
            hard_state: Some(state),
            ..LogBatch::default()
        });
        let entries = place.entries();
        let (log, snapshots) = place.open();
        let plan = plan_standalone(log, &*snapshots, KEEP).expect("readable");
        assert!(plan.is_none(), "there would be nothing to do");

        let again = place.boot(&Boot::Standalone(DISCARD)).expect("it restarts");
        assert!(again.rescued.is_none());
        assert_eq!((again.rescue_epoch, again.incarnation), (1, first.incarnation + 1));
        assert_eq!(again.cluster.id(), first.cluster.id());
        assert_eq!(place.entries(), entries, "not one entry more or less");

        let on_purpose = Standalone { again: true, ..KEEP };
        let second = place.boot(&Boot::Standalone(on_purpose)).expect("on purpose");
        assert_eq!(second.rescue_epoch, 2);
        assert_eq!(second.rescued.clone().map(|plan| plan.removed.len()), Some(1));
        assert_ne!(second.cluster.id(), first.cluster.id());
    });
}

/// The joiner's own directory was never rescued, so only its log shows the earlier rescue.
#[test]
fn a_member_that_joined_a_rescued_cluster_can_be_rescued_in_its_turn() {
    on_every_store(|place| {
        survivor(place);
        let first = place.boot(&Boot::Standalone(KEEP)).expect("it can be rescued");

        let joiner = Member::joining(["http://127.0.0.1:9"], 5);
        let (next, term) = (first.last_index + 1, first.hard_state.term);
        let joined = change(next, term, &ChangeEntry::new(Change::AddVoter(joiner.clone())));
        let metadata = Metadata { id: joiner.id, rescue_epoch: 0, ..place.metadata() };
        place.write(&LogBatch {
            metadata: Some(metadata.encode()),
            entries: &[joined],
            hard_state: Some(hard_state(term, 0, next)),
            ..LogBatch::default()
        });

        let second = place.boot(&Boot::Standalone(KEEP)).expect("so can this one");
        assert_eq!(second.rescue_epoch, 2);
        assert_eq!(second.rescued.clone().map(|plan| plan.removed), Some(vec![first.id]));
        assert_ne!(second.cluster.id(), first.cluster.id());
    });
}

#[test]
fn a_plan_writes_nothing() {
    on_every_store(|place| {
        survivor(place);
        let before = (place.open().0.state().expect("readable"), place.entries());
        let (log, snapshots) = place.open();
        let plan = plan_standalone(log, &*snapshots, DISCARD).expect("readable").expect("to do");
        assert_eq!(plan.discarded.map(|span| (span.first, span.last)), Some((7, 8)));
        assert_eq!((place.open().0.state().expect("readable"), place.entries()), before);
        let done = place.boot(&Boot::Standalone(DISCARD)).expect("it can be rescued");
        assert_eq!(done.rescued, Some(plan), "and it is what is done");
    });
}

#[test]
fn a_sole_voter_can_drop_its_tail() {
    on_every_store(|place| {
        place.bootstrap(1);
        let entries: Vec<_> = (2..=5).map(|index| data(index, 2)).collect();
        let state = hard_state(2, 0, 3);
        place.write(&LogBatch {
            entries: &entries,
            hard_state: Some(state),
            ..LogBatch::default()
        });
        let recovered = place.boot(&Boot::Standalone(DISCARD)).expect("it can be rescued");
        assert_eq!((recovered.last_index, recovered.hard_state.commit), (4, 4));
        let entries = place.entries();
        assert_eq!((entries[2].term, entries[3].term), (2, 3), "an empty entry cuts the tail off");
        assert!(entries[3].data.is_empty());
        let mut node = PlainNode::begin(&recovered, place.open().0.reader());
        assert!(node.run(place, MAX_TICKS));
    });
}

#[test]
fn the_cluster_id_can_be_kept() {
    let mut place = Place::memory();
    survivor(&mut place);
    let old = place.metadata().cluster_id;
    let rescue = Standalone { keep_cluster_id: true, ..KEEP };
    let recovered = place.boot(&Boot::Standalone(rescue)).expect("it can be rescued");
    assert_eq!(recovered.cluster.id(), old);
    assert_eq!(place.boot(&Boot::Restart).expect("as it was").cluster.id(), old);
}

/// etcd can rescue neither (etcd #13213, #13848).
#[test]
fn a_learner_or_a_removed_member_can_be_the_survivor() {
    for removed in [false, true] {
        on_every_store(|place| {
            let id = place.bootstrap(3).id;
            let mut cluster = founders(3);
            let mut myself = cluster.member(id).expect("a founder").clone();
            cluster.apply(&Change::Remove(id)).expect("known");
            if !removed {
                // The log now belongs to another member, which joined as a learner.
                myself = Member::joining(["http://127.0.0.1:9"], 1);
                cluster.apply(&Change::AddLearner(myself.clone())).expect("new");
                let metadata = Metadata { id: myself.id, ..place.metadata() };
                let metadata = Some(metadata.encode());
                place.write(&LogBatch { metadata, ..LogBatch::default() });
            }

            place.write(&LogBatch {
                entries: &[data(4, 1)],
                hard_state: Some(hard_state(1, 0, 4)),
                ..LogBatch::default()
            });
            place.snapshot(&head_of(&cluster, 4, 1));
            if removed {
                assert_matches!(place.boot(&Boot::Restart), Err(BootError::Removed { .. }));
            }

            let recovered = place.boot(&Boot::Standalone(KEEP)).expect("it can be rescued");
            let mut node = PlainNode::begin(&recovered, place.open().0.reader());
            assert!(node.run(place, MAX_TICKS), "removed: {removed}");
            let voters: Vec<_> = node.cluster.voters().map(|member| member.id).collect();
            assert_eq!(voters, [myself.id]);

            drop(node);
            place.crash();
            let again =
                place.boot(&Boot::Restart).expect("its snapshot is from before, and it lives");
            assert_eq!(again.cluster.id(), recovered.cluster.id());
            assert_ne!(again.cluster.id(), cluster.id(), "though the snapshot has the old id");
        });
    }
}

/// Whether a conf change was refused depends on URLs, which change by entries of their own.
#[test]
fn the_plan_sees_what_the_apply_loop_saw() {
    let mut place = Place::memory();
    let id = place.bootstrap(2).id;
    let other = founders(2).members().find(|member| member.id != id).expect("two").id;
    let proposal = ProposalId { origin: other, incarnation: 1, sequence: 1 };
    let update = AttributeUpdate::PeerUrls { member: other, peer_urls: vec!["http://x:1".into()] };
    let moved = Payload::Attributes { id: proposal, update }.encode();
    // This addition is refused, because another member has moved to its URL.
    let late = Member::joining(["http://x:1"], 1);
    let refused = ChangeEntry::new(Change::AddVoter(late));
    place.write(&LogBatch {
        entries: &[convert::entry(3, 1, EntryType::EntryNormal, moved), change(4, 1, &refused)],
        hard_state: Some(hard_state(1, 0, 4)),
        ..LogBatch::default()
    });
    let recovered = place.boot(&Boot::Standalone(KEEP)).expect("it can be rescued");
    let plan = recovered.rescued.clone().expect("it says what it did");
    assert_eq!((plan.refused, plan.removed), (vec![4], vec![other]));
}

#[test]
fn a_joint_configuration_is_left_first() {
    use oarlock_membership::record::ConfChangeTransition;
    on_every_store(|place| {
        let id = place.bootstrap(3).id;

        let others: Vec<_> =
            founders(3).members().map(|member| member.id).filter(|other| *other != id).collect();
        let joint = ChangeEntry::joint(
            vec![
                Change::Remove(others[0]),
                Change::AddVoter(Member::joining(["http://127.0.0.1:9"], 1)),
            ],
            ConfChangeTransition::Explicit,
        );
        place.write(&LogBatch {
            entries: &[change(4, 1, &joint)],
            hard_state: Some(hard_state(1, 0, 4)),
            ..LogBatch::default()
        });

        let recovered = place.boot(&Boot::Standalone(KEEP)).expect("it can be rescued");
        let mut node = PlainNode::begin(&recovered, place.open().0.reader());
        assert!(node.run(place, MAX_TICKS));
        let voters: Vec<_> = node.cluster.voters().map(|member| member.id).collect();
        assert_eq!(voters, [id]);
        assert!(!node.configuration.is_joint());
    });
}

#[test]
fn a_log_that_lost_what_was_committed_is_no_survivor() {
    let mut place = Place::memory();
    survivor(&mut place);
    place.write(&LogBatch { hard_state: Some(hard_state(2, 0, 9)), ..LogBatch::default() });
    let result = place.boot(&Boot::Standalone(KEEP));
    assert!(matches!(result, Err(BootError::LogShorterThanCommit { .. })), "{result:?}");
    let mut place = Place::memory();
    let result = place.boot(&Boot::Standalone(KEEP));
    assert!(matches!(result, Err(BootError::NotInitialised)), "{result:?}");
}

#[test]
fn a_crash_during_a_rescue_leaves_the_old_member_or_the_rescued_one() {
    let (mut before, mut after) = (0, 0);
    for loss in 0..LOSS_PATTERNS {
        for cut in 0.. {
            let mut place = Place::disk();
            survivor(&mut place);
            place.crash();
            place.open();

            place.cut_power_after(cut);
            let done = place.try_boot(&Boot::Standalone(DISCARD)).is_ok();
            let spared = place.untouched_by_the_cut();
            place.reboot(loss);

            let metadata = place.metadata();
            let last = place.entries().last().map(|entry| entry.index);
            match metadata.rescue_epoch {
                0 => {
                    assert!(!done, "cut {cut}, loss {loss}: a rescue that returned is durable");
                    assert_eq!(
                        (last, metadata.incarnation),
                        (Some(8), 1),
                        "cut {cut}, loss {loss}"
                    );
                    before += 1;
                }
                _ => {
                    assert_eq!(
                        (last, metadata.incarnation),
                        (Some(8), 2),
                        "cut {cut}, loss {loss}"
                    );
                    let terms: Vec<_> = place.entries().iter().map(|entry| entry.term).collect();
                    assert_eq!(terms[6..], [3, 3], "cut {cut}, loss {loss}");
                    after += 1;
                }
            }

            let recovered = place.boot(&Boot::Standalone(DISCARD));
            let recovered = recovered.unwrap_or_else(|e| panic!("cut {cut}, loss {loss}: {e}"));
            assert_eq!(recovered.rescue_epoch, 1, "cut {cut}, loss {loss}: once");
            if spared {
                break;
            }
        }
    }

    assert!(before > 0 && after > 0, "{before} before and {after} after");
}
