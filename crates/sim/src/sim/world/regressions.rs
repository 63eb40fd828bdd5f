//! Rare situations in which the simulator must not blame the product. Each test brings its situation about, so none
//! depends on a seed.

use std::rc::Rc;

use oarlock_core::bootstrap::Standalone;
use oarlock_core::util::ids::with_seeded_ids;
use oarlock_core::util::random::Random;
use oarlock_logstore::LogReader;
use oarlock_membership::record::ConfChangeTransition;
use oarlock_membership::{Change, ChangeEntry, UncommittedTail};
use oarlock_wal::testing::SimDisk;
use raft::eraftpb::MessageType;

use super::event::SimEvent;
use super::run::heal_and_check;
use super::{CLUSTER, World};
use crate::harness::{Loss, Packet, new_member};
use crate::sim::member::Member;
use crate::sim::workload::Setup;
use crate::sim::workload::history::CheckedHistory;
use crate::sim::{Map, MapClients};

/// Simulated milliseconds within which a script must reach each of its situations.
const WAIT_TIMEOUT: u64 = 60_000;

/// Runs `script` on founders that are about to start.
fn play(options: &str, script: impl FnOnce(&mut World<'_, Map>)) {
    let setup = Setup::new(Map::default, || Box::new(CheckedHistory::new(Rc::new(MapClients))));
    let mut world = World::new(&setup, options.parse().expect("a case"), 0);
    fastrand::seed(world.case.seed);
    with_seeded_ids(|| {
        world.bootstrap().expect("the founders agree");
        script(&mut world);
    });
}

impl World<'_, Map> {
    /// Runs until `is_reached`, and puts off the events that are `held` until then.
    #[track_caller]
    fn hold_until(
        &mut self,
        held: impl Fn(&SimEvent) -> bool,
        is_reached: impl Fn(&mut Self) -> bool,
    ) {
        let deadline = self.env.trace.now + WAIT_TIMEOUT;
        let mut waiting = Vec::new();
        while !is_reached(self) {
            if self.queue.peek().is_some_and(|(_, event)| held(event)) {
                waiting.extend(self.queue.pop());
            } else {
                assert_eq!(
                    self.step(deadline),
                    Ok(true),
                    "the situation is not reached{}",
                    self.progress_report()
                );
            }
        }
        for (_, event) in waiting {
            self.after(0, event);
        }
    }

    #[track_caller]
    fn until(&mut self, is_reached: impl Fn(&mut Self) -> bool) {
        self.hold_until(|_| false, is_reached);
    }

    /// Runs until the cluster has answered some writes, and returns its leader.
    fn warm_up(&mut self) -> u64 {
        self.until(|world| {
            world.outcome.acknowledged > 20 && world.are_upgraded(&world.expected())
        });
        self.leader().expect("a leader")
    }

    fn member(&mut self, id: u64) -> &mut Member<Map> {
        self.cluster.members.get_mut(&id).expect("a member")
    }

    fn last_durable(&self, id: u64) -> u64 {
        self.cluster.members[&id].model.durable.last_index()
    }

    /// Rescues the member `id` with its whole log, and under a new cluster id.
    fn rescue(&mut self, id: u64) {
        for (other, member) in &mut self.cluster.members {
            member.host.is_retired = *other != id;
        }
        self.lose_majority(&mut Random::new(0));
        let rescue = Standalone::new(UncommittedTail::Keep);
        self.member(id).host.rescue = Some(rescue);
    }

    /// Lets the only founder lead a joint configuration that replaces it by member 2. The member `lagging` then applies
    /// nothing while the other answers writes.
    fn lag_under_a_removed_leader(&mut self, lagging: u64) {
        self.warm_up();
        let changes = vec![Change::AddVoter(new_member(2)), Change::Remove(1)];
        self.propose_change(1, ChangeEntry::joint(changes, ConfChangeTransition::Explicit));
        self.until(|world| {
            world.leader_node().is_some_and(|node| node.core.directory_ids().contains_key(&2))
        });
        self.wrote.insert(2);
        self.until(|world| world.expected() == [2].into() && world.is_healed() == Ok(true));
        let answered = self.outcome.acknowledged;
        let other = self.pid_of(3 - lagging).expect("it runs");
        // A leader with a longer backlog would refuse further writes.
        for _ in 0..8 {
            self.write(other);
        }
        self.hold_until(
            |event| matches!(event, SimEvent::Apply((id, _)) if *id == lagging),
            |world| world.outcome.acknowledged >= answered + 8,
        );
        assert_eq!(self.leader(), Some(1));
    }
}

#[test]
fn a_hello_that_waits_for_a_paused_process_ends_with_that_process() {
    let is_hello =
        |event: &SimEvent| matches!(event, SimEvent::HandshakeArrives(step) if step.to() == 1);
    for restarts in [false, true] {
        play("--members 3", |world| {
            world.until(|world| world.queue.peek().is_some_and(|(_, event)| is_hello(event)));
            world.pause(1, &mut Random::new(0));
            assert_eq!(world.step(WAIT_TIMEOUT), Ok(true));
            if restarts {
                world.member(1).kill();
                world.start(1);
            }
            while world.queue.pop().is_some() {}
            world.resume(1);
            assert_eq!(world.queue.pop().is_some_and(|(_, event)| is_hello(&event)), !restarts);
        });
    }
}

#[test]
fn the_last_reads_are_not_made_at_a_removed_leader_that_lags() {
    play("--members 1", |world| {
        world.lag_under_a_removed_leader(1);
        assert_eq!(world.check_history(), Ok(()));
    });
}

