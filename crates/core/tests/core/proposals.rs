//! Proposals across changes of the leader: each gets one true result, without waiting for its deadline (O29).

use std::assert_matches;

use oarlock_core::{ProposeError, Unknown};
use oarlock_membership::record::ConfChangeTransition;
use oarlock_membership::{Change, ChangeEntry, ProposalId};
use oarlock_wire::{ForwardRefusal, ForwardReply};

use crate::support::sim::{Packet, Sim, elected};

/// The most forwarded proposals of a follower that wait for an answer.
const MAX_FORWARDS: u64 = 512;

/// Lets every member write, sync and apply.
fn work(sim: &mut Sim) {
    for id in sim.cluster.running() {
        sim.work(id);
    }
}

/// Delivers one packet after the other, or ticks the leader, until `done` returns true.
fn until(sim: &mut Sim, done: impl Fn(&Sim) -> bool) {
    for _ in 0..1000 {
        work(sim);
        if done(sim) {
            return;
        }
        match (sim.net.pop_front(), sim.leader()) {
            (Some((from, to, packet)), _) => sim.deliver(from, to, packet),
            (None, Some(leader)) => sim.tick(leader),
            (None, None) => panic!("nobody leads"),
        }
    }
    panic!("it does not come about");
}

/// Member 2 forwards a proposal to member 1, which loses its leadership and regains it. Member 2 has just forwarded the
/// proposal again. Returns the proposal and the term of the first attempt.
fn forwarded_to_the_same_leader_again() -> (Sim, ProposalId, u64) {
    let mut sim = elected(3);
    let term = sim.node(2).core.vitals().term;
    let id = sim.propose(2, "a");
    sim.net.clear();
    sim.cut = vec![2];
    sim.elect(3);
    sim.elect(1);
    sim.cut.clear();
    until(&mut sim, |sim| sim.reports(2).forwards == 2);
    (sim, id, term)
}

/// Answers may be late or duplicated. An answer for an earlier term says nothing about a later attempt.
#[test]
fn a_refusal_of_an_earlier_term_ends_nothing() {
    let (mut sim, id, term) = forwarded_to_the_same_leader_again();
    let reason = ForwardRefusal::Busy;
    sim.core(2).handle_forward_reply(1, &ForwardReply::Refused { id, term, reason });
    sim.run_heartbeats();
    assert_eq!(sim.lines(2), ["a"]);
    assert_eq!(sim.reports(2).refused, [], "refused for certain, and applied");
}

#[test]
fn a_leader_that_did_not_lead_in_an_earlier_term_is_asked_in_this_one() {
    let (mut sim, id, term) = forwarded_to_the_same_leader_again();
    let reason = ForwardRefusal::NotLeader { leader: 3 };
    sim.core(2).handle_forward_reply(1, &ForwardReply::Refused { id, term, reason });
    sim.propose(2, "b");
    sim.run_heartbeats();
    assert_eq!(sim.lines(2), ["a", "b"]);
}

/// Once an entry of a later term is committed, nothing of an earlier one can follow it.
#[test]
fn the_whole_tail_of_a_deposed_leader_is_handed_on_at_once() {
    let mut sim = elected(3);
    sim.cut = vec![1];
    let first = sim.propose(1, "nobody waits for this");
    sim.propose(1, "b");
    sim.propose(1, "c");
    sim.settle();
    assert_eq!(sim.core(1).cancel(&[first]), [], "it was appended");
    sim.elect(2);
    sim.cut.clear();
    sim.run_heartbeats();
    assert_eq!(sim.lines(1), ["b", "c"]);
}

