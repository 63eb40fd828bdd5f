//! A group with a healthy majority accepts writes despite a stuck leader (O45), a removed parent (H13), or a joint
//! configuration (H4).

use oarlock_host::raftnode::membership::{Change, ChangeEntry, ChangeRequest, Member};
use oarlock_host::{Awaited, host_of};

use super::cases::enter_joint;
use super::last_copies::{
    CHILD, LONG, MIDDLE, PARENT, assert_child_serves, awaited, delete, with_key,
};
use super::site::{Site, TIMEOUT};

#[track_caller]
fn assert_another_voter_takes_over(site: &mut Site) {
    site.until("the stuck leader has handed over (O45)", |it| {
        it.leader(PARENT).is_some_and(|leader| host_of(leader.id()) != 1)
    });
    site.command(2, PARENT, &[7]);
}

#[test]
fn a_move_completes_although_the_leaders_state_machine_hangs() {
    for (from, has_learner) in [(1, false), (3, false), (1, true), (3, true)] {
        let mut site = with_key(4, 3);
        let moved = site.host(2).move_member(PARENT, from, 4, TIMEOUT);
        if has_learner {
            let leader = site.node(1, PARENT).expect("it runs");
            site.until("the learner is added", |_| leader.cluster().members().len() == 4);
        }
        site.stalled.insert(1);
        site.steps(10);
        site.command(2, PARENT, &[6]);
        assert_another_voter_takes_over(&mut site);
        site.wait(moved).expect("a majority is healthy");
        site.command(4, PARENT, &[8]);
    }
}

#[test]
fn a_stuck_leader_hands_over_during_a_removal_or_a_joint_change() {
    let new = Member::new(1 << 32 | 5, ["http://5.host.invalid:1"]);
    for request in [
        ChangeRequest::new(Change::Remove(3)),
        ChangeRequest::new(Change::Remove(1)),
        ChangeRequest::joint(vec![Change::AddVoter(new), Change::Remove(3)]),
    ] {
        let mut site = with_key(5, 4);
        site.stalled.insert(1);
        let _change = site.node(2, PARENT).expect("it runs").request_change(request);
        assert_another_voter_takes_over(&mut site);
    }
}

/// The successor needs the stuck member's vote, and that member votes only after applying the change (O7).
#[test]
fn two_voters_complete_a_move_once_their_leaders_stall_ends() {
    let mut site = with_key(3, 2);
    site.stalled.insert(1);
    let moved = site.host(2).move_member(PARENT, 1, 3, TIMEOUT);
    site.steps(LONG);
    site.stalled.clear();
    site.wait(moved).expect("all are healthy");
    site.command(3, PARENT, &[7]);
}

/// Otherwise a rolling restart would wait for ever, and the alert on stuck followers would never end.
#[test]
fn a_follower_is_no_longer_reported_as_stuck_once_it_has_caught_up_or_left() {
    // With some delay, the follower catches up completely between two ticks of its leader.
    for (is_removed, delay) in [(false, 0), (false, 1), (false, 2), (false, 3), (true, 0)] {
        let mut site = with_key(4, 4);
        let leader = site.node(1, PARENT).expect("it runs");
        site.stalled.insert(2);
        site.wait(leader.change_members(Change::Remove(4))).expect("all run");
        site.steps(10);
        site.command(1, PARENT, &[7]);
        site.until("it is stuck", |_| leader.followers_stuck().contains_key(&2));

        if is_removed {
            site.wait(leader.change_members(Change::Remove(2))).expect("a majority is healthy");
        }
        site.steps(delay);

        site.stalled.clear();
        site.start(2);
        site.until("the report ends (H24)", |_| leader.followers_stuck().is_empty());
        site.until("all voters serve (H24)", |it| it.host(1).status().short_of_copies.is_empty());
    }
}

