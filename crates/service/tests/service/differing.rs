//! A member that differs from a majority, or else from its leader, answers nothing until they are equal again (V13).

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};

use oarlock_service::{Call, Error, Node, Service};
use serde::{Deserialize, Serialize, Serializer};

use crate::replays::{Account, setup};
use crate::support::{BOUND, Sites, fails, leader, started, wait_for};

type Healthy = Node<Account<false>>;
type Odd = Node<Account<true>>;

/// Two members have answered an overdraft, which the third, their leader, has refused.
fn mixed(sites: &Sites) -> ([Healthy; 2], Odd) {
    let healthy = [0, 1].map(|site| setup(sites, site).found(&sites.urls));
    let odd: Odd = started(setup(sites, 2).found(&sites.urls));
    let healthy = healthy.map(started);

    wait_for("its leadership", || {
        healthy
            .iter()
            .find_map(|node| node.handle().transfer_leader(odd.handle().id()).wait().ok());
        (odd.handle().leader() == odd.handle().id()).then_some(())
    });
    odd.ready().wait().expect("it is healthy so far");
    healthy[0].propose(-50).wait().expect("it is applied");
    (healthy, odd)
}

/// Waits for the finding of a majority. If a busy member skips a comparison, that of the leader comes first, which ends
/// with its term.
fn until_found(sites: &Sites, site: usize, node: &Odd) {
    wait_for("V13: the finding", || {
        let is_stored = sites.dir(site).join("differs").exists();
        (is_stored && matches!(node.read_stale(|_| ()), Err(Error::Differs))).then_some(())
    });
}

#[test]
fn a_named_member_answers_nothing_and_hands_over_but_votes_and_saves_its_state() {
    let sites = Sites::new(3);
    let ([a, b], odd) = mixed(&sites);
    let waiting = odd.wait_for(|_| None::<()>);
    until_found(&sites, 2, &odd);

    fails(waiting.wait(), "The majority may be the wrong side: first back up");
    for refusal in [odd.read(|_| ()).wait(), odd.propose(1).wait(), odd.ready().wait()] {
        assert!(matches!(refusal, Err(Error::Differs)), "V13: {refusal:?}");
    }
    wait_for("V13: the handover", || {
        (![0, odd.handle().id()].contains(&a.handle().leader())).then_some(())
    });

    let backup = sites.root.path().join("backup");
    odd.backup(&backup).wait().expect("V13: a backup");
    odd.handle().snapshot_now(BOUND).wait().expect("V13: a snapshot");
    drop(odd);

    // The snapshot has the wrong state, and the log no longer has the comparison.
    drop(b);
    let odd: Healthy = started(sites.at(2).found(&sites.urls));
    assert!(matches!(odd.read_stale(|_| ()), Err(Error::Differs)), "V13: after a restart");
    a.propose(1).wait().expect("V13: it votes");
    assert_eq!(a.read(|account| account.0).wait().ok(), Some(-49));
    assert!(matches!(odd.read(|_| ()).wait(), Err(Error::Differs)), "V13");

    let other = Sites::new(1);
    let restored: Odd = started(other.at(0).restore(&backup, &other.urls));
    assert_eq!(restored.read(|account| account.0).wait().ok(), Some(0));
}

/// The next regular comparison is a minute away.
#[test]
fn a_replay_that_reaches_the_majoritys_state_starts_and_ends_the_finding() {
    let sites = Sites::new(3);
    let (healthy, odd) = mixed(&sites);
    until_found(&sites, 2, &odd);
    drop((healthy, odd));

    let nodes = sites.found::<Account<false>>(3);
    let mended = nodes[2].with_timeout(BOUND / 2);
    wait_for("V13: the end of the finding", || {
        mended.read(|account| account.0).wait().ok().filter(|it| *it == -50)
    });
    assert!(mended.handle().comparison().index > 0 && !sites.dir(2).join("differs").exists());
}

