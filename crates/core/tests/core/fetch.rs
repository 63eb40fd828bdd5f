//! The core asks for entries that are not in memory, for followers and for the state machine, and does not wait for
//! them (O12).

use std::assert_matches;

use oarlock_core::Fetch;
use oarlock_logstore::LogError;
use oarlock_membership::{Change, ChangeEntry};
use raft::eraftpb::{Entry, MessageType};

use crate::support::sim::{Packet, Sim};

/// More entries than a simulated node keeps in memory.
const MANY: usize = 60;

/// Member 1 leads, and the members in `away` have missed `MANY` entries. They are connected again, and a heartbeat is
/// on its way.
fn behind(count: u64, away: &[u64]) -> Sim {
    let mut sim = Sim::new(count, 1);
    sim.elect(1);
    sim.slow_reads = true;
    sim.cut = away.to_vec();
    for n in 0..MANY {
        sim.propose(1, &format!("{n}"));
    }
    sim.settle();
    for id in away {
        sim.core(1).handle_unreachable(*id);
    }
    sim.cut.clear();
    sim.tick(1);
    sim
}

/// Does all work except reads, until `until` returns a value.
fn without_reads<T>(sim: &mut Sim, mut until: impl FnMut(&mut Sim) -> Option<T>) -> Option<T> {
    for _ in 0..100 {
        for id in sim.cluster.running() {
            while sim.write(id) || sim.sync(id) || sim.apply(id) {}
        }
        sim.deliver_all();
        if let Some(found) = until(sim) {
            return Some(found);
        }
    }
    None
}

fn first_fetch(sim: &mut Sim) -> Fetch {
    let fetch = |sim: &mut Sim| {
        let fetches = &mut sim.node_mut(1).fetches;
        let at = fetches.iter().position(|fetch| !fetch.is_to_apply())?;
        fetches.remove(at)
    };
    without_reads(sim, fetch).expect("something is to be read")
}

fn read(sim: &Sim, fetch: &Fetch) -> Result<Vec<Entry>, LogError> {
    sim.node(1).read_log(fetch)
}

fn answer(sim: &mut Sim, fetch: Fetch, entries: Result<Vec<Entry>, LogError>) {
    sim.core(1).handle_fetched(fetch, entries).expect("the log is well");
    sim.poll(1);
}

/// The receiver and the first index of each append from member 1 that is in flight, by receiver.
fn appends(sim: &Sim) -> Vec<(u64, u64)> {
    let append = |packet: &Packet| match packet {
        Packet::Raft(message) if message.get_msg_type() == MessageType::MsgAppend => {
            message.entries.first().map(|first| first.index)
        }
        _ => None,
    };
    let sent = sim.net.iter().filter(|(from, _, _)| *from == 1);
    let mut appends: Vec<_> =
        sent.filter_map(|(_, to, packet)| Some((*to, append(packet)?))).collect();
    appends.sort_by_key(|(to, _)| *to);
    appends
}

/// Checks that every member ends up with `MANY + extra` lines.
fn assert_all_applied(sim: &mut Sim, extra: usize) {
    let leader = sim.leader().expect("somebody leads");
    for _ in 0..5 {
        sim.settle();
        sim.tick(leader);
    }
    sim.settle();
    for id in sim.cluster.running() {
        assert_eq!(sim.lines(id).len(), MANY + extra, "node {id}");
    }
}

#[test]
fn a_leader_keeps_in_memory_what_some_member_lacks_and_no_more() {
    const LINE: usize = 1000;
    let mut sim = Sim::with_cache(3, 1, u64::MAX, |config| config);
    sim.elect(1);
    let propose = |sim: &mut Sim, lines: usize| {
        for _ in 0..lines {
            sim.propose(1, &"x".repeat(LINE));
        }
        sim.settle();
        sim.core(1).cached_bytes()
    };
    sim.cut = vec![3];
    assert!(propose(&mut sim, MANY) > (MANY * LINE) as u64, "3 lacks all of them");

    sim.cut.clear();
    sim.tick(1);
    sim.settle();
    let kept = propose(&mut sim, 1);
    assert!(kept < 3 * LINE as u64, "{kept} bytes, although everybody has them");
    assert_all_applied(&mut sim, 1);
}

