//! Snapshots as the core alone sees them: offered, installed, refused.

use oarlock_core::{Role, StepError};
use oarlock_logstore::SnapshotMark;
use oarlock_membership::{Change, ChangeEntry};
use oarlock_wire::Refused;
use raft::eraftpb::{Message, MessageType};

use crate::support::member;
use crate::support::sim::{Packet, Sim, elected};

/// The id of a member that is added to the running cluster.
const JOINER: u64 = 9;

/// Three members, the last of which is away and lacks what the leader's snapshot covers.
fn behind() -> Sim {
    falls_behind(elected(3))
}

fn falls_behind(mut sim: Sim) -> Sim {
    sim.cut = vec![3];
    for n in 0..10 {
        sim.propose(1, &format!("{n}"));
    }
    sim.settle();
    sim.snapshot(1);
    sim
}

#[test]
fn a_follower_behind_the_log_catches_up_by_snapshot() {
    let mut sim = behind();
    sim.propose(1, "after");
    sim.settle();
    sim.cut.clear();
    for _ in 0..4 {
        sim.tick(1);
        sim.settle();
    }
    assert_eq!(sim.lines(3).len(), 11);
    assert_eq!(sim.lines(3), sim.lines(1));
    sim.crash(3, 0);
    sim.settle();
    assert!(sim.lines(3).len() >= 10, "the installed snapshot was durable before it was used (O5)");
}

/// Three members, the last of which has just received a snapshot that is not in its log yet. The leader has no report
/// of the transfer.
fn installing() -> Sim {
    begins_to_install(behind())
}

fn begins_to_install(mut sim: Sim) -> Sim {
    sim.cut.clear();
    sim.tick(1);
    for _ in 0..20 {
        for (from, to, packet) in std::mem::take(&mut sim.net) {
            match packet {
                Packet::Snapshot(..) => {
                    assert!(sim.receive(from, to, packet), "it was asked for");
                }
                packet => sim.deliver(from, to, packet),
            }
        }
        others_work(&mut sim);
        if sim.node(3).core.vitals().commit >= 10 {
            return sim;
        }
        sim.persist(3);
        sim.apply(3);
        sim.tick(1);
    }
    panic!("no snapshot came");
}

fn others_work(sim: &mut Sim) {
    for id in [1, 2] {
        sim.persist(id);
        sim.apply(id);
    }
}

/// O17. A delayed append reaches member 3 just before the snapshot.
#[test]
fn an_install_waits_for_a_write_in_flight() {
    let mut sim = elected(3);
    sim.propose(1, "delayed");
    let (.., delayed) = sim.net.iter().find(|(_, to, _)| *to == 3).cloned().expect("an append");
    let mut sim = falls_behind(sim);
    sim.cut.clear();
    let snapshot = (0..20).find_map(|_| {
        sim.tick(1);
        sim.deliver_and_write();
        sim.net.iter().find(|(.., packet)| matches!(packet, Packet::Snapshot(..))).cloned()
    });

    let (.., snapshot) = snapshot.expect("a snapshot");
    sim.net.clear();
    sim.deliver(1, 3, delayed);
    assert_eq!(sim.node(3).writes.len(), 1, "the entry");
    assert!(sim.receive(1, 3, snapshot), "it was asked for");
    assert_eq!(sim.node(3).writes.len(), 1, "the install has begun (O17)");
    sim.settle();
    assert_eq!(sim.lines(3), sim.lines(1));
}

/// O17: no tick while a snapshot is on its way into the log.
#[test]
fn ticks_pause_while_a_snapshot_is_installed() {
    let mut sim = installing();
    let before = sim.node(3).core.ticks_skipped();
    sim.core(3).advance_ticks(100);
    assert_eq!(sim.node(3).core.ticks_skipped(), before + 100);
    assert_eq!(sim.node(3).core.vitals().role, Role::Follower);
    sim.settle();
    assert_eq!(sim.lines(3).len(), 10);
    assert_eq!(
        sim.node(3).core.vitals().role,
        Role::Follower,
        "a hundred missed ticks are not made up for"
    );
}

/// M1: until the snapshot is durable, the durable log ends at the applied index. The entries after that index are
/// replaced, not lost.
#[test]
fn a_log_that_gives_way_to_a_snapshot_is_no_older_copy() {
    let mut sim = elected(3);
    sim.propose(1, "acknowledged");
    sim.deliver_and_write();
    let acknowledged = sim.node(3).core.durable_index();
    let mut sim = begins_to_install(falls_behind(sim));
    let core = sim.core(3);
    assert!(core.durable_index() < acknowledged, "it was not known to be committed");
    let term = core.vitals().term;
    core.handle_acknowledged(term, acknowledged, acknowledged);
    assert!(core.is_participating(), "a healthy member is to be replaced");
    sim.settle();
    assert_eq!(sim.lines(3), sim.lines(1));
}

