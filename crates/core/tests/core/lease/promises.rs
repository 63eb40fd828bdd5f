//! Members promise to withhold their votes, and keep that promise across terms and restarts.

use oarlock_core::bootstrap::Metadata;
use oarlock_core::{Config, Role};
use oarlock_logstore::LogStore;
use oarlock_membership::{Change, ChangeEntry};
use raft::eraftpb::{Message, MessageType};

use crate::lease::{START_MS, lease, restart, round, set_time, with_lease};
use crate::support::member;
use crate::support::sim::{Packet, Sim};

fn leases_on() -> Config {
    Config::new().seed(7).lease_reads(1)
}

fn leases_off() -> Config {
    Config::new().seed(7)
}

#[test]
fn nobody_campaigns_or_votes_while_a_lease_may_be_in_force() {
    let mut sim = with_lease();
    sim.cut.push(1);

    sim.core(2).handle_campaign();
    sim.settle();
    assert_eq!(sim.node(2).core.vitals().role, Role::Follower, "it campaigns despite its promise");

    // Member 3 forgets the leader in a restart, and asks for votes. Both other members are bound by promises.
    sim.crash(3, 0);
    for _ in 0..25 {
        sim.tick(3);
        sim.settle();
    }
    assert_eq!(sim.node(3).core.vitals().role, Role::PreCandidate, "nobody answers it");

    // Member 2 forgets the leader too. It still does not vote, although member 3 may campaign by now.
    sim.crash(2, 0);
    for _ in 0..9 {
        sim.tick(2);
        sim.core(3).handle_campaign();
        sim.settle();
        assert_ne!(
            sim.node(3).core.vitals().role,
            Role::Leader,
            "elected while a lease is in force"
        );
    }

    sim.tick(2);
    sim.core(3).handle_campaign();
    sim.settle();
    assert_eq!(sim.node(3).core.vitals().role, Role::Leader, "the promise is over");
}

/// A message of a later term makes raft-rs forget its leader, and vote for any candidate. The promise must still be
/// kept.
#[test]
fn a_promise_outlives_the_term_it_was_made_in() {
    let mut sim = with_lease();
    sim.cut.push(1);
    let mut stray = Message::default();
    stray.set_msg_type(MessageType::MsgAppendResponse);
    (stray.from, stray.to, stray.term, stray.reject) = (3, 2, 50, true);
    sim.deliver(3, 2, Packet::Raft(stray.into()));
    assert_eq!(sim.node(2).core.vitals().leader, 0, "it has forgotten");
    let mut ask = Message::default();
    ask.set_msg_type(MessageType::MsgRequestVote);
    (ask.from, ask.to, ask.term, ask.index, ask.log_term) = (3, 2, 51, 99, 50);
    sim.deliver(3, 2, Packet::Raft(ask.into()));
    assert_eq!(sim.node(2).core.status().vote, 0, "it gave away what it had promised");
}

/// Without a lease, reads are still answered, by rounds of heartbeats.
#[test]
fn a_lease_takes_the_promises_of_a_majority() {
    let mut sim = with_lease();
    restart(&mut sim, 2, leases_off());
    lease(&mut sim, 1); // 1 and 3 are two of three
    restart(&mut sim, 3, leases_off());
    set_time(&mut sim, START_MS + 1_000);
    for _ in 0..3 {
        assert!(!round(&mut sim, 1), "a lease without promises");
    }
    assert_eq!(sim.reports(1).promises, [(2, false), (3, false)], "once, and not for each read");
    let status = sim.node(1).core.status();
    assert!(!status.leased);
    assert_eq!(status.promise_ms, 500);
    assert_eq!(status.peers.iter().map(|peer| peer.promise_ms).collect::<Vec<_>>(), [500, 0, 0]);

    restart(&mut sim, 3, leases_on().election_ticks(9));
    assert!(!round(&mut sim, 1), "400 ms is less than 500");
    restart(&mut sim, 3, leases_on().election_ticks(20));
    lease(&mut sim, 1);
    assert_eq!(sim.reports(1).promises, [(2, false), (3, false), (3, true)]);
    let status = sim.node(1).core.status();
    assert!(status.leased);
    assert_eq!(status.peers.iter().map(|peer| peer.promise_ms).collect::<Vec<_>>(), [500, 0, 1500]);
}