/// Hosts 1 and 3 are a majority of the outgoing voters. The incoming voters have no majority until host 4 starts.
#[test]
fn an_outgoing_voter_stays_until_its_group_has_left_the_joint_configuration() {
    for restarts in [false, true] {
        let mut site = with_key(4, 3);
        site.stop(4);
        let new = Member::new(1 << 32 | 4, ["http://4.host.invalid:1"]);
        let leader = site.node(1, PARENT).expect("it runs");
        let entered =
            leader.request_change(enter_joint(vec![Change::AddVoter(new), Change::Remove(3)]));
        site.wait(entered).expect("the old voters run");
        site.lose(&[2]);

        if restarts {
            site.start(1);
            site.start(3);
        }
        site.steps(LONG);
        assert_eq!(site.host(3).groups(), [PARENT], "the outgoing voter is destroyed (H4)");

        site.start(4);
        site.command(1, PARENT, &[7]);
        let left =
            site.node(1, PARENT).expect("it runs").request_change(ChangeEntry::leave_joint());
        site.wait(left).expect("it has a leader");
        site.until("the outgoing voter has left", |it| it.host(3).groups().is_empty());
    }
}

/// Host 2 is down, and has missed the split.
fn split_without_host_2() -> Site {
    let mut site = with_key(4, 3);
    site.stop(2);
    site.command(1, PARENT, &[MIDDLE, CHILD]);
    assert_child_serves(&mut site, 3);
    site
}

fn await_removals(site: &mut Site) {
    site.until("the removed members have left (H13)", |it| {
        it.processes.values().all(|process| process.host().status().removals == 0)
    });
}

/// Only host 4 has a final proof, and the member on host 2 has never heard of a member there.
#[test]
fn a_removed_parent_gets_the_final_proof_from_a_host_outside_its_configuration() {
    for is_deleted in [true, false] {
        let mut site = split_without_host_2();
        site.wait(site.host(1).move_member(PARENT, 3, 4, TIMEOUT)).expect("a majority runs");
        site.until("the parent has left host 3", |it| it.host(3).groups() == [CHILD]);

        if is_deleted {
            delete(&mut site, 1);
        } else {
            for host in [1, 4] {
                site.host(host).remove(PARENT).expect("it exists");
            }
        }

        await_removals(&mut site);
        site.lose(&[1]);
        site.start(4);
        site.start(2);
        if !is_deleted {
            site.host(2).remove(PARENT).expect("it exists");
        }
        assert_child_serves(&mut site, 2);
        await_removals(&mut site);
    }
}

/// H13's limit: the parent has shrunk to hosts 1 and 2, so no host has a final proof.
#[test]
fn a_child_serves_once_a_removed_parent_without_a_majority_is_discarded() {
    let mut site = with_key(3, 3);
    site.partition(&[2]);
    site.command(1, PARENT, &[MIDDLE, CHILD]);
    let removal = site.node(1, PARENT).expect("it runs").change_members(Change::Remove(3));
    site.wait(removal).expect("a majority runs");
    site.until("the parent has left host 3", |it| it.host(3).groups() == [CHILD]);
    delete(&mut site, 1);
    site.lose(&[1]);
    site.partition(&[]);
    site.steps(LONG);
    assert_eq!(awaited(&site, 2), [Awaited::Majority { hosts: vec![1] }]);
    assert!(site.leader(CHILD).is_none());
    site.host(2).discard_unapplied(PARENT).expect("it waits");
    assert_child_serves(&mut site, 2);
}

/// H13's limit: no invitation starts a member that its group has begun to remove.
#[test]
fn a_rescue_frees_a_joint_configuration_that_needs_a_voter_which_has_never_started() {
    let mut site = split_without_host_2();
    delete(&mut site, 1);
    await_removals(&mut site);
    let new = Member::new(2 << 32 | 4, ["http://4.host.invalid:1"]);
    let changes = vec![Change::AddVoter(new), Change::Remove(1 << 32 | 2)];
    site.steps(LONG);
    let entered = site.node(1, CHILD).expect("it runs").request_change(enter_joint(changes));
    site.wait(entered).expect("a majority runs");
    site.lose(&[3]);
    site.start(2);
    site.steps(LONG);
    assert!(site.leader(CHILD).is_none());
    site.rescue(1).expect("H17");
    assert_child_serves(&mut site, 1);
}
