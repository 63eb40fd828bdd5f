//! Findings of the simulation that few seeds meet, mostly in tests that need no particular one.

use oarlock_core::bootstrap::{Boot, Remedy, boot};
use oarlock_core::util::ids::with_seeded_ids;
use oarlock_core::{Config, StepError};
use oarlock_membership::{Change, Cluster, Levels};
use oarlock_sim::harness::{MemDisk, Packet};
use oarlock_wire::history::stamp;

use super::Tally;
use super::history::Origin;
use super::orders;
use super::past::Past;
use super::process;
use super::program::Kind;
use super::remedies::STEP_ROUNDS;
use super::sequence::Action::{
    self, Copy, Damage, Defaults, Drill, Elect, Force, Hide, Hurry, Kill, Lose, Protect, Rescue,
    RescueUnchecked, Restore, RestoreApart, RestoreOne, Revert, Rollout, SetExisting, Start, Stop,
    Wipe,
};
use super::sequence::{Age, Sequence};
use super::world::{MACHINES, World, url};

fn founders(count: usize) -> Cluster {
    let listed: Vec<_> = (0..count).map(|at| (at.to_string(), [url(at)])).collect();
    Cluster::from_initial("token", &listed).expect("valid founders")
}

/// A cluster that has run for a while on the first `count` machines, without self-repair.
fn bootstrapped(count: usize) -> World {
    fastrand::seed(0);
    let mut world = World::new(0, false);
    world.config = Config::new();
    world.install_program(Kind::Library, false);
    for at in count..MACHINES {
        world.switch_off(at);
    }
    world.bootstrap(&Vec::from_iter(0..count), "token", Origin::Bootstrapped);
    world
}

#[test]
fn a_sole_founder_is_recognized_at_any_bootstrap_levels() {
    for levels in [Levels::ZERO, Levels::new(1, 1), Levels::new(4, 0), Levels::new(5, 7)] {
        let (mut disk, cluster) = (MemDisk::default(), founders(1).bootstrapped_at(levels));
        let id = cluster.member_by_name("0").expect("listed").id;
        let recovered = boot(&mut disk.store, &disk.snapshots, &Boot::New { id, cluster })
            .expect("a bootstrap");
        assert!(recovered.is_sole_founder(), "at {levels}");
    }
}

#[test]
fn without_the_history_id_only_a_member_gets_a_read_index() {
    let mut world = bootstrapped(2);
    let leader =
        (0..2).find(|at| world.node(*at).is_some_and(|node| node.leads())).expect("a leader");
    world.act(1 - leader, |node, _| Ok(node.read(u64::MAX, 0)));
    let (_, sent) = world.machines[leader].inbox.pop_back().expect("the read request");
    let Packet::Raft(mut request) = sent.packet else { panic!("no Raft message") };
    stamp(&mut request, None);

    let core = &mut world.node_mut(leader).expect("it runs").core;
    core.handle_message(request.from, *request.clone()).expect("a member may lag");
    request.from = 9;
    let stepped = core.handle_message(request.from, *request);
    assert!(
        matches!(stepped, Err(StepError::Refused(_))),
        "a stranger is answered (M11): {stepped:?}"
    );
}

#[test]
fn a_wiped_founder_that_its_own_cluster_refuses_is_told_to_be_replaced() {
    with_seeded_ids(|| {
        let mut world = bootstrapped(3);
        world.write(1);
        world.mount(0, None);
        world.wait(STEP_ROUNDS, |world| world.machines[0].refusal.is_some());
        let refusal = world.machines[0].refusal.clone().expect("it is refused");
        assert_eq!((refusal.remedy, refusal.source), (Remedy::Replace, Some(0)), "(M21)");
        world.follow_remedies();
        assert_eq!(world.counts.get("is replaced"), Some(&1));
    });
}

/// Most founders were wiped and have bootstrapped again, when the real survivor returns. Its answer ends their starts.
#[test]
fn a_refused_rescue_advises_no_start_that_a_survivor_would_end() {
    // Within these rounds, the two bootstrap again, but have no leader yet.
    let actions = [Stop(2), Hurry(16), Lose(0b011), Start(2)];
    play(false, &actions, &["begins a second history from the same call", "gives way"]);
}