/// The deposed leader's own log has one proposal at an index, and the next leader's answer names that index for
/// another.
#[test]
fn of_two_proposals_at_one_place_both_arrive() {
    let mut sim = elected(3);
    sim.cut = vec![1];
    sim.propose(1, "a");
    sim.propose(1, "b");
    sim.settle();
    sim.elect(2);
    sim.cut.clear();
    until(&mut sim, |sim| sim.node(1).core.vitals().leader == 2);
    sim.propose(1, "c");
    let is_raft = |(_, _, packet): &(u64, u64, Packet)| matches!(packet, Packet::Raft(_));

    while let Some(at) = sim.net.iter().position(|packet| !is_raft(packet)) {
        let (from, to, packet) = sim.net.remove(at).expect("it is there");
        sim.deliver(from, to, packet); // before anything more is known to be committed
    }
    sim.run_heartbeats();
    let mut lines = sim.lines(1).to_vec();
    lines.sort();
    assert_eq!(lines, ["a", "b", "c"]);
}

/// Member 3 misses the entries with its proposals, and gets a snapshot instead.
fn catch_up_by_snapshot(sim: &mut Sim) {
    sim.cut = vec![3];
    for n in 0..4 {
        sim.propose(1, &format!("{n}"));
        sim.settle();
    }
    sim.snapshot(1);
    sim.cut.clear();
    sim.core(1).handle_unreachable(3);
    sim.run_heartbeats();
    assert!(sim.lines(3).len() >= 4);
    assert_eq!(sim.node(3).core.status().snapshot_index, sim.node(1).core.status().snapshot_index);
}

#[test]
fn a_snapshot_tells_which_proposals_are_in_it() {
    let mut sim = elected(3);
    let arrived = sim.propose(3, "arrived");
    sim.deliver_all();
    sim.net.retain(|(_, to, _)| *to != 3);
    sim.propose(3, "lost");
    sim.net.retain(|(from, ..)| *from != 3);
    catch_up_by_snapshot(&mut sim);
    let unknown = ProposeError::OutcomeUnknown(Unknown::Snapshot);
    assert_eq!(sim.reports(3).refused, [(arrived, unknown)], "or it waits for its deadline");
    sim.elect(2);
    sim.run_heartbeats();
    assert_eq!(sim.lines(3).last().map(String::as_str), Some("lost"), "it is handed on");
    assert_eq!(sim.reports(3).refused.len(), 1);
}

/// A slow state machine restores a snapshot while later entries are committed. These are of a later term, and do not
/// show which proposals the snapshot holds.
#[test]
fn entries_behind_a_snapshot_do_not_judge_what_is_in_it() {
    let mut sim = elected(3);
    let accepted = sim.propose(3, "accepted");
    for _ in 0..2 {
        sim.deliver_all(); // the forward, then its answer
    }
    let unanswered = sim.propose(3, "unanswered");
    sim.deliver_all();

    sim.cut = vec![3];
    sim.elect(2);
    for n in 0..4 {
        sim.propose(2, &format!("missed {n}"));
        sim.settle();
    }
    sim.snapshot(2);

    sim.cut.clear();
    sim.core(2).handle_unreachable(3);
    for n in 0..20 {
        sim.propose(2, &format!("behind {n}"));
        sim.tick(2);
        sim.deliver_and_write();
    }
    let (third, snapshot) = (sim.node(3).core.status(), sim.node(2).core.status().snapshot_index);
    assert!(third.commit > snapshot && third.applied < snapshot, "{third:?}");

    sim.run_heartbeats();
    let unknown = ProposeError::OutcomeUnknown(Unknown::Snapshot);
    let expected = [(accepted, unknown.clone()), (unanswered, unknown)];
    assert_eq!(sim.reports(3).refused, expected, "they took effect");
    assert_eq!(sim.reports(3).forwards, 2, "what took effect is proposed again");
}

/// The entry is in the snapshot, so this member never applies it.
#[test]
fn a_forward_that_is_accepted_during_an_installation_is_answered() {
    let mut sim = elected(3);
    let id = sim.propose(3, "late answer");
    sim.deliver_all();
    let reply = sim.net.iter().find(|(.., packet)| matches!(packet, Packet::Reply(_)));
    let (from, to, reply) = reply.cloned().expect("the leader has answered");
    sim.cut = vec![3];

    for n in 0..4 {
        sim.propose(1, &format!("missed {n}"));
        sim.settle();
    }

    sim.snapshot(1);
    sim.cut.clear();
    sim.core(1).handle_unreachable(3);

    for _ in 0..20 {
        sim.tick(1);
        sim.deliver_and_write();
    }
    let (third, snapshot) = (sim.node(3).core.status(), sim.node(1).core.status().snapshot_index);
    assert!(third.commit >= snapshot && third.applied < snapshot, "{third:?}");

    sim.deliver(from, to, reply);
    sim.run_heartbeats();
    let unknown = ProposeError::OutcomeUnknown(Unknown::Snapshot);
    assert_eq!(sim.reports(3).refused, [(id, unknown)], "it waits for its deadline");
}

