//! A host is away while a parent splits and is deleted. When it returns, one of the two other hosts is down (H13).

use std::time::Duration;

use fastrand::Rng;

use crate::fleet::Fleet;
use crate::ledger::{CHILD, ORIGINAL, SECOND_CHILD, encode};
use crate::lives::{PARENT, bootstrapped, hold_followers, write};
use crate::{LIFE_SEEDS, Seen, assert_covers, run_seeds, seeds};

const HOSTS: [u32; 3] = [1, 2, 3];

/// The entries that the absent host has, and does not know to be committed.
#[derive(Clone, Copy, PartialEq)]
enum Tail {
    BeforeSplit,
    /// The others elect a leader before they split.
    OfEarlierTerm,
    EndsWithSplit,
    BeyondSplit,
    /// The host was a leader that was cut off. The others commit different entries.
    Overwritten,
}

const TAILS: [(Tail, &str); 5] = [
    (Tail::BeforeSplit, "tails before the split"),
    (Tail::OfEarlierTerm, "tails of an earlier term"),
    (Tail::EndsWithSplit, "tails that end with the split"),
    (Tail::BeyondSplit, "tails beyond the split"),
    (Tail::Overwritten, "overwritten tails"),
];

/// Proposes the commands together, and waits until they are applied on `host`.
fn commit(fleet: &mut Fleet, host: u32, group: u64, commands: &[u64]) {
    let node = fleet.node(host, group).expect("it runs");
    let proposals: Vec<_> = commands.iter().map(|it| node.propose(encode(ORIGINAL, *it))).collect();
    for proposal in proposals {
        fleet.until("it is applied", |_| proposal.is_ready());
        proposal.wait().expect("a majority runs");
    }
}

fn begin_deletion(fleet: &mut Fleet, host: u32, group: u64) {
    fleet.ledger.lock().deleted.insert(group);
    let removed = fleet.host(host).remove_everywhere(group, Duration::MAX);
    fleet.until("it is deleted", |_| removed.is_ready());
    removed.wait().expect("no host fails");
}

fn delete(fleet: &mut Fleet, hosts: &[u32], group: u64) {
    begin_deletion(fleet, hosts[0], group);
    fleet.until("it is destroyed", |it| {
        hosts.iter().all(|host| it.host(*host).status().removals == 0)
    });
}

/// Cuts the power of a host that has this `tail`, and lets the parent split. Returns that host, and the two others.
fn split_without_one(fleet: &mut Fleet, tail: Tail, random: &mut Rng) -> (u32, [u32; 2]) {
    let (leader, followers) = hold_followers(fleet, &HOSTS);
    let mut commands = vec![8; random.usize(1..=12)];

    let (away, others) = if tail == Tail::Overwritten {
        fleet.partition(&[leader]);
        let node = fleet.node(leader, PARENT).expect("it runs");
        let _lost: Vec<_> = commands.iter().map(|it| node.propose(encode(ORIGINAL, *it))).collect();
        fleet.step();
        (leader, [followers[0], followers[1]])
    } else {
        match tail {
            Tail::EndsWithSplit => commands.push(CHILD),
            Tail::BeyondSplit => commands.extend([CHILD, 9]),
            _ => {}
        }
        commit(fleet, leader, PARENT, &commands);
        (followers[0], [leader, followers[1]])
    };

    fleet.stop(away);
    fleet.held.clear();
    fleet.partition(&[]);
    if tail == Tail::OfEarlierTerm {
        fleet.start(&others);
    }

    write(fleet, others[0], PARENT, "the majority serves");
    if !commands.contains(&CHILD) {
        commit(fleet, others[0], PARENT, &[CHILD]);
    }
    (away, others)
}

