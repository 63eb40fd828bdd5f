//! Commands and reads: what a caller is told, and what has then happened.

use std::assert_matches;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use oarlock_service::raftnode::ProposeError;
use oarlock_service::raftnode::sessions::Limits;
use oarlock_service::{Error, Node, NodeEvent, Service, Unknown};
use serde::{Deserialize, Serialize};

use crate::support::{BOUND, Sites, Tally, fails, leader, started, total, wait_for};

#[test]
fn answered_commands_are_there_after_a_restart() {
    let sites = Sites::new(1);
    for round in 1..=3 {
        let node = &sites.found::<Tally>(1)[0];
        assert_eq!(total(node), round - 1, "a read in the first moment");
        assert_eq!(node.propose(7).wait().expect("it is answered"), round);
    }
}

/// V1. The commands outlast the node's request timeout, and the leader that has appended them.
#[test]
fn commands_take_effect_once_while_leaders_are_cut_off() {
    let sites = Sites::new(3);
    let hasty = |at| sites.at(at).config(|it| it.request_timeout(Duration::from_millis(200)));
    let nodes: Vec<Node<Tally>> = (0..3).map(|at| started(hasty(at).found(&sites.urls))).collect();
    let (next, is_done) = (AtomicU64::new(0), AtomicBool::new(false));

    thread::scope(|scope| {
        for node in nodes.iter().cycle().take(9) {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    node.propose(next.fetch_add(1, Ordering::Relaxed)).wait().expect("V1");
                }
            });
        }
        for _ in 0..3 {
            let (cut, before) = (&nodes[leader(&nodes)], next.load(Ordering::Relaxed));
            wait_for("commands", || (next.load(Ordering::Relaxed) > before + 50).then_some(()));
            cut.handle().pause();
            wait_for("its end", || (cut.handle().leader() != cut.handle().id()).then_some(()));
            leader(&nodes);
            cut.handle().resume();
        }
        is_done.store(true, Ordering::Relaxed);
    });

    let tally = nodes[0].read(Tally::clone).wait().expect("it is confirmed");
    let proposed = next.into_inner();
    assert_eq!((tally.total, tally.counts.len() as u64), (proposed, proposed), "V1");
}

#[test]
fn a_read_shows_what_another_member_has_answered_and_a_stale_one_needs_no_majority() {
    let sites = Sites::new(3);
    let nodes = sites.found::<Tally>(3);
    let (leader, behind) = (leader(&nodes), &nodes[(leader(&nodes) + 1) % 3]);
    behind.handle().pause();
    nodes[leader].propose(1).wait().expect("two are a majority");
    assert_eq!(behind.read_stale(|tally| tally.total).ok(), Some(0));
    let hasty = behind.with_timeout(Duration::from_millis(200));
    fails(hasty.read(|tally| tally.total).wait(), "no majority of the members has confirmed");
    let read = behind.read(|tally| tally.total);
    behind.handle().resume();
    assert_eq!(read.wait().ok(), Some(1));
}

#[test]
fn many_more_commands_than_a_session_holds_run_before_they_are_waited_for() {
    let sites = Sites::new(1);
    let node = &sites.found::<Tally>(1)[0];
    let calls: Vec<_> = (0..5000).map(|number| node.propose(number)).collect();
    wait_for("all of them", || (total(node) == 5000).then_some(()));
    let mut answers: Vec<_> = calls.into_iter().map(|call| call.wait().expect("applied")).collect();
    answers.sort_unstable();
    assert_eq!(answers, Vec::from_iter(1..=5000));
}

#[test]
fn every_call_can_be_awaited_in_a_task() {
    let sites = Sites::new(2);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let task = runtime.spawn(async move {
        let a = sites.at::<Tally>(0).found(&sites.urls[..1]).await?;
        let mut events = a.events();
        while !matches!(events.recv().await, Some(NodeEvent::LeadershipGained { .. })) {}
        a.invite(&sites.urls[1]).await?;
        let b = sites.at::<Tally>(1).join(&sites.urls).await?;
        let number = 7;
        b.propose(number).await?;
        assert_eq!(a.read(|tally| tally.counts[&number]).await?, 1);
        a.backup(sites.root.path().join("backup")).await?;
        b.leave().await?;
        a.stop().await?;
        a.until_end().await
    });
    runtime.block_on(task).expect("no panic").expect("every call succeeds");
}

