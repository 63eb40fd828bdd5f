//! A member reports a replay that builds another state than it had, and no other replay (O30, V10).

use std::time::Duration;

use oarlock_service::{Node, Service, Setup};
use serde::{Deserialize, Serialize};

use crate::reports;
use crate::support::{BOUND, Sites, started, until};

const INTERVAL: Duration = Duration::from_millis(300);

/// An account, before and after the fix that refuses an overdraft.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Account<const IS_FIXED: bool, const V: u32 = 0>(i64);

impl<const IS_FIXED: bool, const V: u32> Service for Account<IS_FIXED, V> {
    type Command = i64;
    type Output = ();
    const VERSION: u32 = V;
    fn apply(&mut self, amount: i64) {
        if !IS_FIXED || self.0 + amount >= 0 {
            self.0 += amount;
        }
    }
}

fn setup<S: Service>(sites: &Sites, site: usize) -> Setup<S> {
    reports::record();
    sites.at(site).config(|config| config.comparison_interval(INTERVAL))
}

fn start<S: Service>(sites: &Sites) -> Vec<Node<S>> {
    let calls: Vec<_> =
        (0..sites.urls.len()).map(|site| setup(sites, site).found(&sites.urls)).collect();
    calls.into_iter().map(started).collect()
}

/// Applies a command, and waits until the log of each member holds its answer to a later comparison.
fn apply_and_compare<S: Service<Command = i64>>(nodes: &[Node<S>], amount: i64) {
    let before = nodes[0].handle().read_index().wait().unwrap_or_default();
    nodes[0].propose(amount).wait().expect("it is applied");
    let applied = nodes[0].handle().read_index().wait().expect("it is confirmed");

    // A sole member may have compared already, and then compares no more.
    let after = if nodes.len() == 1 { before } else { applied };
    for node in nodes {
        until("a comparison", || {
            let known = node.handle().comparison();
            (known.index > after && known.answered.contains(&node.handle().id())).then_some(())
        });
    }
}

/// Waits until the member has written no entry for three intervals.
fn until_idle<S: Service>(node: &Node<S>) {
    until("V10: an idle member that writes nothing", || {
        let last_index = node.handle().status().last_index;
        std::thread::sleep(3 * INTERVAL);
        (node.handle().status().last_index == last_index).then_some(())
    });
}

fn reports_of<S: Service>(node: &Node<S>) -> Vec<String> {
    reports::take(&["replay", &format!("(id {:x})", node.handle().id())])
}

#[test]
fn a_fix_that_changes_old_commands_is_reported_once_by_each_member() {
    for members in [1, 3] {
        let sites = Sites::new(members);
        let old = start::<Account<false>>(&sites);
        apply_and_compare(&old, 100); // this comparison does not show the fix
        apply_and_compare(&old, -150);
        if members == 1 {
            until_idle(&old[0]);
        }
        drop(old);

        let new = start::<Account<true>>(&sites);
        apply_and_compare(&new, 1);
        for node in &new {
            assert_eq!(node.read(|account| account.0).wait().ok(), Some(101), "it goes on");
            assert_eq!(node.handle().comparison().difference, None);
            let found = until("O30: the report of the replay", || {
                Some(reports_of(node)).filter(|found| !found.is_empty())
            });
            assert_eq!(found.len(), 1, "{found:?}");
        }
    }
}

/// A limit of V10, which the report has to name.
#[test]
fn the_replay_is_checked_against_the_last_hash_whichever_program_took_it() {
    /// The reports of a start that goes on to take a hash of its own.
    fn run<S: Service<Command = i64>>(sites: &Sites, amount: i64) -> Vec<String> {
        let nodes = start::<S>(sites);
        apply_and_compare(&nodes, amount);
        until_idle(&nodes[0]);
        reports_of(&nodes[0])
    }
    let sites = Sites::new(1);
    run::<Account<false>>(&sites, -50);

    assert_eq!(run::<Account<true>>(&sites, 1).len(), 1, "the changed program");
    assert_eq!(run::<Account<true>>(&sites, 1), [""; 0], "its second start");

    let earlier = run::<Account<false>>(&sites, 1);
    assert!(matches!(&earlier[..], [line] if line.contains("whichever program")), "{earlier:?}");
    assert_eq!(run::<Account<false>>(&sites, 1), [""; 0], "the earlier program's second start");
}

#[test]
fn a_sole_member_compares_only_after_a_command_and_a_sound_replay_is_not_reported() {
    let sites = Sites::new(1);
    let first = start::<Account<false>>(&sites);
    apply_and_compare(&first, 100);
    first[0].handle().snapshot_now(BOUND).wait().expect("a snapshot");
    apply_and_compare(&first, -150);
    until_idle(&first[0]);
    first[0].propose(7).wait().expect("it is applied");
    drop(first);

    let second = start::<Account<false>>(&sites);
    apply_and_compare(&second, 1);
    until_idle(&second[0]);
    drop(second);

    let idle = start::<Account<false>>(&sites);
    idle[0].read(|_| ()).wait().expect("it has replayed its log");
    until_idle(&idle[0]);
    drop(idle);

    // A raised version is not covered, and gives no fingerprint while it is held back.
    let held = started(setup::<Account<true, 1>>(&sites, 0).max_version(0).found(&sites.urls));
    held.read(|_| ()).wait().expect("it has replayed its log");
    until_idle(&held);
    let found = reports::take(&[&format!("(id {:x})", held.handle().id())]);
    let is_alarm = |line: &&String| line.contains("replay") || line.contains("fingerprint");
    assert_eq!(found.iter().find(is_alarm), None, "V10: a false alarm");
}
