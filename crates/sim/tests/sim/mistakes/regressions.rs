//! Findings of the simulation that few seeds meet, in tests that need no particular one.

use oarlock_core::StepError;
use oarlock_core::bootstrap::{Boot, boot};
use oarlock_membership::{Cluster, Levels};
use oarlock_sim::harness::{MemDisk, Packet};
use oarlock_wire::history::stamp;

use super::history::Origin;
use super::start::{Call, Plan};
use super::world::{World, url};

fn founders(count: usize) -> Cluster {
    let listed: Vec<_> = (0..count).map(|at| (at.to_string(), [url(at)])).collect();
    Cluster::from_initial("token", &listed).expect("valid founders")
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
    let (mut world, founders) = (World::new(0, false), founders(2));
    for at in 0..2 {
        world.homes.insert(founders.member_by_peer_url(&url(at)).expect("listed").id, at);
        world.machines[at].call = Call::Found(0);
    }
    world.plans.push(Plan { founders, origin: Origin::Founded });
    (0..200).for_each(|_| world.run_round());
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