fn miss_a_split(seed: u64) -> Seen {
    let (mut fleet, mut random) = (bootstrapped(&HOSTS, seed), Rng::with_seed(!seed));
    let (tail, name) = TAILS[seed as usize % TAILS.len()];
    let (away, mut others) = split_without_one(&mut fleet, tail, &mut random);
    let (mut seen, mut heir) = (Seen::new(), CHILD);
    write(&mut fleet, others[0], CHILD, "the child serves");
    delete(&mut fleet, &others, PARENT);
    if random.bool() {
        heir = SECOND_CHILD;
        commit(&mut fleet, others[0], CHILD, &[heir]);
        write(&mut fleet, others[0], heir, "the grandchild serves");
        delete(&mut fleet, &others, CHILD);
        seen.insert("grandchildren", 1);
    }

    random.shuffle(&mut others);
    let [down, inviter] = others;
    fleet.stop(down);
    if random.bool() {
        fleet.start(&[inviter]);
    }
    fleet.start(&[away]);
    let status = fleet.node(away, PARENT).expect("it runs").request_status();
    fleet.until("it answers", |_| status.is_ready());
    let log = status.wait().expect("it runs");
    seen.insert(name, (log.last_index > log.commit).into());
    if random.bool() {
        fleet.steps(random.u32(..120));
        fleet.start(&[away]);
    }
    write(&mut fleet, away, heir, "two of three hosts serve the heir (H13)");
    fleet.until("only the heir is left (H13)", |it| {
        it.host(away).groups() == [heir] && it.host(away).status().removals == 0
    });
    seen
}

#[test]
fn a_host_that_has_missed_a_split_and_a_deletion_completes_the_childs_majority() {
    let expected = [&TAILS.map(|(_, name)| name)[..], &["grandchildren"]].concat();
    assert_covers(LIFE_SEEDS, &[], miss_a_split, &expected);
}

/// The leader and one follower have committed a second split. The other follower knows only of the first.
#[test]
fn a_removed_parent_with_a_second_split_stays_despite_an_invitation_to_the_first_child() {
    let mut fleet = bootstrapped(&HOSTS, 0);
    let (leader, followers) = hold_followers(&mut fleet, &HOSTS);
    let (away, inviter) = (followers[0], followers[1]);
    fleet.held.remove(&inviter);
    commit(&mut fleet, leader, PARENT, &[CHILD]);
    write(&mut fleet, inviter, CHILD, "the child serves");
    fleet.partition(&[inviter]);
    commit(&mut fleet, leader, PARENT, &[SECOND_CHILD]);
    fleet.stop(leader);
    fleet.stop(away);
    fleet.partition(&[]);
    begin_deletion(&mut fleet, inviter, PARENT);
    fleet.host(inviter).discard_unapplied(PARENT).expect("it waits for a majority");

    // The state machine stays held, so that the invitation arrives before the first split is applied.
    fleet.start(&[away]);
    fleet.host(away).remove(PARENT).expect("it exists");
    fleet.steps(100);
    fleet.held.clear();
    write(&mut fleet, away, CHILD, "the first child serves");
    fleet.steps(400);
    assert_eq!(fleet.host(away).status().removals, 1, "a committed split is dropped (H13)");
    fleet.start(&[leader]);
    write(&mut fleet, away, SECOND_CHILD, "the second child serves");
}

/// Only the inviter has applied the split, and is then lost. The third host needs a vote to commit that entry.
#[test]
fn a_removed_parent_stays_despite_an_invitation_to_a_child_that_never_had_a_leader() {
    run_seeds(seeds(LIFE_SEEDS), lose_the_inviter);
}

fn lose_the_inviter(seed: u64) -> Seen {
    let (mut fleet, mut random) = (bootstrapped(&HOSTS, seed), Rng::with_seed(!seed));
    let (inviter, followers) = hold_followers(&mut fleet, &HOSTS);
    let (away, third) = (followers[0], followers[1]);
    commit(&mut fleet, inviter, PARENT, &[8]);
    fleet.stop(away);
    commit(&mut fleet, inviter, PARENT, &[CHILD]);
    fleet.stop(third);
    fleet.held.clear();
    let parent = fleet.node(inviter, PARENT).expect("it runs");
    let stopped = parent.request_shutdown(Duration::ZERO);
    fleet.until("the parent catches nobody up", |_| stopped.is_ready());

    fleet.start(&[away]);
    fleet.host(away).remove(PARENT).expect("it exists");
    fleet.until("it is invited", |it| it.host(away).status().deferrals > 0);
    fleet.stop(inviter);
    fleet.steps(random.u32(120..200));
    assert_eq!(fleet.host(away).status().removals, 1, "its vote is needed (H13)");
    fleet.start(&[third]);
    fleet.steps(random.u32(..60));
    fleet.host(third).remove(PARENT).expect("it exists");
    write(&mut fleet, away, CHILD, "the child serves (H13)");
    Seen::new()
}
