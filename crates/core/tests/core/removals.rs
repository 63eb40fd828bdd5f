//! Removals leave a cluster that can elect a leader (O44), and a leader hands over before its own (M6).

use std::assert_matches;

use oarlock_core::{Busy, ProposeError, Role, StepError, Vitals};
use oarlock_membership::record::ConfChangeTransition;
use oarlock_membership::{Change, ChangeEntry};
use oarlock_wire::Refused;

use crate::support::member;
use crate::support::sim::{Sim, elected};

/// Member 1 leads, and has just committed the removal of member 2. Its disk does not hold that commit index yet.
fn committed_removal() -> Sim {
    let mut sim = elected(2);
    let before = sim.core(1).vitals().commit;
    sim.change(1, ChangeEntry::new(Change::Remove(2)));
    sim.deliver_and_write();
    sim.deliver_all();
    assert_eq!(sim.core(1).vitals().commit, before + 1);
    sim
}

#[test]
fn a_removal_is_answered_only_when_its_commit_is_durable() {
    let mut sim = committed_removal();
    while sim.apply(1) {}
    assert!(sim.reports(1).changed.is_empty(), "answered before the commit is durable");
    sim.settle();
    assert_matches!(sim.reports(1).changed[..], [(_, Ok(()))]);
    assert!(sim.reports(2).removed, "the removed member was not told");
}

#[test]
fn no_message_tells_of_a_removal_before_its_commit_is_durable() {
    let mut sim = committed_removal();
    let before = sim.core(2).vitals().commit;
    sim.tick(1);
    sim.propose(1, "an append");
    sim.core(2).handle_read(1);
    sim.poll(2);
    for _ in 0..4 {
        sim.deliver_all();
        sim.persist(2);
    }
    assert_eq!(sim.core(2).vitals().commit, before, "told before the commit is durable");
    assert_eq!(sim.core(2).durable_index(), before + 2, "appends wait for the leader's disk");
}

/// Without `check_quorum` the leader does not step down, so no vote would tell it of the commit.
#[test]
fn a_new_leader_learns_the_commit_of_a_removal_from_a_follower() {
    let joint = ChangeEntry::joint(
        vec![Change::Remove(2), Change::Remove(4)],
        ConfChangeTransition::Explicit,
    );
    let leave = ChangeEntry::joint(Vec::new(), ConfChangeTransition::Auto);
    for (earlier, removal) in [(None, ChangeEntry::new(Change::Remove(4))), (Some(joint), leave)] {
        let mut sim = Sim::new_with(4, 1, |config| config.check_quorum(false));
        sim.elect(1);
        if let Some(earlier) = earlier {
            sim.change(1, earlier);
            sim.settle();
        }
        let index = sim.core(1).vitals().commit + 1;
        sim.change(1, removal);
        sim.deliver_and_write();
        sim.deliver_all();
        sim.work(1);
        sim.net.clear();
        sim.core(3).handle_campaign();
        sim.poll(3);
        for _ in 0..8 {
            if sim.core(3).vitals().role != Role::Leader {
                sim.deliver_and_write();
            }
        }
        let Vitals { role, commit, .. } = sim.core(3).vitals();
        assert_eq!((role, commit, sim.core(1).vitals().commit), (Role::Leader, index - 1, index));

        sim.net.retain(|(_, to, _)| *to == 1);
        sim.cut = vec![2, 4];
        sim.propose(3, "a");
        sim.settle();
        assert_eq!(sim.lines(3), ["a"], "the leader waits for a removed member");
    }
}

#[test]
fn a_leader_hands_over_before_it_is_removed() {
    for (members, caller) in [(2, 1), (2, 2), (3, 1), (3, 3)] {
        let mut sim = elected(members);
        let id = sim.change(caller, ChangeEntry::new(Change::Remove(1)));
        sim.settle(); // no tick passes, so no election timeout either
        assert_eq!(sim.leader(), Some(2), "no successor");
        assert_matches!(sim.reports(caller).changed[..], [(answered, Ok(()))] if answered == id);
        assert!(sim.reports(1).removed);
    }
}

#[test]
fn the_successor_of_a_removed_leader_is_a_voter_that_stays() {
    let mut sim = elected(3);
    let changes = vec![Change::Remove(1), Change::Remove(2)];
    sim.change(1, ChangeEntry::joint(changes, ConfChangeTransition::Implicit));
    sim.settle();
    assert_eq!(sim.leader(), Some(3));
    assert_eq!(sim.reports(3).leader_changes, 2, "member 2 has led in between");
}

