//! Linearizable reads, on several cores that are wired by hand.

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use crate::support::sim::{Packet, elected};

#[test]
fn a_read_is_confirmed_by_a_round_that_began_after_it() {
    let mut sim = elected(3);
    sim.propose(1, "a");
    sim.settle();
    for id in 1..=3 {
        sim.core(id).handle_read(u64::from(id == 1) + 40);
        sim.settle();
        let (token, index) = sim.reports(id).reads[0];
        assert_eq!(token, u64::from(id == 1) + 40);
        assert!(index >= 5, "three founders, the term's first entry, and ours: {index}");
    }
}

/// O24: the leader's answer takes the place of a heartbeat only if the two members are a majority.
#[test]
fn a_follower_and_its_leader_confirm_a_read_alone_only_if_they_are_a_majority() {
    for (members, is_confirmed) in [(2, true), (3, true), (4, false), (5, false)] {
        let mut sim = elected(members);
        sim.core(2).handle_read(1);

        let mut heartbeats = 0;
        for _ in 0..10 {
            for id in [1, 2] {
                sim.poll(id);
                sim.persist(id);
            }
            for (from, to, packet) in std::mem::take(&mut sim.net) {
                let is_heartbeat = |it: &Message| it.get_msg_type() == MessageType::MsgHeartbeat;
                heartbeats += usize::from(matches!(&packet, Packet::Raft(it) if is_heartbeat(it)));
                if to <= 2 {
                    sim.deliver(from, to, packet);
                }
            }
        }

        assert_eq!(!sim.reports(2).reads.is_empty(), is_confirmed, "two of {members} members");
        assert_eq!(heartbeats == 0, is_confirmed, "heartbeats among {members} members");
    }
}

/// O24: a write that was acknowledged while a round was under way may be missing from the round's answer.
#[test]
fn a_read_does_not_join_a_round_that_has_begun() {
    let mut sim = elected(3);
    sim.core(2).handle_read(1);
    sim.poll(2);

    // Holds back the leader's answer.
    let is_answer = |packet: &Packet| match packet {
        Packet::Raft(message) => message.get_msg_type() == MessageType::MsgReadIndexResp,
        _ => false,
    };
    while !sim.net.iter().any(|(_, _, packet)| is_answer(packet)) {
        for id in 1..=3 {
            sim.persist(id);
        }
        let (from, to, packet) = sim.net.pop_front().expect("the round goes on");
        sim.deliver(from, to, packet);
    }
    let at = sim.net.iter().position(|(_, _, packet)| is_answer(packet)).expect("just seen");
    let (from, to, answer) = sim.net.remove(at).expect("within");

    sim.propose(1, "acknowledged meanwhile");
    sim.settle();
    let written = sim.node(1).core.applied();
    sim.core(2).handle_read(2);
    sim.poll(2);

    sim.deliver(from, to, answer);
    sim.settle();
    let index_of =
        |token| sim.reports(2).reads.iter().find(|read| read.0 == token).expect("confirmed").1;
    assert!(index_of(1) < written);
    assert!(index_of(2) >= written, "stale read: {} of {written}", index_of(2));
}

#[test]
fn a_read_that_was_lost_is_asked_again_and_an_isolated_leader_confirms_none() {
    let mut sim = elected(3);
    sim.core(2).handle_read(7);
    sim.poll(2);
    sim.net.clear(); // lost
    for _ in 0..6 {
        sim.tick(2);
    }
    sim.settle();
    assert_eq!(sim.reports(2).reads.len(), 1);
    assert!(sim.node(2).core.read_retries() >= 1);

    sim.cut = vec![1];
    sim.core(1).handle_read(8);
    for _ in 0..30 {
        sim.tick(1);
        sim.settle();
    }
    assert!(sim.reports(1).reads.is_empty(), "stale read");
}

/// Member 3 becomes the leader. raft-rs would drop its request until it has committed an entry of its term.
#[test]
fn a_lost_read_is_asked_of_a_new_leader_without_waiting_for_a_retry() {
    for reader in [2, 3] {
        let mut sim = elected(3);
        sim.core(reader).handle_read(7);
        sim.poll(reader);
        sim.net.clear();
        sim.cut = vec![2];
        sim.elect(3);
        sim.cut.clear();
        sim.tick(3);
        sim.settle();
        assert!(matches!(sim.reports(reader).reads[..], [(7, _)]), "member {reader} still waits");
    }
}

/// O24: a late response to the first round would otherwise confirm the second, and all reads before that.
#[test]
fn a_duplicated_read_request_begins_a_round_with_a_new_context() {
    let mut sim = elected(5);
    sim.core(2).handle_read(1);
    sim.work(2);
    let (_, _, request) = sim.net.pop_front().expect("the request");
    let [first, second] = [(); 2].map(|()| {
        sim.deliver(2, 1, request.clone());
        let Some((_, _, Packet::Raft(heartbeat))) = sim.net.front().cloned() else {
            panic!("no round begins");
        };
        sim.settle();
        heartbeat.context
    });
    assert_ne!(first, second, "two rounds under one context");
    assert_eq!((first.len(), second.len()), (24, 24), "the length that earlier releases send");
    assert_eq!(sim.reports(2).reads.len(), 1);
}

#[test]
fn reordered_requests_and_those_of_a_restarted_member_are_answered() {
    let mut sim = elected(5);
    for _ in 0..2 {
        for token in [1, 2] {
            sim.core(2).set_time(Duration::from_secs(token));
            sim.core(2).handle_read(token);
            sim.work(2);
        }
        sim.net.make_contiguous().reverse();
        sim.node_mut(1).process.early.clear();
        sim.settle();
        let is_answer = |it: &&Message| it.get_msg_type() == MessageType::MsgReadIndexResp;
        assert_eq!(sim.reports(1).early.iter().filter(is_answer).count(), 2);
        assert_eq!(sim.reports(2).reads.len(), 2);
        sim.crash(2, 0);
        sim.run_heartbeats();
    }
}
