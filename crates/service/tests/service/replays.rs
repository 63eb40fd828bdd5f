//! A member does not start if its replay builds another state than it had. Every other replay starts (V14).

use std::collections::HashSet;
use std::time::Duration;

use oarlock_service::raftnode::membership::ProposalId;
use oarlock_service::raftnode::raft::eraftpb::Entry;
use oarlock_service::raftnode::storage::{LogBatch, LogStore, WalOptions};
use oarlock_service::raftnode::wire::{ComparisonStep, Payload};
use oarlock_service::{Error, Node, Service, Setup};
use serde::{Deserialize, Serialize};

use crate::reports;
use crate::support::{BOUND, Sites, fails, started, wait_for};

const INTERVAL: Duration = Duration::from_millis(300);

/// An account, before and after the fix that refuses an overdraft.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Account<const IS_FIXED: bool, const V: u32 = 0>(pub(crate) i64);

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

pub(crate) fn setup<S: Service>(sites: &Sites, site: usize) -> Setup<S> {
    reports::record();
    sites.at(site).config(|config| config.comparison_interval(INTERVAL))
}

fn start<S: Service>(sites: &Sites) -> Vec<Node<S>> {
    let calls: Vec<_> =
        (0..sites.urls.len()).map(|site| setup(sites, site).found(&sites.urls)).collect();
    calls.into_iter().map(started).collect()
}

/// Applies a command, and waits until the log of each member holds its answer to a later comparison.
pub(crate) fn apply_and_compare<S: Service<Command = i64>>(nodes: &[Node<S>], amount: i64) {
    let before = nodes[0].handle().read_index().wait().unwrap_or_default();
    nodes[0].propose(amount).wait().expect("it is applied");
    let applied = nodes[0].handle().read_index().wait().expect("it is confirmed");

    // A sole member may have compared already, and then compares no more.
    let after = if nodes.len() == 1 { before } else { applied };
    for node in nodes {
        wait_for("a comparison", || {
            let known = node.handle().comparison();
            (known.index > after && known.answered.contains(&node.handle().id())).then_some(())
        });
    }
}

/// Waits until the member has written no entry for three intervals.
fn until_idle<S: Service>(node: &Node<S>) {
    wait_for("V10: an idle member that writes nothing", || {
        let last_index = node.handle().status().last_index;
        std::thread::sleep(3 * INTERVAL);
        (node.handle().status().last_index == last_index).then_some(())
    });
}

fn reports_of<S: Service>(node: &Node<S>) -> Vec<String> {
    reports::take(&["replay", &format!("(id {:x})", node.handle().id())])
}

/// Starts a member with the fix, which is refused. Returns the entry that the error names.
fn refused(setup: Setup<Account<true>>, sites: &Sites) -> u64 {
    // These settings would take a snapshot after each entry of the replay.
    let eager = setup.config(|config| config.snapshot_count(1));
    let error = fails(eager.found(&sites.urls).wait(), "start the earlier program again");
    let Error::Replay { index } = error else { panic!("V14: {error:?}") };
    assert!(error.to_string().contains(&format!("`Setup::accept_replay({index})`")), "{error}");
    index
}

#[test]
fn a_fix_that_changes_old_commands_does_not_start_and_the_earlier_program_does() {
    for members in [1, 3] {
        let sites = Sites::new(members);
        let old = start::<Account<false>>(&sites);
        apply_and_compare(&old, 100); // this comparison does not show the fix
        apply_and_compare(&old, -150);
        drop(old);

        for site in (0..members).chain(0..members) {
            refused(setup(&sites, site), &sites);
        }
        for node in &start::<Account<false>>(&sites) {
            assert_eq!(node.read(|account| account.0).wait().ok(), Some(-50), "V14");
        }
    }
}

/// The regular comparison is a minute away, and a snapshot has covered all earlier commands.
#[test]
fn a_graceful_stop_leaves_a_hash_for_the_next_replay() {
    for members in [1, 3] {
        let sites = Sites::new(members);
        let old = start_with_long_waits(&sites);
        old[0].propose(100).wait().expect("it is applied");
        old[0].handle().snapshot_now(BOUND).wait().expect("a snapshot");
        old[0].propose(-150).wait().expect("it is applied");

        old[0].stop().wait().expect("it stops");
        drop(old);
        let fixed = sites.at::<Account<true>>(0).found(&sites.urls).wait();
        assert!(matches!(fixed, Err(Error::Replay { .. })), "V14: {fixed:?}");
    }
}

/// A stop waits for its hash for an election timeout, which a busy machine must not use up.
fn start_with_long_waits(sites: &Sites) -> Vec<Node<Account<false>>> {
    let setup = |site| sites.at(site).config(|config| config.election_ticks(100));
    let calls: Vec<_> = (0..sites.urls.len()).map(|site| setup(site).found(&sites.urls)).collect();
    let nodes: Vec<_> = calls.into_iter().map(started).collect();
    wait_for("the level", || (nodes[0].handle().levels().library >= 2).then_some(()));
    nodes
}