/// A command takes effect at most once, and once if it is answered (V1).
#[test]
fn without_a_majority_the_outcome_is_unknown_only_if_the_command_was_proposed() {
    let sites = Sites::new(2);
    let slow = |at| sites.at(at).config(|config| config.check_quorum(false));
    let nodes: Vec<Node<Tally>> = (0..2).map(|at| started(slow(at).found(&sites.urls))).collect();
    let (leader, follower) = (&nodes[leader(&nodes)], &nodes[1 - leader(&nodes)]);
    leader.propose(0).wait().expect("it opens a session");
    follower.handle().pause();
    let hasty = |node: &Node<Tally>| node.with_timeout(Duration::from_millis(300));

    // On a slow machine the deadline can pass before the command is proposed, so the log must show it.
    let (before, mut timeout) = (leader.handle().status().last_index, Duration::from_millis(150));
    let proposed = wait_for("the command to be proposed", || {
        timeout *= 2;
        let result = leader.with_timeout(timeout).propose(1).wait();
        (leader.handle().status().last_index > before).then_some(result)
    });
    let unknown = fails(proposed, "outcome unknown: no answer came in time");
    let refused = fails(hasty(follower).propose(2).wait(), "has had no effect");
    assert!(!unknown.is_definite(), "{unknown:?}");
    assert!(refused.is_definite(), "{refused:?}");

    follower.handle().resume();
    follower.propose(3).wait().expect("the majority is back");
    let counts = leader.read(|tally| tally.counts.clone()).wait().expect("it is confirmed");
    assert!(counts.values().all(|count| *count == 1) && !counts.contains_key(&2), "{counts:?}");
}

#[test]
fn a_command_is_definitely_refused_while_no_leader_is_known() {
    let sites = Sites::new(2);
    let node = {
        let mut nodes = sites.found::<Tally>(2);
        nodes[0].propose(1).wait().expect("it opens a session");
        nodes.remove(0)
    };
    wait_for("the leader's end", || (node.handle().leader() == 0).then_some(()));
    let refused = node.with_timeout(Duration::from_millis(100)).propose(2).wait();
    assert!(matches!(refused, Err(Error::Refused(ProposeError::NoLeader))), "{refused:?}");
}