#[test]
fn the_guide_leads_out_if_no_other_member_can_lead() {
    let sites = Sites::new(3);
    let (healthy, odd) = mixed(&sites);
    until_found(&sites, 2, &odd);
    let backup = sites.root.path().join("backup");
    odd.backup(&backup).wait().expect("a backup");
    drop((healthy, odd));

    // The others are lost, and this member's state is the one to keep.
    let rescued: Odd = started(sites.at(2).rescue());
    wait_for("V13: it is its own majority", || rescued.ready().wait().ok());
    rescued.propose(3).wait().expect("it is applied");
    assert_eq!(rescued.read(|account| account.0).wait().ok(), Some(3));
}

/// Stands for an `apply` that reads a clock, and with `IS_MENDED` for one that takes the time from its command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stamp<const IS_MENDED: bool>(u64);

impl<const IS_MENDED: bool> Service for Stamp<IS_MENDED> {
    type Command = u64;
    type Output = ();
    fn apply(&mut self, time: u64) {
        static CLOCK: AtomicU64 = AtomicU64::new(1000);
        self.0 =
            if IS_MENDED || time < 1000 { time } else { CLOCK.fetch_add(1, Ordering::Relaxed) };
    }
}

/// The first `running` members of a cluster, which all have another state.
fn all_different(sites: &Sites, running: usize) -> Vec<Node<Stamp<false>>> {
    let calls: Vec<_> =
        (0..sites.urls.len()).map(|site| setup(sites, site).found(&sites.urls)).collect();
    let mut nodes: Vec<Node<Stamp<false>>> = calls.into_iter().map(started).collect();
    wait_for("the level", || (nodes[0].handle().levels().library >= 2).then_some(()));
    nodes.truncate(running);
    nodes[0].propose(1000).wait().expect("it is applied");
    nodes
}

/// Waits until only the leader answers, and returns its position.
fn until_only_the_leader_answers<S: Service>(nodes: &[Node<S>]) -> usize {
    wait_for("V13: the findings of all followers", || {
        let leader = leader(nodes);
        let answers = |at: usize| !matches!(nodes[at].read_stale(|_| ()), Err(Error::Differs));
        (0..nodes.len()).all(|at| answers(at) == (at == leader)).then_some(leader)
    })
}

#[test]
fn without_a_majority_that_agrees_only_the_leader_answers_and_its_backup_leads_out() {
    for (members, running) in [(2, 2), (3, 3), (3, 2)] {
        let sites = Sites::new(members);
        let nodes = all_different(&sites, running);
        let leader = until_only_the_leader_answers(&nodes);
        fails(nodes[(leader + 1) % running].propose(1).wait(), "`restore` the leader's backup");
        assert!((0..members).all(|site| !sites.dir(site).join("differs").exists()), "V13");

        let backup = sites.root.path().join("backup");
        nodes[leader].backup(&backup).wait().expect("a backup");
        let time = nodes[leader].read(|stamp| stamp.0).wait().expect("the leader answers");
        drop(nodes);

        let new = Sites::new(2);
        let calls = [0, 1].map(|site| setup::<Stamp<true>>(&new, site).restore(&backup, &new.urls));
        for node in &calls.map(started) {
            assert_eq!(node.read(|stamp| stamp.0).wait().ok(), Some(time));
        }
    }
}

#[test]
fn the_finding_against_a_leader_ends_with_its_term_or_with_an_equal_hash() {
    let sites = Sites::new(3);
    let nodes = all_different(&sites, 3);
    let next = (until_only_the_leader_answers(&nodes) + 1) % 3;

    let successor = nodes[next].handle().id();
    wait_for("V13: the answers of the next leader", || {
        let _ = nodes[leader(&nodes)].handle().transfer_leader(successor).wait();
        nodes[next].read(|_| ()).wait().ok()
    });
    let leader = until_only_the_leader_answers(&nodes);

    nodes[leader].propose(7).wait().expect("it is applied");
    for node in &nodes {
        wait_for("V13: the end of the finding", || node.read(|stamp| stamp.0).wait().ok());
    }
}

/// A set that is written as one text. With `SHUFFLES`, that ends with whichever element a hash set yields first.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Tags<const SHUFFLES: bool>(#[serde(serialize_with = "tags::<SHUFFLES, _>")] String);