/// O8: a joint change is answered when it is left again, also if it was left in a snapshot.
#[test]
fn a_joint_change_that_a_snapshot_ends_is_answered() {
    let mut sim = elected(5);
    let joint = vec![Change::Remove(4), Change::Remove(5)];
    let id = sim.change(3, ChangeEntry::joint(joint, ConfChangeTransition::Auto));
    until(&mut sim, |sim| sim.node(3).core.configuration().is_joint());
    assert!(sim.reports(3).changed.is_empty());
    catch_up_by_snapshot(&mut sim);
    assert!(matches!(sim.reports(3).changed[..], [(of, Ok(()))] if of == id), "nobody was told");
}

/// The leader's inbox is bounded, and drops further proposals without an answer.
#[test]
fn a_follower_forwards_as_the_leader_answers() {
    let mut sim = elected(3);
    for n in 0..2000 {
        sim.propose(2, &format!("{n}"));
    }
    assert_eq!(sim.reports(2).forwards, MAX_FORWARDS, "all at once");
    sim.run_heartbeats();
    assert_eq!(sim.reports(2).forwards, 2000);
    let lines: Vec<String> = (0..2000).map(|n| format!("{n}")).collect();
    assert_eq!(sim.lines(2), lines, "in their order");
    assert_eq!(sim.reports(2).refused, []);
}

#[test]
fn what_was_lost_on_the_way_does_not_hold_up_the_rest() {
    let mut sim = elected(3);
    for n in 0..MAX_FORWARDS {
        sim.propose(2, &format!("{n}"));
    }
    sim.net.clear();
    sim.propose(2, "late");
    wait_for_an_answer(&mut sim);
    let lines = sim.lines(2);
    let late = lines.iter().position(|line| line == "late").expect("it is held up");
    assert!(late < 300, "{late} of those that were lost went first");
    assert_eq!(lines.len() as u64, MAX_FORWARDS + 1, "what was lost is sent again");
}

#[test]
fn forwards_that_a_former_leader_never_answered_leave_room_for_the_next() {
    let mut sim = elected(3);
    for n in 0..MAX_FORWARDS {
        sim.propose(2, &format!("{n}"));
    }
    sim.net.clear();
    sim.propose(2, "waits for room");
    sim.elect(3);
    sim.run_heartbeats();
    assert_eq!(sim.lines(2).len() as u64, MAX_FORWARDS + 1);
}

/// Lets an election timeout pass for the leader and member 2, without faults.
fn wait_for_an_answer(sim: &mut Sim) {
    for _ in 0..sim.config.election_timeout().as_millis() / 100 {
        sim.tick(1);
        sim.tick(2);
        sim.settle();
    }
}

/// How many entries hold this text, whether or not they took effect.
fn appended(sim: &Sim, text: &str) -> usize {
    let holds = |data: &[u8]| data.windows(text.len()).any(|part| part == text.as_bytes());
    sim.history().iter().filter(|entry| holds(&entry.data)).count()
}

/// After a partition a follower may hear its leader before its own lane to the leader is connected. That lane drops
/// messages until then (O22).
#[test]
fn a_forward_that_was_lost_is_sent_again_in_its_term() {
    let mut sim = elected(3);
    let term = sim.node(2).core.vitals().term;
    sim.propose(2, "a write");
    sim.change(2, ChangeEntry::new(Change::Remove(3)));
    sim.core(2).handle_read(7);
    sim.poll(2);
    sim.net.clear();
    wait_for_an_answer(&mut sim);
    assert_eq!(sim.lines(2), ["a write"], "it is forgotten");
    assert!(matches!(sim.reports(2).changed[..], [(_, Ok(()))]), "the conf change is forgotten");
    assert!(matches!(sim.reports(2).reads[..], [(7, _)]), "the read is forgotten");
    assert_eq!(sim.node(2).core.vitals().term, term);
}