/// A command takes effect at most once, and once if it is answered (V1).
#[test]
fn a_forgotten_session_gives_an_unknown_outcome_and_no_repetition() {
    let sites = Sites::new(1);
    let node = &sites.found::<Tally>(1)[0];
    node.propose(1).wait().expect("it opens a session");
    node.handle().limit_sessions(Limits::new(1, 1024, 1 << 20)).wait().expect("a limit");
    node.handle().open_session().wait().expect("it takes the place of the first");
    let forgotten = node.propose(2).wait();
    assert!(matches!(forgotten, Err(Error::OutcomeUnknown(Unknown::SessionForgotten))), "V1");
    assert_eq!(node.propose(3).wait().ok(), Some(2), "the next command has a new session");
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Fragile(u32);

#[derive(Serialize, Deserialize)]
enum Risk {
    Harmless(String),
    /// serde leaves the field out, and then misses it.
    Unreadable {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        list: Vec<u8>,
    },
    Panic,
}

impl Service for Fragile {
    type Command = Risk;
    type Output = u32;
    fn apply(&mut self, risk: Risk) -> u32 {
        self.0 += 1;
        assert!(!matches!(risk, Risk::Panic), "as ordered");
        self.0
    }
}

/// A command is proposed only if it comes back unchanged (V3).
#[test]
fn a_command_that_is_unreadable_or_too_large_is_refused_and_ends_no_member() {
    let sites = Sites::new(1);
    let small = sites.at::<Fragile>(0).config(|config| config.max_request_bytes(4096));
    let node = started(small.found(&sites.urls));
    let unreadable = node.propose(Risk::Unreadable { list: Vec::new() }).wait();
    assert!(matches!(&unreadable, Err(Error::Encoding { .. })), "V3: {unreadable:?}");
    fails(unreadable, "missing field `list`");
    let large = node.propose(Risk::Harmless("x".repeat(5000))).wait();
    assert!(matches!(large, Err(Error::Refused(ProposeError::TooLarge { .. }))), "{large:?}");
    let encoded = node.encode(&Risk::Harmless(String::new())).expect("it is readable");
    node.handle().propose(encoded).wait().expect("it is applied");
    assert_eq!(node.propose(Risk::Harmless(String::new())).wait().ok(), Some(2));
}

/// No member skips a command, or a part of one (V2).
#[test]
fn an_entry_that_cannot_be_read_ends_the_member_at_every_start() {
    let sites = Sites::new(1);
    let node = sites.found::<Tally>(1).remove(0);
    node.propose(1).wait().expect("it is applied");
    node.handle().propose("no command").wait().expect_err("V2");
    fails(node.until_end().wait(), "the command cannot be read: it was not written by");
    assert!(fails(node.propose(2).wait(), "failed at index").is_definite());
    fails(node.read(|_| ()).wait(), "failed at index");
    drop(node);
    fails(sites.found::<Tally>(1)[0].until_end().wait(), "the command cannot be read");
}

#[test]
fn a_panic_in_apply_ends_the_member_and_hides_the_half_changed_state() {
    let sites = Sites::new(1);
    let node = &sites.found::<Fragile>(1)[0];
    assert!(!fails(node.propose(Risk::Panic).wait(), "as ordered").is_definite());
    assert_matches!(node.read_stale(|state| state.0), Err(Error::Panicked));
}

#[test]
fn dropping_the_last_clone_ends_waiting_commands_and_frees_directory_and_port() {
    let sites = Sites::new(2);
    for _ in 0..3 {
        let node = started(sites.at::<Tally>(0).found(&sites.urls)).with_timeout(10 * BOUND);
        let call = node.propose(1);
        drop(node);
        assert!(fails(call.wait(), "the member has ended: stopped").is_definite());
    }
}

/// No session is opened within the node's own timeout.
#[test]
fn a_command_is_answered_although_commits_outlast_the_request_timeout() {
    let sites = Sites::new(1);
    let setup =
        sites.at::<Tally>(0).config(|config| config.request_timeout(Duration::from_micros(1)));
    let node = started(setup.found(&sites.urls));
    assert_eq!(node.propose(1).wait().expect("later attempts wait longer"), 1);
}

/// A read holds up the state machine, so the entries are late, and none is lost.
#[test]
fn a_command_is_appended_once_however_late_its_answer_is() {
    let (sites, request_timeout) = (Sites::new(3), Duration::from_millis(50));
    let hasty = |at| sites.at(at).config(|it| it.request_timeout(request_timeout));
    let nodes: Vec<Node<Tally>> = (0..3).map(|at| started(hasty(at).found(&sites.urls))).collect();

    for node in &nodes {
        node.propose(0).wait().expect("it opens a session");
        let before = node.handle().stats().proposals;
        let (is_held, is_proposed) = (Barrier::new(2), Barrier::new(2));
        let calls = thread::scope(|scope| {
            scope.spawn(|| node.read_stale(|_| (is_held.wait(), is_proposed.wait())));
            is_held.wait();
            let calls: Vec<_> = (1..=10).map(|number| node.propose(number)).collect();
            thread::sleep(6 * request_timeout);
            is_proposed.wait();
            calls
        });

        for call in calls {
            call.wait().expect("its first entry answers");
        }
        assert_eq!(node.handle().stats().proposals - before, 10, "commands were repeated (O54)");
    }
    assert_eq!(total(&nodes[0]), 33);
}