#[test]
fn who_is_far_behind_is_served_once_it_was_read() {
    let mut sim = behind(3, &[3]);
    let fetch = first_fetch(&mut sim);
    assert!(appends(&sim).is_empty(), "nothing was read yet");
    let low = fetch.range().start;
    let entries = read(&sim, &fetch);
    answer(&mut sim, fetch, entries);
    assert_eq!(appends(&sim), [(3, low)]);
    assert_all_applied(&mut sim, 0);
}

#[test]
fn lagging_followers_share_one_log_read() {
    let mut sim = behind(5, &[4, 5]);
    let fetch = first_fetch(&mut sim);
    sim.tick(1);
    sim.settle(); // all followers have answered, and no other read is pending
    let low = fetch.range().start;
    let entries = read(&sim, &fetch);
    answer(&mut sim, fetch, entries);
    assert_eq!(appends(&sim), [(4, low), (5, low)], "one of them was forgotten");
    assert_all_applied(&mut sim, 0);
}

/// The same node may lead again in a later term, with other entries, and another follower may need the same indexes.
#[test]
fn what_was_read_before_it_was_overwritten_is_not_sent() {
    let mut sim = Sim::new(5, 1);
    sim.elect(1);
    sim.slow_reads = true;
    // The leader appends many entries alone, and then reaches one follower that lacks them.
    sim.cut = vec![1];
    for n in 0..MANY {
        sim.propose(1, &format!("lost {n}"));
    }
    while sim.write(1) || sim.sync(1) {}
    sim.core(1).handle_unreachable(2);
    sim.net.clear();
    sim.cut = vec![3, 4, 5];
    sim.tick(1);
    let fetch = first_fetch(&mut sim);
    let (low, old) = (fetch.range().start, read(&sim, &fetch));

    sim.net.clear();
    sim.cut = vec![1, 3];
    sim.elect(2);
    for n in 0..MANY {
        sim.propose(2, &format!("kept {n}"));
    }
    sim.settle();
    sim.cut = vec![3];
    for _ in 0..3 {
        sim.tick(2);
        sim.settle();
    }
    sim.elect(1);
    assert!(sim.lines(1).iter().any(|line| line.starts_with("kept")), "it follows");

    sim.cut.clear();
    sim.tick(1);
    without_reads(&mut sim, |_| None::<()>); // until nothing more happens
    answer(&mut sim, fetch, old);
    assert_eq!(appends(&sim), [], "what was overwritten is sent");
    assert_eq!(sim.node(1).fetches.front().map(|fetch| fetch.range().start), Some(low));
    for _ in 0..5 {
        sim.settle();
        sim.tick(1);
    }
    for id in sim.cluster.running() {
        assert_eq!(sim.lines(id), sim.lines(1), "node {id}");
    }
}

#[test]
fn what_is_compacted_while_it_is_read_comes_as_a_snapshot() {
    let mut sim = behind(3, &[3]);
    let fetch = first_fetch(&mut sim);
    sim.snapshot(1);
    let gone = read(&sim, &fetch);
    assert!(matches!(gone, Err(LogError::Compacted { .. })), "{gone:?}");
    answer(&mut sim, fetch, gone);
    assert_all_applied(&mut sim, 0);
    assert!(sim.node(3).core.log_bounds().0 > 10, "it got all of the entries");
}

#[test]
fn what_is_read_for_a_leader_that_was_deposed_is_for_nobody() {
    let mut sim = behind(3, &[3]);
    let fetch = first_fetch(&mut sim);
    sim.elect(2);
    sim.settle();
    let entries = read(&sim, &fetch);
    answer(&mut sim, fetch, entries);
    assert!(appends(&sim).is_empty(), "it does not lead");
    assert_all_applied(&mut sim, 0);
}