#[test]
fn a_removed_member_that_was_rescued_goes_on_while_a_joiner_replays_the_removal() {
    const RESCUED: usize = 2;
    const JOINER: usize = 3;
    with_seeded_ids(|| {
        let mut world = bootstrapped(3);
        let directory = world.machines[RESCUED].directory.expect("it has run");
        let lists_removal = |world: &World, at| {
            world.node(at).is_some_and(|node| node.reported_members().is_removed(directory.id))
        };
        world.change(0, &Change::Remove(directory.id), |world| lists_removal(world, RESCUED));
        world.act(RESCUED, process::write);
        world.partition(&[RESCUED, JOINER]);
        world.rescue(directory).expect("it has its history id");
        let added = world.invite(1, JOINER);
        world.change(RESCUED, &added, |world| {
            world.node(RESCUED).is_some_and(|node| node.core.cluster().member(added.id()).is_some())
        });
        world.machines[JOINER].call = world.join_call(RESCUED);
        world.restart(JOINER);
        world.start(JOINER);

        // The joiner applies one entry at a time, and stops at the removal.
        for at in [RESCUED, JOINER].into_iter().cycle().take(STEP_ROUNDS as usize) {
            world.start(at);
            world.poll_answers(at);
            world.act(at, process::tick);
            world.dial_peers(at);
            world.deliver(at);
            world.act(at, process::write);
            world.act(at, |node, cx| process::apply(node, 1, cx));
            if lists_removal(&world, JOINER) {
                break;
            }
        }
        assert!(lists_removal(&world, JOINER), "the joiner does not replay the removal");
        world.check_membership(RESCUED);
        assert!(world.node(RESCUED).is_some(), "a removal that was undone ends it (M14)");
    });
}

/// Runs the actions on a new cluster of three, with both programs. Each run has to meet the `expected` situations.
fn play(is_repairing: bool, actions: &[Action], expected: &[&str]) {
    play_after(Past::New, is_repairing, actions, expected);
}

fn play_after(past: Past, is_repairing: bool, actions: &[Action], expected: &[&str]) {
    for kind in [Kind::Server, Kind::Library] {
        play_as(kind, past, is_repairing, actions, expected);
    }
}

fn play_as(kind: Kind, past: Past, is_repairing: bool, actions: &[Action], expected: &[&str]) {
    let sequence = Sequence { past, kind, is_repairing, members: 3, actions: actions.into() };
    Tally::of(0, &format!("{sequence:?}"), |world| sequence.run(world)).conclude(expected);
}

#[test]
fn a_member_that_a_reverted_majority_has_left_in_the_same_term_answers_no_reads() {
    play(false, &[Stop(2), Revert(0b011, Age::Recent), Start(2)], &["is told to keep its data"]);
}

#[test]
fn a_member_from_a_later_term_does_not_end_a_reverted_majority() {
    let actions = [Elect(1), Elect(2), Stop(2), Revert(0b011, Age::Recent), Start(2)];
    play(false, &actions, &["is told to keep its data"]);
}

#[test]
fn an_old_copy_that_has_caught_up_can_write() {
    play(true, &[Stop(0), Revert(0b001, Age::Old)], &["is reverted"]);
}

#[test]
fn a_repair_does_not_undo_a_rescue() {
    let actions = [Stop(1), Stop(2), Rescue(0), Damage(0), Start(1), Start(2)];
    play(true, &actions, &["is rescued", "is told to keep its data"]);
}

#[test]
fn a_rescue_yields_to_a_newer_survivor_that_has_lost_entries() {
    for is_repairing in [false, true] {
        let actions = [Stop(2), Copy, Revert(0b010, Age::Recent), Stop(0), Rescue(2)];
        play(is_repairing, &actions, &["is told to rescue another survivor"]);
    }
}

#[test]
fn a_start_that_cannot_write_its_directory_leaves_the_cluster_alone() {
    play(true, &[Protect(1), Wipe(1)], &["fails locally", "repairs itself"]);
}

#[test]
fn a_volume_that_returns_after_one_start_without_it_is_repaired() {
    play(true, &[Hide(1)], &["sets its data aside"]);
}

#[test]
fn a_repair_can_be_killed_after_each_step() {
    for steps in 0..12 {
        play(
            true,
            &[Kill(1, steps), Damage(1)],
            &["is killed between two steps", "sets its data aside"],
        );
    }
}

#[test]
fn survivors_from_before_and_after_a_restore_do_not_refer_to_each_other() {
    play_after(Past::Restored, false, &[Wipe(2), Revert(0b001, Age::Old)], &["is rescued"]);
}

#[test]
fn the_copy_of_a_replaced_member_counts_for_no_majority() {
    play_after(Past::Repaired, false, &[Wipe(2), Revert(0b001, Age::Old)], &["is rescued"]);
}