/// The leader is slow, or its answer was lost: all copies of a forward are the same one (O22, O29).
#[test]
fn a_forward_that_is_sent_again_is_appended_once() {
    let mut sim = elected(3);
    sim.propose(2, "a write");
    sim.change(2, ChangeEntry::new(Change::Remove(3)));
    let slow = std::mem::take(&mut sim.net);
    wait_for_an_answer(&mut sim);
    assert!(sim.reports(2).forwards >= 4, "nothing is sent again");
    for (from, to, packet) in slow {
        sim.deliver(from, to, packet);
    }
    wait_for_an_answer(&mut sim);
    assert_eq!(appended(&sim, "a write"), 1);
    assert_matches!(sim.reports(2).changed[..], [(_, Ok(()))]);
    assert_eq!(sim.reports(2).refused, []);
}

/// The leader remembers a limited number of forwards, so it may refuse one copy after it has appended another (O29).
#[test]
fn the_refusal_of_a_copy_is_no_certain_failure() {
    for reason in [ForwardRefusal::Busy, ForwardRefusal::NotLeader { leader: 0 }] {
        let mut sim = elected(3);
        let term = sim.node(2).core.vitals().term;
        let id = sim.propose(2, "a");
        sim.net.clear();
        for _ in 0..5 {
            sim.tick(2);
        }
        assert_eq!(sim.reports(2).forwards, 2, "sent again");
        sim.core(2).handle_forward_reply(1, &ForwardReply::Refused { id, term, reason });
        sim.poll(2);
        assert_eq!(sim.core(2).cancel(&[id]), [], "it counts as never handed on");
        let unknown = ProposeError::OutcomeUnknown(Unknown::Repeated);
        let refused: &[_] = if reason == ForwardRefusal::Busy { &[(id, unknown)] } else { &[] };
        assert_eq!(sim.reports(2).refused, refused, "{reason:?}");
    }
}

/// The proposals are refused one by one, and wait together for the next leader.
#[test]
fn what_a_deposed_leader_refuses_keeps_its_order() {
    let mut sim = elected(3);
    for line in ["a", "b", "c"] {
        sim.propose(2, line);
    }
    let forwards = std::mem::take(&mut sim.net);
    sim.core(1).handle_transfer(3).expect("a voter");
    sim.cut = vec![2]; // member 2 does not learn of the new leader yet
    sim.settle();
    sim.cut.clear();
    for (from, to, packet) in forwards {
        sim.deliver(from, to, packet);
    }
    sim.propose(2, "d");
    sim.run_heartbeats();
    assert_eq!(sim.lines(2), ["a", "b", "c", "d"], "in another order");
}

/// Each follower gets one message for a commit: with the next proposal if there is one in the same pass, else without
/// (O35).
#[test]
fn a_new_commit_index_goes_with_the_next_append_or_alone() {
    for proposals in [0, 1] {
        let mut sim = elected(3);
        sim.propose(1, "a");
        sim.deliver_all();
        work(&mut sim);
        for (from, _, packet) in std::mem::take(&mut sim.net) {
            let Packet::Raft(answer) = packet else { panic!("{packet:?}") };
            sim.core(1).handle_message(from, *answer).expect("an acknowledgement");
        }

        if proposals == 1 {
            sim.propose(1, "b");
        }
        sim.poll(1);
        let sent = sim.net.iter().map(|(_, to, packet)| match packet {
            Packet::Raft(append) => (*to, append.commit, append.entries.len()),
            other => panic!("{other:?}"),
        });
        let mut sent: Vec<_> = sent.collect();
        sent.sort_unstable();
        let commit = sim.node(1).core.vitals().commit;
        assert_eq!(sent, [2, 3].map(|to| (to, commit, proposals)), "one append for each");
    }
}
