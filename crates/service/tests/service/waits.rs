//! Waits for the state and for leadership, and work that is fenced by a term.

use std::assert_matches;
use std::time::Duration;

use oarlock_service::Error;
use oarlock_service::raftnode::error::WaitError;

use crate::support::{BOUND, Sites, Tally, leader, total, wait_for};
use crate::versions::{New, NewCommand};

#[test]
fn a_wait_resolves_when_its_condition_holds_on_any_member() {
    let sites = Sites::new(3);
    let nodes = sites.found::<Tally>(3);
    let wait = |node: usize, total| {
        nodes[node].wait_for(move |it| (it.total >= total).then_some(it.total))
    };
    let waits: Vec<_> = (1..=300).map(|total| (total, wait(total as usize % 3, total))).collect();
    drop(wait(0, u64::MAX));
    let calls: Vec<_> = (0..300).map(|number| nodes[0].propose(number)).collect();
    for ((total, wait), call) in waits.into_iter().zip(calls) {
        assert_matches!(call.wait(), Ok(_));
        assert_matches!(wait.wait(), Ok(seen) if seen >= total);
    }
    assert_eq!(wait(1, 300).wait().ok(), Some(300), "it holds already");
}

#[test]
fn a_wait_ends_at_its_timeout_by_its_panic_and_with_its_member() {
    let sites = Sites::new(1);
    let node = sites.found::<Tally>(1).remove(0);
    let never = node.wait_for(|_| None::<()>);
    let late = node.with_timeout(Duration::from_millis(20)).wait_for(|_| None::<()>).wait();
    assert!(matches!(late, Err(Error::Wait(WaitError::TimedOut))), "{late:?}");
    let panicked = node.wait_for(|_| -> Option<()> { panic!("a bug of the condition") }).wait();
    assert!(matches!(panicked, Err(Error::Panicked)), "{panicked:?}");
    assert_eq!(node.propose(1).wait().ok(), Some(1));
    node.stop().wait().expect("it stops");
    assert_matches!(never.wait(), Err(Error::Ended(_)));
    assert_matches!(node.leadership().wait(), Err(Error::Ended(_)));
}

#[test]
fn a_wait_for_leadership_does_not_keep_its_member_running() {
    let sites = Sites::new(3);
    let node = sites.at::<Tally>(0).found(&sites.urls).wait().expect("it starts");
    let leadership = node.leadership();
    drop(node);
    assert_matches!(leadership.wait(), Err(Error::Ended(_)));
}

/// A `Leadership` acts only in its term (V11).
#[test]
fn a_former_leader_is_fenced_also_when_it_leads_again() {
    let sites = Sites::new(3);
    let nodes = sites.found::<Tally>(3);
    total(&nodes[0]);
    let (first, other) = (&nodes[leader(&nodes)], &nodes[(leader(&nodes) + 1) % 3]);
    let (old, next) = (first.leadership().wait().expect("it leads"), other.leadership());
    assert_eq!(old.propose(1).wait().ok(), Some(1));
    let (lost, waiting) = (old.until_lost(), old.wait_for(|_| None::<()>));

    wait_for("a handover", || first.handle().transfer_leader(other.handle().id()).wait().ok());
    let next = next.wait().expect("it leads");
    lost.wait().expect("it notices");
    assert_matches!(waiting.wait(), Err(Error::LeadershipLost { term }) if term == old.term);
    assert_eq!((next.term > old.term, next.read_stale(|it| it.total).ok()), (true, Some(1)));

    wait_for("a handover", || other.handle().transfer_leader(first.handle().id()).wait().ok());
    let again = first.leadership().wait().expect("it leads");
    let fenced = old.with_timeout(BOUND).propose(2).wait();
    assert!(
        matches!(&fenced, Err(error @ Error::LeadershipLost { .. }) if error.is_definite()),
        "V11: {fenced:?}"
    );
    assert_eq!(again.propose(3).wait().ok(), Some(2));
}

#[test]
fn the_first_leader_s_command_waits_for_its_version() {
    let sites = Sites::new(1);
    let node = sites.found::<New>(1).remove(0);
    let leader = node.leadership().wait().expect("it leads");
    drop(leader.propose(NewCommand::Add { step: 2, twice: true })); // which cancels nothing
    assert_eq!(leader.propose(NewCommand::Add { step: 1, twice: true }).wait().ok(), Some(6));
    node.stop().wait().expect("it stops");
    for _ in 0..2 {
        leader.until_lost().wait().expect("it has ended");
    }
}

#[test]
fn a_member_is_ready_only_while_it_votes_and_reaches_a_majority() {
    let sites = Sites::new(2);
    let mut nodes = sites.found::<Tally>(2);
    wait_for("readiness", || nodes.iter().all(|node| node.ready().wait().is_ok()).then_some(()));

    let follower = nodes.remove(1 - leader(&nodes));
    nodes[0].handle().demote(follower.handle().id()).wait().expect("it becomes a learner");
    wait_for("a learner", || {
        matches!(follower.ready().wait(), Err(Error::NotReady { .. })).then_some(())
    });

    drop(nodes);
    assert!(matches!(follower.ready().wait(), Err(Error::Read(_))));
}