#[test]
fn a_removal_that_cannot_be_committed_prevents_no_rescue() {
    with_seeded_ids(|| {
        let mut world = bootstrapped(4);
        let lost = world.machines[3].directory.expect("it has run").id;
        world.mount(2, None);
        world.mount(3, None);
        world.propose_change(0, Change::Remove(lost));
        world.serving = world.settle();
        world.follow_remedies();
        assert_eq!(world.counts.get("is rescued"), Some(&1));
    });
}

#[test]
fn a_founder_that_has_bootstrapped_again_counts_for_no_majority() {
    with_seeded_ids(|| {
        let mut world = bootstrapped(3);
        world.wait(20, |_| false);
        world.switch_off(2);
        world.partition(&[1]);
        world.mount(1, None);
        world.wait(30, |_| false);
        world.order_rescue(0, orders::asking());
        world.partition(&[]);
        world.wait(STEP_ROUNDS, |world| world.machines[0].refusal.is_some());
        let refusal = world.machines[0].refusal.take().expect("it is refused");
        assert_eq!(refusal.remedy, Remedy::StopOthers, "(M21) {}", refusal.text);
    });
}

#[test]
fn a_copy_from_before_the_cluster_grew_does_not_serve_beside_it() {
    let actions = [Stop(1), Stop(2), Revert(0b001, Age::Old), Start(1), Start(2)];
    play_after(Past::Grown, false, &actions, &["is told to keep its data"]);
}

#[test]
fn the_rescue_of_such_a_copy_is_refused_while_a_survivor_dials_it() {
    let actions = [Stop(2), Hurry(0), Revert(0b001, Age::Old), Rescue(0)];
    play_after(Past::Grown, false, &actions, &["is reverted"]); // `check_rescue` has the rule
}

#[test]
fn two_members_that_have_diverged_from_each_other_prevent_no_rescue() {
    let actions =
        [Revert(0b111, Age::Old), Revert(0b001, Age::Recent), Stop(0), Revert(0b010, Age::Recent)];
    play(false, &actions, &["is rescued"]);
}

/// The server is refused (M25), whereas `NodeSetup::start` repairs the copy.
#[test]
fn such_a_copy_gives_way_after_its_member_was_replaced() {
    let actions = [Hide(0), Revert(0b001, Age::Old), Stop(2), Start(2)];
    play_as(Kind::Server, Past::Grown, true, &actions, &["is refused as a sole member"]);
}

/// In some schedules, machine 1 loses its last commit index, and the others elect a leader in its term again.
#[test]
fn logs_that_have_diverged_beyond_the_stored_commit_form_no_majority() {
    let actions = vec![Stop(1), Revert(0b101, Age::Recent), Damage(2)];
    let sequence = Sequence {
        past: Past::Grown,
        kind: Kind::Server,
        is_repairing: false,
        members: 3,
        actions,
    };
    for seed in 0..12 {
        Tally::of(seed, &format!("seed {seed}"), |world| sequence.run(world)).conclude(&[]);
    }
}

/// The schedule decides whether the copy sends its hello before it elects itself, and whether the terms are equal.
#[test]
fn such_a_copy_gives_way_in_any_term_and_after_an_early_hello() {
    for actions in [
        vec![Revert(0b001, Age::Old)],
        vec![Stop(0), Revert(0b110, Age::Recent), Revert(0b001, Age::Old)],
    ] {
        let sequence = Sequence {
            past: Past::Grown,
            kind: Kind::Server,
            is_repairing: false,
            members: 3,
            actions,
        };
        for seed in 0..10 {
            Tally::of(seed, &format!("seed {seed}"), |world| sequence.run(world)).conclude(&[]);
        }
    }
}

#[test]
fn wiped_founders_hear_a_survivor_that_they_do_not_list() {
    play_after(Past::Moved, false, &[Lose(0b110)], &["is refused as a founder", "is rescued"]);
}

#[test]
fn wiped_founders_wait_for_a_survivor_that_waits_for_its_rescue() {
    // All three listen for the same time, and the last machine decides last.
    let actions = [Stop(0), Stop(1), Hurry(0), Force(0b100), Lose(0b011)];
    play_as(Kind::Library, Past::New, false, &actions, &["is rescued"]);
}

#[test]
fn a_sole_founder_that_has_bootstrapped_again_ends_when_its_cluster_returns() {
    let actions = [Stop(1), Stop(2), Wipe(0), Start(1), Start(2)];
    play_after(Past::Grown, false, &actions, &["ends as a duplicate"]);
}

#[test]
fn a_rollout_halts_beside_a_stray_cluster() {
    play_as(Kind::Server, Past::New, true, &[Defaults(0), Rollout(1)], &["halts a rollout"]);
}

#[test]
fn a_rollout_of_empty_disks_keeps_a_healthy_cluster() {
    play(true, &[Rollout(2)], &["completes a rollout"]);
}