/// A lease needs a majority of the voters. Neither a learner nor a voter without a promise counts.
#[test]
fn a_learner_s_promise_is_no_voter_s() {
    let mut sim = with_lease();
    sim.change(1, ChangeEntry::new(Change::AddLearner(member(4))));
    sim.settle();
    sim.join(4, 1);
    sim.tick(1);
    sim.settle();
    restart(&mut sim, 2, leases_off());
    restart(&mut sim, 3, leases_off());
    set_time(&mut sim, START_MS + 10_000);
    assert!(!round(&mut sim, 1), "a lease without promises");
    sim.change(1, ChangeEntry::new(Change::Remove(2)));
    sim.settle();
    sim.change(1, ChangeEntry::new(Change::Promote(4)));
    sim.settle();
    lease(&mut sim, 1); // 1 and 4, of 1, 3 and 4
}

/// A promise also covers the member's vote for itself. With that vote and the vote of a member without a promise, it
/// would be elected.
#[test]
fn a_shorter_timeout_does_not_cut_a_promise_short() {
    let mut sim = with_lease();
    restart(&mut sim, 3, leases_off());
    for _ in 0..10 {
        sim.tick(3);
    }
    sim.cut = vec![3];
    sim.net.clear();
    set_time(&mut sim, START_MS + 10_000);
    lease(&mut sim, 1); // 1 and 2, while 3 hears nothing
    sim.cut = vec![1];
    restart(&mut sim, 2, leases_off().election_ticks(5));

    for tick in 1..=10 {
        let role = sim.node(2).core.vitals().role;
        assert_ne!(role, Role::Leader, "elected before tick {tick}, while a lease is in force");
        sim.tick(2);
        sim.settle();
    }

    sim.core(2).handle_campaign();
    sim.settle();
    assert_eq!(sim.node(2).core.vitals().role, Role::Leader, "the promise is over");
}

/// Checks that members 2 and 3 elect no leader for ten ticks. They promised that before a restart, whatever their
/// configuration is now.
fn nobody_is_elected_for_ten_ticks(mut sim: Sim) {
    for tick in 1..=10 {
        for id in [2, 3] {
            let role = sim.node(id).core.vitals().role;
            assert_ne!(role, Role::Leader, "elected before tick {tick}, while a lease is in force");
        }
        sim.core(2).handle_campaign();
        sim.tick(3);
        sim.settle();
        sim.tick(2);
        sim.settle();
    }
    assert!(sim.core(1).lease_read().is_some(), "it does not know, and need not");
    sim.core(2).handle_campaign();
    sim.settle();
    let leads = |id: &u64| sim.node(*id).core.vitals().role == Role::Leader;
    assert!([2, 3].iter().any(leads), "the promise is over");
}

#[test]
fn a_promise_is_kept_by_those_who_start_again_without_leases() {
    let mut sim = with_lease();
    sim.cut.push(1);
    restart(&mut sim, 2, leases_off());
    restart(&mut sim, 3, leases_off());
    nobody_is_elected_for_ten_ticks(sim);
}

/// A new, shorter promise does not replace the earlier one.
#[test]
fn a_promise_is_kept_by_those_who_start_again_with_a_shorter_timeout() {
    let mut sim = with_lease();
    sim.cut.push(1);
    restart(&mut sim, 2, leases_off().election_ticks(5).pre_vote(false));
    restart(&mut sim, 3, leases_on().election_ticks(6).pre_vote(false));
    nobody_is_elected_for_ten_ticks(sim);
}

/// After several restarts, the promise of the first incarnation may still be in force.
#[test]
fn a_promise_is_kept_by_those_who_start_again_more_than_once() {
    let mut sim = with_lease();
    sim.cut.push(1);
    for config in [leases_off(), leases_on().election_ticks(6), leases_off()] {
        restart(&mut sim, 2, config.clone());
        restart(&mut sim, 3, config);
    }
    nobody_is_elected_for_ten_ticks(sim);
}