fn tags<const SHUFFLES: bool, S: Serializer>(tags: &str, to: S) -> Result<S::Ok, S::Error> {
    if SHUFFLES && !tags.is_empty() {
        let set: HashSet<_> = tags.chars().collect();
        return to.serialize_str(&tags.chars().chain(set.into_iter().take(1)).collect::<String>());
    }
    to.serialize_str(tags)
}

impl<const SHUFFLES: bool> Service for Tags<SHUFFLES> {
    type Command = String;
    type Output = ();
    fn apply(&mut self, tags: String) {
        self.0 = tags;
    }
}

#[test]
fn a_named_member_whose_hash_is_not_steady_keeps_serving() {
    let sites = Sites::new(3);
    let healthy = [0, 1].map(|site| setup::<Tags<false>>(&sites, site).found(&sites.urls));
    let odd = started(setup::<Tags<true>>(&sites, 2).found(&sites.urls));
    let healthy = healthy.map(started);
    healthy[0].propose(('a'..='z').collect()).wait().expect("it is applied");

    let named =
        || odd.handle().comparison().difference.filter(|it| it.members == [odd.handle().id()]);
    let first = wait_for("a report", named).index;
    wait_for("later reports", || named().filter(|it| it.index > first + 16));
    assert_eq!(odd.read(|tags| tags.0.len()).wait().ok(), Some(26), "V13");
}

#[test]
fn two_named_members_of_five_stop_answering_and_leave_the_lead_to_a_third() {
    let sites = Sites::new(5);
    let healthy = [0, 1, 2].map(|site| setup::<Account<false>>(&sites, site).found(&sites.urls));
    let odd = [3, 4].map(|site| setup::<Account<true>>(&sites, site).found(&sites.urls));
    let (healthy, odd) = (healthy.map(started), odd.map(started));
    healthy[0].propose(-50).wait().expect("it is applied");
    until_found(&sites, 3, &odd[0]);
    until_found(&sites, 4, &odd[1]);

    // The healthy members that are left are no majority, and need the votes of the others.
    let [a, rest @ ..] = healthy;
    drop(rest);
    wait_for("V13: the lead of a healthy member", || {
        (a.handle().leader() == a.handle().id()).then_some(())
    });
    assert_eq!(
        a.propose(1).wait().and_then(|()| a.read(|account| account.0).wait()).ok(),
        Some(-49)
    );
}

/// Without a majority that agrees, no comparison names anybody. After a restart, only the members themselves know.
#[test]
fn a_named_leader_never_hands_over_to_another_named_member() {
    fn found<S: Service>(sites: &Sites, site: usize) -> Call<Node<S>> {
        setup(sites, site).config(|config| config.election_ticks(50)).found(&sites.urls)
    }

    let sites = Sites::new(5);
    let start_odd = || [3, 4].map(|site| found::<Account<true>>(&sites, site));
    let healthy = [0, 1, 2].map(|site| found::<Account<false>>(&sites, site));
    let odd = start_odd().map(started);
    let mut healthy = healthy.map(started);
    healthy[0].propose(-50).wait().expect("it is applied");
    until_found(&sites, 3, &odd[0]);
    until_found(&sites, 4, &odd[1]);

    // Of equally fit members, the one with the lowest id takes over.
    healthy.sort_by_key(|node| node.handle().id());
    let [rest @ .., a] = healthy;
    drop((rest, odd));
    let odd = start_odd().map(started);
    let named = odd[0].handle().id().max(odd[1].handle().id());

    let a = a.handle();
    let term_of_a = || {
        wait_for("V13: the lead of the healthy member", || {
            let vitals = a.vitals();
            (vitals.leader == a.id()).then_some(vitals.term)
        })
    };
    let comes_straight_back = |_| {
        let before = term_of_a();
        a.transfer_leader(named).wait().is_ok() && term_of_a() == before + 2
    };
    // A slow disk may cause an election in between, and a single round may succeed by chance.
    wait_for("V13: handovers without a detour", || (0..12).all(comes_straight_back).then_some(()));
}