#[test]
fn a_stop_compares_only_after_a_command_and_ends_without_a_majority() {
    let last_index = |sites: &Sites| {
        let log = WalOptions::new(sites.dir(0)).open().expect("the member is stopped");
        log.state().expect("readable").last_index
    };
    let sites = Sites::new(1);
    let idle = start::<Account<false>>(&sites).remove(0);
    apply_and_compare(std::slice::from_ref(&idle), 1);
    until_idle(&idle);
    let before = idle.handle().status().last_index;
    idle.stop().wait().expect("it stops");
    assert_eq!(last_index(&sites), before, "V14: the state was compared already");

    let sites = Sites::new(2);
    let mut nodes = sites.found::<Account<false>>(2);
    nodes[0].propose(1).wait().expect("it is applied");
    nodes.pop();
    nodes[0].stop().wait().expect("V14: it does not wait for ever");
}

#[test]
fn the_call_that_the_error_names_accepts_that_replay_and_no_later_one() {
    let sites = Sites::new(1);
    apply_and_compare(&start::<Account<false>>(&sites), -50);
    let index = refused(setup(&sites, 0), &sites);
    assert_eq!(refused(setup(&sites, 0).accept_replay(index + 1), &sites), index);

    let accepted = started(sites.at::<Account<true>>(0).accept_replay(index).found(&sites.urls));
    assert!(accepted.handle().status().snapshot_index >= index, "V14: the start takes a snapshot");
    drop(accepted);

    let earlier = start::<Account<false>>(&sites);
    assert_eq!(earlier[0].read(|account| account.0).wait().ok(), Some(0), "it is final");
    apply_and_compare(&earlier, -7);
    drop(earlier);
    assert!(refused(setup(&sites, 0).accept_replay(index), &sites) > index, "V14");
}

/// Appends a comparison to the log of a stopped sole member, which answers it with a wrong hash.
fn append_answer(sites: &Sites, member: u64, unordered: Option<u64>) {
    let mut log = WalOptions::new(sites.dir(0)).open().expect("the member is stopped");
    let state = log.state().expect("readable");
    let index = state.last_index + 1;
    let steps = [
        ComparisonStep::Begin,
        ComparisonStep::Answer { index, fingerprint: 1, unordered, decides_in: None },
    ];

    let entries = (index..).zip(steps).map(|(index, step)| {
        let id = ProposalId { origin: member, incarnation: 1, sequence: 1000 + index };
        let data = Payload::Comparison { id, step }.encode().to_vec().into();
        Entry { index, term: state.hard_state.term, data, ..Entry::default() }
    });
    let entries: Vec<_> = entries.collect();
    log.append(&LogBatch { entries: &entries, ..LogBatch::default() }).expect("room");
    Box::new(log).close().expect("a working disk");
}

#[test]
fn the_hash_of_an_earlier_release_is_only_reported_and_a_late_check_ends_the_member() {
    for unordered in [None, Some(1)] {
        let sites = Sites::new(1);
        let first = sites.found::<Account<false>>(1).remove(0);
        first.propose(5).wait().expect("it is applied");
        let id = first.handle().id();
        drop(first);
        append_answer(&sites, id, unordered);

        let second = setup::<Account<false>>(&sites, 0).found(&sites.urls).wait();
        let read =
            second.and_then(|node| node.with_timeout(BOUND).read(|account| account.0).wait());
        if unordered.is_some() {
            fails(read, "accept_replay");
        } else {
            assert_eq!(read.ok(), Some(5), "V14");
            assert_eq!(reports::take(&["may have built", &format!("(id {id:x})")]).len(), 1);
        }
    }
}

/// A hash set that is written as a list, or as one text.
#[derive(Clone, Default, Deserialize)]
#[serde(from = "Written")]
pub(crate) struct Unordered<const AS_TEXT: bool>(pub(crate) HashSet<i64>);

#[derive(Serialize, Deserialize)]
enum Written {
    List(Vec<i64>),
    Text(String),
}

impl<const AS_TEXT: bool> Serialize for Unordered<AS_TEXT> {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let list: Vec<_> = self.0.iter().copied().collect();
        let text = serde_json::to_string(&list).expect("numbers");
        if AS_TEXT { Written::Text(text) } else { Written::List(list) }.serialize(to)
    }
}

impl<const AS_TEXT: bool> From<Written> for Unordered<AS_TEXT> {
    fn from(written: Written) -> Self {
        Self(match written {
            Written::List(list) => list.into_iter().collect(),
            Written::Text(text) => serde_json::from_str(&text).expect("numbers"),
        })
    }
}

impl<const AS_TEXT: bool> Service for Unordered<AS_TEXT> {
    type Command = i64;
    type Output = ();
    fn apply(&mut self, count: i64) {
        self.0.extend(0..count);
    }
}

#[test]
fn a_hash_set_that_is_written_in_its_own_order_keeps_serving_and_is_named_as_the_cause() {
    fn check<const AS_TEXT: bool>(members: usize) {
        let sites = Sites::new(members);
        apply_and_compare(&start::<Unordered<AS_TEXT>>(&sites), 20);

        let nodes = start::<Unordered<AS_TEXT>>(&sites);
        apply_and_compare(&nodes, 21);
        for node in &nodes {
            node.handle().snapshot_now(BOUND).wait().expect("V4: a snapshot");
            assert_eq!(node.read(|set| set.0.len()).wait().ok(), Some(21), "V14");
            let found = reports_of(node);
            assert!(matches!(&found[..], [line] if line.contains("the order of a")), "{found:?}");
        }
    }
    for members in [1, 3] {
        check::<false>(members);
        check::<true>(members);
    }
}

#[test]
fn a_sole_member_compares_only_after_a_command_and_a_healthy_replay_is_not_reported() {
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