/// O17: raft-rs would adopt the second snapshot's configuration, and earlier conf changes would then be applied a
/// second time.
#[test]
fn no_second_snapshot_is_taken_while_one_is_installed() {
    let mut sim = installing();
    sim.change(1, ChangeEntry::new(Change::AddLearner(member(JOINER))));

    let mut offered = false;
    for _ in 0..20 {
        for (from, to, packet) in std::mem::take(&mut sim.net) {
            match packet {
                Packet::Snapshot(message, _)
                    if message.get_snapshot().get_metadata().index
                        > sim.node(3).core.vitals().commit =>
                {
                    let taken = sim.core(3).handle_snapshot(from, *message);
                    let not_now = StepError::Refused(Refused::NotNow(
                        "entries before the snapshot are being applied",
                    ));
                    assert_eq!(format!("{taken:?}"), format!("{:?}", Err::<(), _>(not_now)));
                    offered = true;
                }
                _ if to == 3 => {}
                packet => sim.deliver(from, to, packet),
            }
        }

        others_work(&mut sim);
        sim.snapshot(1);

        // The first snapshot is reported as lost, and then an old answer to a heartbeat arrives.
        sim.core(1).handle_snapshot_sent(3, false);
        let term = sim.node(1).core.vitals().term;
        let mut answer = Message { from: 3, to: 1, term, ..Message::default() };
        answer.set_msg_type(MessageType::MsgHeartbeatResponse);
        sim.core(1).handle_message(3, answer).expect("it is well formed");
        sim.poll(1);
    }
    assert!(offered, "a newer snapshot");

    sim.core(1).handle_snapshot_sent(3, false);
    for _ in 0..4 {
        sim.settle();
        sim.tick(1);
    }
    assert_eq!(sim.node(3).core.conf_state(), sim.node(1).core.conf_state());
    assert_eq!(sim.lines(3), sim.lines(1));
}

/// O9: a snapshot must not cover entries that are not durable in the log.
#[test]
fn a_snapshot_of_what_is_not_durable_is_not_taken() {
    let mut sim = elected(1);
    sim.propose(1, "a");
    let status = sim.node(1).core.status();
    assert!(status.durable < status.last_index, "it is not written yet");
    let mark = SnapshotMark { index: status.last_index, term: status.term, ..Default::default() };
    let offered = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        sim.core(1).handle_snapshot_ready(mark, Default::default());
    }));
    assert!(offered.is_err(), "a snapshot ahead of the log");
}

/// A large snapshot takes many election timeouts to write, to install and to restore. No packet is lost meanwhile.
#[test]
fn a_member_that_waits_for_a_snapshot_or_restores_it_is_not_reported_as_stuck() {
    let six_timeouts = |sim: &mut Sim, work: fn(&mut Sim)| {
        for _ in 0..60 {
            sim.tick(1);
            while sim.deliver_all() {
                for id in 1..=3 {
                    sim.work(id);
                }
                work(sim);
            }
        }
    };
    let mut sim = elected(3);
    for n in 0..10 {
        _ = sim.propose(1, &format!("{n}"));
    }
    sim.settle();
    sim.snapshot(1);
    sim.change(1, ChangeEntry::new(Change::AddLearner(member(JOINER))));
    sim.settle();
    sim.join(JOINER, 1);
    six_timeouts(&mut sim, |sim| sim.work(JOINER));
    assert!(sim.lines(JOINER).is_empty(), "the only snapshot is older than the member");
    assert_eq!(sim.reports(1).stuck, [], "while the snapshot is written");

    sim.snapshot(1);
    sim.propose(1, "after");
    six_timeouts(&mut sim, |sim| _ = sim.persist(JOINER));
    let lines = sim.lines(JOINER);
    assert!(lines.is_empty(), "{lines:?}");
    let commit = sim.core(JOINER).vitals().commit;
    assert!(commit > 10, "commit index {commit}");
    assert_eq!(sim.reports(1).stuck, [], "while the snapshot is restored");

    sim.run_heartbeats();
    assert_eq!(sim.lines(JOINER), sim.lines(1));
    sim.propose(1, "lost");
    for _ in 0..60 {
        sim.tick(1);
        while !sim.net.is_empty() {
            sim.net.retain(|(_, to, packet)| match packet {
                Packet::Raft(message) => *to != JOINER || message.entries.is_empty(),
                _ => true,
            });
            sim.deliver_and_write();
        }
    }
    assert!(matches!(sim.reports(1).stuck[..], [(JOINER, Some(_))]), "a later fault is hidden");
}

#[test]
fn a_member_that_never_acknowledges_its_snapshot_is_reported_in_the_end() {
    let mut sim = elected(3);
    sim.change(1, ChangeEntry::new(Change::AddLearner(member(JOINER))));
    for n in 0..10 {
        _ = sim.propose(1, &format!("{n}"));
    }
    sim.settle();
    sim.snapshot(1);
    sim.join(JOINER, 1);

    let mut has_snapshot = false;
    for _ in 0..700 {
        sim.tick(1);
        while sim.deliver_all() {
            has_snapshot |= sim.core(JOINER).vitals().commit > 10;
            for id in (1..=3).chain([JOINER]) {
                sim.work(id);
            }
            // From its snapshot on, it answers only heartbeats.
            sim.net.retain(|(from, _, packet)| match packet {
                Packet::Raft(message) if has_snapshot && *from == JOINER => {
                    message.get_msg_type() != MessageType::MsgAppendResponse
                }
                _ => true,
            });
        }
    }
    let stuck = &sim.reports(1).stuck;
    assert!(has_snapshot && matches!(stuck[..], [(JOINER, Some(_))]), "{has_snapshot}: {stuck:?}");
}