#[test]
fn volumes_that_were_restored_apart_do_not_all_serve() {
    play_as(
        Kind::Server,
        Past::New,
        false,
        &[RestoreApart(0b111)],
        &["is refused after a restore"],
    );
}

#[test]
fn a_forgotten_order_does_not_split_a_restored_cluster() {
    play_as(Kind::Server, Past::New, false, &[Force(0b001), Restore(0b111)], &["is rescued"]);
}

#[test]
fn empty_members_join_one_restored_volume() {
    let sequence = Sequence {
        past: Past::New,
        kind: Kind::Server,
        is_repairing: true,
        members: 3,
        actions: vec![RestoreOne(0)],
    };
    let tally = Tally::of(0, "the server", |world| sequence.run(world));
    assert_eq!(tally.counts.get("is told to join"), None, "the operator has to help (M3)");
    tally.conclude(&["joins", "is healthy after the remedies"]);
}

#[test]
fn the_refused_rescue_of_a_copy_stays_refused_until_the_checks_are_skipped() {
    let expected = ["is refused again as a copy", "is rescued"];
    play_as(Kind::Server, Past::New, false, &[Drill(0)], &expected);
}

#[test]
fn the_forced_copy_of_a_rescued_member_is_refused() {
    let tally = Tally::of(0, "a drill after a rescue", |world| {
        world.config = Config::new();
        world.install_program(Kind::Server, false);
        world.prepare(Past::New, 3);
        world.switch_off(1);
        world.switch_off(2);
        world.order_rescue(0, orders::asking());
        world.settle();
        world.bring_back(0, 1, None);
        world.settle();
        world.with_copy(0, World::drill);
        assert_eq!(world.counts["is refused as the copy of a rescued member"], 4);
    });
    tally.conclude(&["is rescued"]);
}

#[test]
fn an_order_in_shared_settings_keeps_no_cluster_down() {
    play(false, &[Force(0b111)], &["restarts in spite of a forgotten order"]);
}

#[test]
fn the_command_rescues_after_a_refusal() {
    play_as(Kind::Server, Past::New, false, &[Force(0b001), RescueUnchecked(0)], &["is rescued"]);
}

#[test]
fn a_rescue_names_a_damaged_survivor() {
    let actions = [Stop(0), Stop(1), Hurry(2), Damage(2), Rescue(0)];
    play(true, &actions, &["is told of a damaged survivor"]);
}

#[test]
fn a_joiner_with_an_empty_log_is_not_rescued_without_the_checks() {
    with_seeded_ids(|| {
        let mut world = bootstrapped(3);
        let added = world.invite(0, 3);
        world.change(0, &added, |world| world.listed(0, 3).is_some());
        world.machines[3].call = world.join_call(0);
        world.restart(3);
        world.wait(STEP_ROUNDS, |world| {
            world.start(3);
            world.node(3).is_some()
        });
        assert!(world.label(3).is_some(), "it is not admitted");
        world.rescue_unchecked(3);
        assert_eq!(world.counts.get("has nothing to rescue"), Some(&1), "(M18)");
    });
}

#[test]
fn a_cluster_with_nothing_to_rescue_is_restored() {
    play(false, &[SetExisting, Lose(0b111)], &["is healthy after a restore"]);
}

/// Machine 1 has no majority, and takes long to say so. The answer of machine 2 in that round is outdated by then.
#[test]
fn a_repair_is_not_granted_by_a_cluster_that_has_just_taken_over_a_peers_address() {
    let actions = vec![Stop(3), Stop(4), Hurry(2), Damage(0), Defaults(2)];
    let sequence =
        Sequence { past: Past::New, kind: Kind::Server, is_repairing: true, members: 5, actions };
    Tally::of(0, "the server", |world| sequence.run(world)).conclude(&[]);
}

#[test]
fn a_cluster_with_the_same_member_ids_does_not_pass_for_a_rescued_one() {
    with_seeded_ids(|| {
        fastrand::seed(0);
        let mut world = World::new(0, false);
        world.install_program(Kind::Server, false);
        world.partition(&[0]);
        for (at, listed) in [(0, vec![0, 1, 2]), (1, vec![0, 1])] {
            let plan = world.add_plan(listed, "token", Levels::new(1, 0), Origin::Bootstrapped);
            world.set_up(at, plan);
        }
        world.wait(40, |_| false);
        world.order_rescue(0, orders::asking());
        world.partition(&[]);
        world.wait(STEP_ROUNDS, |world| world.machines[0].refusal.is_some());
        let refusal = world.machines[0].refusal.take().expect("it is refused");
        assert_eq!(refusal.remedy, Remedy::StopOthers, "(M21) {}", refusal.text);
    });
}