#[test]
fn a_run_goes_on_while_the_members_lack_writes_that_a_removed_leader_has_answered() {
    play("--members 1", |world| {
        world.lag_under_a_removed_leader(2);
        assert_eq!(world.is_healed(), Ok(false));
    });
}

#[test]
fn a_disk_is_copied_only_after_its_first_start() {
    play("--members 3", |world| {
        world.copy_disk(1);
        assert!(world.member(1).host.copy.is_none());
        world.start(1);
        world.copy_disk(1);
        assert!(world.member(1).host.copy.is_some());
    });
}

#[test]
fn a_disk_rots_only_once_its_log_can_be_told_from_a_new_one() {
    play("--members 3", |world| {
        world.hold_until(
            |event| matches!(event, SimEvent::Start(3)),
            |world| world.outcome.acknowledged > 0,
        );
        world.start(3);
        world.rot_disk(3, &mut Random::new(0));
        assert!(!world.has_lost(3));
        world.lose_disk(3);
        assert!(world.has_lost(3), "the cluster could not have spared the member anyway");
    });
}

#[test]
fn a_log_of_which_rot_has_left_nothing_may_be_refused_as_never_begun() {
    play("--members 3", |world| {
        world.warm_up();
        let member = world.member(3);
        member.kill();
        (member.host.disk, member.loss) = (SimDisk::new(), Some(Loss::Rot));
        world.start(3);
        assert!(world.member(3).host.is_refused);
    });
}

#[test]
fn a_wiped_founder_may_be_refused_by_a_cluster_whose_id_a_rescue_has_changed() {
    play("--members 3", |world| {
        world.warm_up();
        world.rescue(1);
        world.until(|world| {
            world.expected().len() == 3
                && world.cluster.nodes().all(|node| node.core.directory_ids().len() >= 3)
        });
        assert_ne!(world.leader_node().expect("a leader").core.cluster().id(), CLUSTER);
        world.until(|world| {
            world.lose_disk(1);
            world.has_lost(1)
        });
        assert!(world.answers_for(1).iter().any(|cluster| cluster.directory_id(1).is_some()));
        world.until(|world| world.member(1).host.is_refused);
        assert_eq!(heal_and_check(world), Ok(()));
    });
}

#[test]
fn an_acknowledgement_counts_for_a_commit_although_its_disk_is_lost_since() {
    play("--members 3", |world| {
        let leader = world.warm_up();
        let follower = leader % 3 + 1;
        let third = follower % 3 + 1;
        world.copy_disk(follower);
        let is_level = |world: &mut World<'_, Map>| {
            (1..=3).all(|id| world.last_durable(id) == world.cluster.witness.committed())
        };
        world.until(is_level);

        let index = world.cluster.witness.committed() + 1;
        let others_sync =
            |event: &SimEvent| matches!(event, SimEvent::Sync((id, _)) if *id != follower);
        world.hold_until(others_sync, |world| {
            world.leader_node().is_some_and(|node| node.core.matched_peers()[&follower] >= index)
        });
        world.copy_disk(follower);
        world.hold_until(others_sync, |world| world.last_durable(follower) < index);
        assert!(world.cluster.witness.committed() < index);

        world.hold_until(
            |event| matches!(event, SimEvent::Sync((id, _)) if *id == third),
            |world| world.cluster.witness.committed() >= index,
        );
        assert_eq!(heal_and_check(world), Ok(()));
    });
}

#[test]
fn a_rescue_may_keep_entries_that_the_majority_has_replaced() {
    play("--members 3", |world| {
        let deposed = world.warm_up();
        let is_cut = |event: &SimEvent| match event {
            SimEvent::PacketArrives(packet, _) => packet.from == deposed || packet.to == deposed,
            _ => false,
        };
        world.write(world.pid_of(deposed).expect("it runs"));
        world.hold_until(is_cut, |world| {
            let index = world.last_durable(deposed).min(world.cluster.witness.committed());
            world.member(deposed).model.durable.term(index).ok()
                != world.cluster.witness.committed_term(index)
        });
        world.rescue(deposed);
        assert_eq!(heal_and_check(world), Ok(()));
    });
}

#[test]
fn clocks_stop_drifting_when_the_faults_end() {
    play("--members 5 --faults drift", |world| {
        let are_even = |world: &World<'_, Map>| {
            let (clocks, now) = (&world.clocks, world.env.trace.now);
            let pace = |id| clocks.time(id, now + 1_000) - clocks.time(id, now);
            (2..=5).all(|id| pace(id) == pace(1))
        };
        world.until(|world| world.running_pids().len() == 5);
        assert!(!are_even(world));
        world.heal();
        assert!(are_even(world));
    });
}

#[test]
fn a_deposed_leader_may_forward_the_commands_that_it_has_held_back() {
    play("--seed 6 --members 3 --faults none", |world| {
        world.until(|world| world.leader_node().is_some_and(|it| !it.process.commands.is_empty()));
        let deposed = world.leader().expect("a leader");

        // The leader's next step is the first append of its successor.
        let is_put_off = |event: &SimEvent| match event {
            SimEvent::PacketArrives(sent, _) if sent.to == deposed => !matches!(
                &sent.packet,
                Packet::Raft(message) if message.get_msg_type() == MessageType::MsgAppend
            ),
            SimEvent::ClientCall | SimEvent::CallerReturns(..) => true,
            _ => event.concerns() == Some(deposed),
        };
        world.hold_until(is_put_off, |world| {
            world.cluster.node(deposed).is_some_and(|it| !it.leads())
        });

        assert_eq!(heal_and_check(world), Ok(()));
        let counts = world.outcome.counts();
        assert!(counts.contains(&("holds ended by a loss of leadership", 1)), "{counts:?}");
    });
}