/// The member may have forgotten that it added another voter, because the commit index is not synced.
#[test]
fn one_that_takes_itself_for_the_only_voter_keeps_its_promise() {
    let mut sim = Sim::new_with(1, 7, |config| config.lease_reads(1));
    sim.elect(1);
    sim.crash(1, 0);
    for tick in 0..10 {
        sim.settle();
        assert_ne!(sim.node(1).core.vitals().role, Role::Leader, "it leads after {tick} ticks");
        sim.tick(1);
    }
    sim.tick(1);
    sim.settle();
    assert_eq!(sim.node(1).core.vitals().role, Role::Leader);
}

#[test]
fn what_is_promised_is_on_disk_and_never_becomes_less() {
    let mut sim = with_lease();
    let promised = |sim: &Sim| {
        let metadata = sim.node(2).store.crash().state().expect("it reads").metadata;
        Metadata::decode(metadata).expect("ours").promised
    };
    let first = promised(&sim);
    assert_eq!(first, sim.config.promise());
    restart(&mut sim, 2, leases_off());
    assert_eq!(promised(&sim), first);
    restart(&mut sim, 2, leases_on().election_ticks(20));
    assert_eq!(promised(&sim), 3 * first);
}

/// Makes all writes of the member durable.
fn sync(sim: &mut Sim, id: u64) {
    sim.node_mut(id).store.sync().expect("no fault");
}

/// After a member has waited for the end of a promise, later starts need not wait again.
#[test]
fn a_promise_that_is_over_is_forgotten() {
    let mut sim = with_lease();
    let promised = |sim: &Sim| {
        let metadata = sim.node(2).store.state().expect("it reads").metadata;
        Metadata::decode(metadata).expect("ours").promised
    };
    let (long, short) = (sim.config.promise(), leases_on().election_ticks(6));

    restart(&mut sim, 2, short.clone());
    for _ in 0..9 {
        sim.tick(2);
        sim.settle();
        assert_eq!(promised(&sim), long, "it may be in force");
    }
    sim.tick(2);
    assert_eq!(promised(&sim), short.promise(), "it promises that itself");

    sim.crash(2, 0);
    assert_eq!(promised(&sim), long, "a crash before the next sync");
    for _ in 0..10 {
        sim.tick(2);
        sim.settle();
    }
    sync(&mut sim, 2);
    assert_eq!(promised(&sim), short.promise());

    sim.cut.push(2);
    restart(&mut sim, 2, leases_off());
    let bound = |sim: &mut Sim| {
        let ticks = (0..100).take_while(|_| {
            let bound = sim.node(2).core.holds_vote_promise();
            sim.tick(2);
            bound
        });
        ticks.count()
    };
    assert_eq!(bound(&mut sim), 6, "100 ms and five ticks for those that were counted badly");

    sync(&mut sim, 2);
    restart(&mut sim, 2, leases_off());
    assert_eq!(bound(&mut sim), 0, "nothing was promised since");
}

/// The next incarnation does not know how much of the promise is left, so it waits for the whole length.
#[test]
fn a_promise_is_kept_by_those_who_start_again_before_it_is_over() {
    let mut sim = with_lease();
    sim.cut.push(1);
    for id in [2, 3] {
        restart(&mut sim, id, leases_off());
        for _ in 0..9 {
            sim.tick(id);
        }
        sim.poll(id);
        sync(&mut sim, id);
        restart(&mut sim, id, leases_off());
    }
    nobody_is_elected_for_ten_ticks(sim);
}

/// The case of a driver that does not call `Recovered::promise`.
#[test]
fn what_is_not_on_disk_is_not_promised() {
    let mut sim = with_lease();
    restart(&mut sim, 2, leases_on().election_ticks(20));
    sim.writes_promises = false;
    restart(&mut sim, 3, leases_on().election_ticks(20)); // its log has the promise for 10 ticks
    sim.core(1).handle_read(7);
    sim.poll(1);

    let mut promises = Vec::new();
    while let Some((from, to, packet)) = sim.net.pop_front() {
        if let Packet::Raft(message) = &packet
            && message.get_msg_type() == MessageType::MsgHeartbeatResponse
        {
            promises.push((from, oarlock_wire::promise(message).as_millis()));
        }
        sim.deliver(from, to, packet);
        for id in 1..=3 {
            sim.persist(id);
        }
    }
    promises.sort_unstable();
    assert_eq!(promises, [(2, 1500), (3, 0)], "a promise that a crash would undo");
}