/// A member has not stored the commit of its last writes, and the others lead its term again.
#[test]
fn a_repair_keeps_writes_beyond_the_stored_commit_that_a_reverted_majority_has_replaced() {
    let actions = vec![
        Hurry(7),
        Drill(0),
        Revert(0b110, Age::Recent),
        RestoreApart(0b100),
        Kill(0, 10),
        RestoreOne(0),
        Hurry(2),
        Rescue(0),
    ];
    let sequence =
        Sequence { past: Past::New, kind: Kind::Library, is_repairing: true, members: 3, actions };
    for seed in [2, 11, 14] {
        let name = format!("{sequence:?}, seed {seed}");
        Tally::of(seed, &name, |world| world.play(&sequence)).conclude(&["is reverted"]);
    }
}

#[test]
fn a_fellow_founder_that_falls_silent_in_its_first_moment_is_no_survivor() {
    for seed in 0..8 {
        let case = |world: &mut World| {
            world.install_program(Kind::Server, false);
            let plan =
                world.add_plan(vec![0, 1, 2], "token", Levels::new(1, 0), Origin::Bootstrapped);
            world.set_up(0, plan);
            world.set_up(1, plan);
            world.wait(STEP_ROUNDS, |world| {
                world.start(0);
                world.start(1);
                world.node(0).is_some()
            });
            world.partition(&[0]);
            assert!(world.wait(STEP_ROUNDS, |world| world.node(1).is_some()), "it does not found");
        };
        Tally::of(seed, &format!("seed {seed}"), case).conclude(&[]);
    }
}

/// The founder was removed before it ever ran. Its peers have restarted, and their answers do not show that yet.
#[test]
fn a_late_founder_waits_for_the_replay_of_its_peers() {
    const LATE: usize = 2;
    let case = |world: &mut World| {
        world.config = Config::new();
        world.install_program(Kind::Server, false);
        let plan = world.add_plan(vec![0, 1, LATE], "token", Levels::ZERO, Origin::Bootstrapped);
        for at in 0..MACHINES {
            world.switch_off(at);
        }
        for at in 0..LATE {
            world.set_up(at, plan);
            world.restart(at);
        }
        world.wait(STEP_ROUNDS, |world| world.leader_of(0).is_some());

        let id = world.plans[plan].id_at(LATE);
        let is_removed = |node: &process::Node| node.core.cluster().is_removed(id);
        world.change(0, &Change::Remove(id), |world| {
            (0..LATE).all(|at| world.node(at).is_some_and(is_removed))
        });
        world.settle();

        // The peers apply only the entries that add the founders, and then answer queries.
        for at in 0..LATE {
            world.restart(at);
            world.start(at);
            world.act(at, process::tick);
            world.act(at, |node, cx| process::apply(node, 3, cx));
        }
        world.set_up(LATE, plan);
        world.restart(LATE);
        for _ in 0..10 {
            world.advance_time();
            for at in 0..=LATE {
                world.start(at);
                world.poll_answers(at);
            }
        }
        assert!(world.node(LATE).is_none(), "it has bootstrapped (M13)");

        world.wait(STEP_ROUNDS, |world| world.machines[LATE].refusal.is_some());
        assert!(world.machines[LATE].refusal.as_ref().is_some_and(|refusal| refusal.is_removal));
    };
    Tally::of(0, "a removed founder", case).conclude(&[]);
}

#[test]
fn restored_members_that_wait_form_no_majority_with_a_survivor() {
    let case = |world: &mut World| {
        world.config = Config::new();
        world.install_program(Kind::Server, false);
        world.prepare(Past::Restored, 3);

        // The same backup and token give them the survivor's cluster id.
        let plan = world.add_plan(vec![0, 1, 2], "token", Levels::new(1, 0), Origin::Restored);
        for at in [1, 2] {
            world.set_up(at, plan);
            world.restart(at);
        }
        world.order_rescue(0, orders::asking());

        world.wait(STEP_ROUNDS, |world| world.machines[0].refusal.is_some());
        let remedy = world.machines[0].refusal.as_ref().map(|refusal| refusal.remedy);
        assert_eq!(remedy, Some(Remedy::StopOthers), "(M21)");
    };
    Tally::of(0, "a second restore", case).conclude(&[]);
}

/// The copy is from just after a rescue, so its log has removed the members whose machines have joined again since.
#[test]
fn the_drill_on_a_sole_voters_copy_knows_no_removed_member() {
    Tally::of(1139, "OARLOCK_SEED=1139", World::play_with_any_copies).conclude(&[]);
}
