//! Members notice that their states differ, and raise no false alarm (V10).

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use oarlock_service::{Node, NodeEvent, Service};
use serde::{Deserialize, Serialize};

use crate::support::{BOUND, Sites, event, started, wait_for};
use crate::versions::{New, NewCommand, Old, OldCommand};

fn compared<S: Service>(sites: &Sites, site: usize) -> Node<S> {
    let setup = sites.at(site).config(|config| {
        assert!(
            format!("{config:?}").contains("comparison_interval: 60s"),
            "V10: it is on by default"
        );
        config.comparison_interval(Duration::from_secs(1))
    });
    started(setup.found(&sites.urls))
}

/// Waits for a comparison that begins after this call, and has at least `answers` answers.
fn assert_equal<S: Service>(node: &Node<S>, answers: usize) {
    let begun = node.handle().read_index().wait().unwrap_or(node.handle().vitals().commit);
    let comparison = wait_for("a comparison", || {
        Some(node.handle().comparison())
            .filter(|it| it.index > begun && it.answered.len() >= answers)
    });
    assert_eq!(comparison.difference, None, "V10: a false alarm");
}

static CALLS: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Numbers(HashSet<u64>);

impl Service for Numbers {
    /// Whether one of three members gets another result.
    type Command = bool;
    type Output = HashSet<u64>;
    fn apply(&mut self, is_random: bool) -> HashSet<u64> {
        let is_odd_one = is_random && CALLS.fetch_add(1, Ordering::Relaxed) == 0;
        self.0.extend(0..100 + u64::from(is_odd_one));
        self.0.clone()
    }
}

#[test]
fn a_member_that_differs_is_named_and_the_order_of_hashes_is_no_difference() {
    let sites = Sites::new(3);
    let nodes = [0, 1, 2].map(|site| compared::<Numbers>(&sites, site));
    nodes[0].propose(false).wait().expect("it is applied");
    assert_equal(&nodes[0], 3);
    nodes[0].propose(true).wait().expect("it is applied");
    let odd = nodes.iter().find(|node| !matches!(node.read(|it| it.0.len()).wait(), Ok(100)));
    for node in &nodes {
        // A comparison that lacks a voter's answer says so, and a later one decides.
        let alarm = event(
            node,
            |event| matches!(event, NodeEvent::StatesDiffer(found) if found.unanswered.is_empty()),
        );
        let NodeEvent::StatesDiffer(difference) = alarm else { unreachable!() };
        assert_eq!(difference.members, [odd.expect("one differs").handle().id()]);
        assert!(node.handle().status().comparison.difference.is_some());
    }
}

#[test]
fn a_rolling_upgrade_raises_no_alarm() {
    let sites = Sites::new(3);
    let [a, b, c] = [0, 1, 2].map(|site| compared::<Old>(&sites, site));
    a.propose(OldCommand::Add { step: 1 }).wait().expect("it is applied");
    drop(c);
    let c = compared::<New>(&sites, 2);
    c.propose(NewCommand::Add { step: 2, twice: false }).wait().expect("an old command");
    for _ in 0..3 {
        assert_equal(&a, 2);
    }
    assert!(
        !a.handle().comparison().answered.contains(&c.handle().id()),
        "V10: it has another type"
    );
    drop((a, b));
    let _others = [0, 1].map(|site| compared::<New>(&sites, site));
    c.propose(NewCommand::Reset).wait().expect("a new command");
    assert_equal(&c, 3);
}

/// Its rule depends on the program, and not on the version.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Scaled<const FACTOR: u64>(u64);

impl<const FACTOR: u64> Service for Scaled<FACTOR> {
    type Command = u64;
    type Output = ();
    fn apply(&mut self, step: u64) {
        self.0 += FACTOR * step;
    }
}

/// A restart brings back the entries that were compacted, as far as the log's files still hold them.
#[test]
fn a_new_member_copies_the_state_of_a_leader_that_has_started_from_a_snapshot() {
    let sites = Sites::new(2);
    let old = sites.found::<Scaled<1>>(1).remove(0);
    old.propose(5).wait().expect("it is applied");
    old.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    drop(old);
    let leader = sites.found::<Scaled<2>>(1).remove(0);
    assert_eq!(
        sites.grow(&leader, 1).read(|it| it.0).wait().ok(),
        Some(5),
        "it has replayed the log"
    );
}
