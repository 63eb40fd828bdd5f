//! Findings of the simulation that few seeds meet, in tests that need no particular one.

use oarlock_core::bootstrap::{Boot, Remedy, boot};
use oarlock_core::util::ids::with_seeded_ids;
use oarlock_core::{Config, StepError};
use oarlock_membership::{Change, Cluster, Levels};
use oarlock_sim::harness::{MemDisk, Packet};
use oarlock_wire::history::stamp;

use super::history::Origin;
use super::process;
use super::remedies::STEP_ROUNDS;
use super::start::{Call, Plan};
use super::world::{World, url};

fn founders(count: usize) -> Cluster {
    let listed: Vec<_> = (0..count).map(|at| (at.to_string(), [url(at)])).collect();
    Cluster::from_initial("token", &listed).expect("valid founders")
}

/// A cluster that has run for a while on the first `count` machines, without self-repair.
fn founded(count: usize) -> World {
    fastrand::seed(0);
    let (mut world, founders) = (World::new(0, false), founders(count));
    (world.config, world.is_repairing) = (Config::new(), false);
    for at in 0..count {
        world.homes.insert(founders.member_by_peer_url(&url(at)).expect("listed").id, at);
        world.machines[at].call = Call::Found(0);
    }
    world.plans.push(Plan { founders, origin: Origin::Founded });
    world.wait(200, |_| false);
    world
}

#[test]
fn a_sole_founder_is_recognized_at_any_founding_levels() {
    for levels in [Levels::ZERO, Levels::new(1, 1), Levels::new(4, 0), Levels::new(5, 7)] {
        let (mut disk, cluster) = (MemDisk::default(), founders(1).founded_at(levels));
        let id = cluster.member_by_name("0").expect("listed").id;
        let recovered =
            boot(&mut disk.store, &disk.snapshots, &Boot::New { id, cluster }).expect("a founding");
        assert!(recovered.is_sole_founder(), "at {levels}");
    }
}

#[test]
fn without_the_history_id_only_a_member_gets_a_read_index() {
    let mut world = founded(2);
    let leader =
        (0..2).find(|at| world.node(*at).is_some_and(|node| node.leads())).expect("a leader");
    world.act(1 - leader, |node, _| Ok(node.read(1, 0)));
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
        let mut world = founded(3);
        world.write(1);
        world.mount(0, None);
        world.wait(STEP_ROUNDS, |world| world.machines[0].refusal.is_some());
        let refusal = world.machines[0].refusal.expect("it is refused");
        assert_eq!((refusal.remedy, refusal.source), (Remedy::Replace, Some(0)), "(M21)");
        world.follow_remedies();
        assert_eq!(world.counts.get("is replaced"), Some(&1));
    });
}

#[test]
fn a_removed_member_that_was_rescued_goes_on_while_a_joiner_replays_the_removal() {
    const RESCUED: usize = 2;
    const JOINER: usize = 3;
    with_seeded_ids(|| {
        let mut world = founded(3);
        let directory = world.machines[RESCUED].directory.expect("it has run");
        let lists_removal = |world: &World, at| {
            world.node(at).is_some_and(|node| node.reported_members().is_removed(directory.id))
        };
        world.change(0, &Change::Remove(directory.id), |world| lists_removal(world, RESCUED));
        world.act(RESCUED, process::write);
        world.partition(&[RESCUED, JOINER]);
        world.rescue(directory).expect("it has its history id");
        let added = world.invite(1, JOINER);
        world.change(1, &added, |world| {
            world.node(RESCUED).is_some_and(|node| node.core.cluster().member(added.id()).is_some())
        });
        world.machines[JOINER].call = Call::Join(RESCUED);
        world.start(JOINER);

        // The joiner applies one entry at a time, and stops at the removal.
        for at in [RESCUED, JOINER].into_iter().cycle().take(STEP_ROUNDS as usize) {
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
