//! Whether a member may campaign while it has applied only a part of the conf changes.

use oarlock_core::Role;
use oarlock_membership::{Change, ChangeEntry};
use oarlock_sim::harness::{MemDisk, Member};
use raft::eraftpb::{Message, MessageType};

use crate::members::ELECTION_TICKS;
use crate::support::member;
use crate::support::sim::{Packet, Sim};

/// The id of a member that is added to the running cluster.
const JOINER: u64 = 9;

/// O8: the committed conf change is only among raft-rs's unstable entries. The log has only the entries before it.
#[test]
fn nobody_campaigns_over_a_conf_change_that_has_just_arrived() {
    for with_change in [false, true] {
        let mut sim = Sim::new(3, 1);
        sim.elect(1);
        sim.settle();
        for id in 1..=3 {
            sim.tick(1);
            sim.settle();
            while sim.apply(id) {}
        }

        // All members write, and member 2 does not apply.
        let run = |sim: &mut Sim| {
            for _ in 0..8 {
                sim.deliver_and_write();
            }
        };
        sim.propose(1, "in the log of 2");
        run(&mut sim);
        sim.tick(1);
        run(&mut sim);
        let before = sim.node(2).core.vitals();
        assert!(before.applied < before.commit, "{before:?}");

        sim.cut = vec![2];
        if with_change {
            sim.change(1, ChangeEntry::new(Change::AddLearner(member(JOINER))));
        } else {
            sim.propose(1, "on its way to 2");
        }
        run(&mut sim);
        sim.cut.clear();
        let vitals = sim.node(1).core.vitals();
        assert!(vitals.commit > before.commit, "{vitals:?}");

        // Member 2 gets its missing entries, and the order to campaign before it can write them.
        let mut ticks = 0;
        while sim.node(2).core.vitals().commit < vitals.commit {
            ticks += 1;
            assert!(ticks < 20, "it does not arrive");
            sim.tick(1);
            for _ in 0..4 {
                for (from, to, packet) in std::mem::take(&mut sim.net) {
                    match packet {
                        Packet::Raft(message) if to == 2 => {
                            let _ = sim.core(2).handle_message(from, *message);
                            if sim.node(2).core.vitals().commit < vitals.commit {
                                sim.poll(2);
                                sim.persist(2);
                            }
                        }
                        packet => sim.deliver(from, to, packet),
                    }
                }
            }
        }

        let mut message = Message { from: 1, to: 2, term: vitals.term, ..Message::default() };
        message.set_msg_type(MessageType::MsgTimeoutNow);
        let _ = sim.core(2).handle_message(1, message);
        let campaigns = sim.node(2).core.vitals().role != Role::Follower;
        assert_eq!(campaigns, !with_change, "with a change: {with_change}");
    }
}

/// Each append has one entry, and the first entry adds the late founder. It is cut off after any number of round trips.
#[test]
fn a_late_founder_does_not_elect_itself_on_a_part_of_the_bootstrap() {
    for (round_trips, restarts) in (0..16).flat_map(|count| [(count, false), (count, true)]) {
        let mut sim = Sim::new_with(3, 1, |config| config.max_size_per_msg(1).max_inflight_msgs(1));
        *sim.member(1) = Member::new(MemDisk::default());
        sim.elect(2);
        sim.propose(2, "a");
        sim.settle();

        sim.join(1, 2);
        for _ in 0..round_trips {
            sim.tick(2);
            for _ in 0..2 {
                sim.deliver_and_write();
                sim.work(1);
            }
        }
        sim.cut.push(1);
        if restarts {
            sim.crash(1, 0);
        }
        for _ in 0..3 * ELECTION_TICKS {
            sim.tick(1);
            sim.settle();
        }
        assert_eq!(sim.leader(), Some(2), "O44: after {round_trips} round trips");

        sim.cut.clear();
        for _ in 0..4 {
            sim.run_heartbeats();
        }
        assert_eq!(sim.lines(1), ["a"], "after {round_trips} round trips");
    }
}