#[test]
fn what_is_read_for_one_who_was_removed_is_for_nobody() {
    let mut sim = behind(3, &[3]);
    let fetch = first_fetch(&mut sim);
    sim.change(1, ChangeEntry::new(Change::Remove(3)));
    sim.cut = vec![3];
    for _ in 0..3 {
        sim.settle();
        sim.tick(1);
    }
    assert!(sim.node(1).core.gone().contains(&3));
    let entries = read(&sim, &fetch);
    answer(&mut sim, fetch, entries);
    assert!(appends(&sim).iter().all(|(to, _)| *to != 3));
}

#[test]
fn a_log_that_does_not_read_back_ends_the_node() {
    let mut sim = behind(3, &[3]);
    let fetch = first_fetch(&mut sim);
    let damage = || LogError::Corrupt { detail: "entry 7".into(), place: None };
    assert_matches!(
        sim.core(1).handle_fetched(fetch, Err(damage())),
        Err(LogError::Corrupt { .. })
    );
    for wrong in [0, 1] {
        let mut sim = behind(3, &[3]);
        let fetch = first_fetch(&mut sim);
        let entries = read(&sim, &fetch).expect("whole").into_iter().skip(1);
        let entries = entries.take(wrong).collect(); // none, or one that was not asked for
        let answer = sim.core(1).handle_fetched(fetch, Ok(entries));
        assert!(matches!(answer, Err(LogError::Corrupt { .. })), "{answer:?}");
    }
}

/// A lone member after a restart, with more entries to apply than one read returns.
fn restarted() -> Sim {
    let mut sim = Sim::new_with(1, 1, |config| config.max_apply_bytes(100));
    sim.elect(1);
    for n in 0..MANY {
        sim.propose(1, &format!("{n}"));
    }
    sim.settle();
    sim.slow_reads = true;
    sim.crash(1, 0);
    sim
}

/// One read is in flight at a time, and each entry is applied once and in order (O23).
#[test]
fn what_is_to_be_applied_is_read_a_piece_at_a_time() {
    let mut sim = restarted();
    let (mut pieces, mut next) = (0, 1);
    while sim.lines(1).len() < MANY {
        assert_eq!(sim.node(1).fetches.len(), 1, "after {next}");
        let fetch = sim.node_mut(1).fetches.pop_front().expect("counted");
        assert!(fetch.is_to_apply());
        assert_eq!(fetch.range().start, next);
        sim.tick(1);
        assert!(!sim.apply(1), "applied before it was read");
        let entries = read(&sim, &fetch).expect("whole");
        next += entries.len() as u64;
        pieces += 1;
        answer(&mut sim, fetch, Ok(entries));
        while sim.apply(1) {}
        assert_eq!(sim.node(1).core.applied(), next - 1);
    }
    assert!(pieces > 3, "{pieces} pieces");

    sim.elect(1);
    sim.propose(1, "more");
    sim.settle();
    assert_eq!(sim.lines(1).len(), MANY + 1);
}

#[test]
fn nothing_is_read_for_apply_while_it_is_held() {
    let mut sim = restarted();
    let fetch = sim.node_mut(1).fetches.pop_front().expect("something is to be read");
    let entries = read(&sim, &fetch);
    let core = sim.core(1);
    core.hold_apply(true);
    core.handle_fetched(fetch, entries).expect("the log is well");
    assert!(core.poll_apply().is_none() && core.poll_fetch().is_none(), "it is held");
    core.hold_apply(false);
    let (stage, next) = (core.poll_apply().expect("it is here"), core.poll_fetch());
    assert_eq!(next.map(|next| next.range().start), stage.entries.last().map(|e| e.index + 1));
}