#[test]
fn a_removal_that_found_no_successor_tries_another_the_next_time() {
    let mut sim = elected(5);
    sim.cut.push(2);
    let id = sim.change(1, ChangeEntry::new(Change::Remove(1)));
    for _ in 0..10 {
        sim.tick(1);
        sim.settle();
    }
    assert_eq!(sim.reports(1).refused, [(id, ProposeError::Busy(Busy::NoSuccessor))]);
    sim.change(1, ChangeEntry::new(Change::Remove(1)));
    sim.settle();
    assert!(sim.reports(1).removed);
}

/// A member is moved to another machine: the new one is promoted, and the old one is removed at once.
#[test]
fn a_successor_that_still_applies_its_promotion_is_asked_again() {
    let mut sim = elected(1);
    sim.change(1, ChangeEntry::new(Change::AddLearner(member(2))));
    sim.settle();
    sim.join(2, 1);
    sim.tick(1);
    sim.settle();
    sim.change(1, ChangeEntry::new(Change::Promote(2)));

    for _ in 0..4 {
        sim.deliver_and_write();
        while sim.apply(1) {}
    }

    sim.change(1, ChangeEntry::new(Change::Remove(1)));
    for _ in 0..4 {
        sim.deliver_and_write();
    }
    sim.settle();
    sim.tick(1);
    sim.settle();
    assert!(sim.reports(1).removed, "the successor was asked only once");
}

/// Member 2 is about to be elected with its own removal in its log. Member 4 is cut off, and lacks that entry.
fn transferring_to_a_leaving_member() -> Sim {
    let mut sim = elected(4);
    sim.cut.push(4);
    sim.change(1, ChangeEntry::new(Change::Remove(2)));
    sim.deliver_and_write();
    sim.net.retain(|(from, ..)| *from == 2); // without the answer of member 3, the entry is not committed
    assert_eq!(sim.core(1).final_heartbeats(), [], "it leads");
    sim.core(1).handle_transfer(2).expect("member 2 is active");
    sim
}

/// Member 2 has been elected, and has applied its own removal.
fn removed_as_leader() -> Sim {
    let mut sim = transferring_to_a_leaving_member();
    sim.settle();
    assert!(sim.reports(2).removed);
    assert_eq!(sim.core(2).vitals().role, Role::Leader);
    sim
}

/// O19. raft-rs itself would panic when the write is reported as durable.
#[test]
fn a_write_may_finish_after_its_leader_has_applied_its_own_removal() {
    let mut sim = transferring_to_a_leaving_member();
    for _ in 0..10 {
        sim.deliver_and_write();
    }
    sim.propose(2, "in flight");
    while sim.apply(2) {}
    assert!(sim.reports(2).removed);
    assert_eq!(sim.core(2).vitals().role, Role::Leader);
    assert!(sim.persist(2), "no write was in flight");
}

/// O19.
#[test]
fn a_leader_that_removes_itself_stops_and_the_rest_elect_another() {
    let mut sim = removed_as_leader();
    sim.core(2).advance_ticks(100);
    sim.settle();
    sim.member(2).node = None;
    sim.elect(1);
    sim.propose(1, "a");
    sim.settle();
    assert_eq!(sim.node(3).core.configuration().voters().len(), 3);
    assert_eq!(sim.lines(1), ["a"]);
}

/// O19: until it stops, the leader repeats the commit index to members that hold the removal and may not know that it
/// is committed. It sends nothing to the others, which would only keep waiting for it.
#[test]
fn a_leader_that_removed_itself_repeats_it_to_those_who_hold_it() {
    let mut sim = removed_as_leader();
    let Vitals { term, commit, .. } = sim.core(2).vitals();
    let messages = sim.core(2).final_heartbeats();
    let sent: Vec<_> =
        messages.iter().map(|message| (message.to, message.term, message.commit)).collect();
    assert_eq!(sent, [(1, term, commit), (3, term, commit)]);
    assert_eq!(sim.core(1).final_heartbeats(), [], "it was not removed");
    let known = sim.core(1).handle_message(2, messages[0].clone());
    assert!(matches!(known, Err(StepError::Refused(Refused::Removed { from: 2 }))), "{known:?}");
}
