//! How a leader notices silent or stuck followers, and how changes of the leader are reported.

use std::time::Duration;

use oarlock_core::{Role, TransferError};
use oarlock_membership::{Change, ChangeEntry};
use raft::eraftpb::{Message, MessageType};

use crate::support::member;
use crate::support::sim::{Packet, Sim, elected};

/// Lets an election timeout pass for these members, and delivers their messages.
fn an_election_timeout(sim: &mut Sim, ids: &[u64]) {
    for _ in 0..10 {
        for id in ids {
            sim.tick(*id);
        }
        sim.settle();
    }
}

/// During a transfer a leader takes no proposals, until raft-rs gives up after an election timeout.
#[test]
fn leadership_is_not_offered_to_a_member_that_does_not_answer() {
    let mut sim = elected(3);
    sim.cut = vec![3];
    for _ in 0..3 {
        an_election_timeout(&mut sim, &[1, 2]);
    }
    assert_eq!(sim.core(1).handle_transfer(3), Err(TransferError::Unreachable { to: 3 }));
    sim.propose(1, "a");
    sim.settle();
    assert_eq!(sim.lines(1), ["a"], "writes are stopped");
    assert_eq!(sim.core(1).handle_transfer(2), Ok(()));
    sim.settle();
    assert_eq!(sim.node(2).core.vitals().role, Role::Leader);
}

/// The majority that elects a leader and commits its first entries need not include the target of a transfer.
#[test]
fn a_new_leader_offers_leadership_to_a_member_whose_first_answer_is_late() {
    let mut sim = Sim::new(3, 1);
    sim.cut = vec![3];
    sim.elect(1);
    sim.settle();
    assert_eq!(sim.core(1).handle_transfer(3), Ok(()));
    sim.cut.clear();
    an_election_timeout(&mut sim, &[1, 2, 3]);
    assert_eq!(sim.node(3).core.vitals().role, Role::Leader);
}

#[test]
fn a_new_leader_refuses_a_transfer_once_it_knows_that_the_target_is_silent() {
    let knows: [fn(&mut Sim); 2] =
        [|sim| an_election_timeout(sim, &[1, 2]), |sim| sim.core(1).handle_support(&[2], &[3])];
    for learn in knows {
        let mut sim = Sim::new(3, 1);
        sim.cut = vec![3];
        sim.elect(1);
        sim.settle();
        learn(&mut sim);
        assert_eq!(sim.core(1).handle_transfer(3), Err(TransferError::Unreachable { to: 3 }));
    }
}

/// raft-rs asks the target once, and the target does not campaign while it has a conf change to apply.
#[test]
fn the_target_of_a_transfer_is_asked_again_once_it_has_applied_a_change() {
    let mut sim = elected(3);
    sim.change(1, ChangeEntry::new(Change::AddLearner(member(4))));
    for _ in 0..8 {
        sim.deliver_and_write();
        while sim.apply(1) {}
    }
    assert!(sim.core(2).has_unapplied_change());
    assert_eq!(sim.core(1).handle_transfer(2), Ok(()));
    sim.poll(1);
    for _ in 0..4 {
        sim.deliver_and_write();
    }
    sim.settle();
    assert_eq!(sim.leader(), Some(1), "the target campaigned before it had applied the change");
    sim.tick(1);
    sim.settle();
    assert_eq!(sim.leader(), Some(2), "writes are stopped until the transfer times out");
}

/// Large packets to member 3 are lost and small ones arrive, as with a wrong MTU.
#[test]
fn a_follower_that_takes_no_entries_is_reported_with_since_when() {
    let mut sim = elected(3);
    sim.propose(1, "a");

    let timeouts = |sim: &mut Sim, count: u32, black_hole: bool| {
        for _ in 0..count * 10 {
            for id in 1..=3 {
                sim.tick(id);
            }
            while !sim.net.is_empty() {
                sim.net.retain(|(_, to, packet)| match packet {
                    Packet::Raft(message) => {
                        !black_hole || *to != 3 || message.get_msg_type() != MessageType::MsgAppend
                    }
                    _ => true,
                });
                sim.deliver_and_write();
            }
        }
    };

    timeouts(&mut sim, 4, true);
    assert_eq!(sim.reports(1).stuck, [], "too early");

    timeouts(&mut sim, 2, true);
    let since = Duration::from_secs(5);
    assert_eq!(sim.reports(1).stuck, [(3, Some(since))], "nobody is told");
    let stuck = |sim: &Sim| -> Vec<bool> {
        sim.node(1).core.status().peers.iter().map(|peer| peer.stuck_ms >= 5000).collect()
    };
    assert_eq!(stuck(&sim), [false, false, true]);

    timeouts(&mut sim, 2, false);
    assert_eq!(sim.reports(1).stuck, [(3, Some(since)), (3, None)]);
    assert_eq!(stuck(&sim), [false; 3]);
}

/// As in etcd, a time without a leader makes the next leader count as new.
#[test]
fn the_same_leader_elected_again_is_a_change_of_leader() {
    let mut sim = elected(3);
    assert_eq!(sim.reports(1).leader_changes, 1);
    sim.cut = vec![2, 3];
    for _ in 0..3 {
        an_election_timeout(&mut sim, &[1]);
    }
    assert_eq!(sim.node(1).core.vitals().leader, 0, "it has no majority");
    sim.cut.clear();
    sim.elect(1);
    assert_eq!(sim.reports(1).leader_changes, 2);
}

/// O7 for a member that has just stopped leading. The change was committed while it led, so its messages did not wait
/// for the change then.
#[test]
fn a_former_leader_says_nothing_before_a_committed_change_is_applied() {
    let mut sim = elected(3);
    sim.settle();
    sim.change(1, ChangeEntry::new(Change::Remove(3)));
    for _ in 0..8 {
        sim.deliver_and_write(); // no member applies
    }
    let status = sim.node(1).core.status();
    assert!(status.commit == status.last_index && status.applied < status.commit, "{status:?}");

    sim.net.clear();
    let (index, log_term) = (status.last_index, status.term);
    let mut vote =
        Message { from: 3, to: 1, term: status.term + 1, index, log_term, ..Message::default() };

    vote.set_msg_type(MessageType::MsgRequestVote);
    vote.set_context("CampaignTransfer".into());
    sim.deliver(3, 1, Packet::Raft(Box::new(vote)));
    sim.persist(1);
    let votes = |sim: &Sim| {
        let is_vote = |(from, _, packet): &&(u64, u64, Packet)| {
            matches!(packet, Packet::Raft(message)
                if *from == 1 && message.get_msg_type() == MessageType::MsgRequestVoteResponse)
        };
        sim.net.iter().filter(is_vote).count()
    };

    assert_eq!(votes(&sim), 0, "it votes in a configuration that is about to change");
    while sim.apply(1) {}
    assert!(sim.node(1).core.applied() == status.commit);
}
