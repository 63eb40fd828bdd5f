//! Older copies without a settled history id, which only the id of their directory identifies (M19, M22).

use std::collections::BTreeMap;

use oarlock_core::bootstrap::{
    Boot, DirectoryVerdict, Remedy, Standalone, boot, inspect, stored_verdict,
};
use oarlock_core::driver::handshake::LocalNode;
use oarlock_logstore::{LogStore, MemSnapshots};
use oarlock_membership::{Levels, UncommittedTail};
use oarlock_sim::harness::{Loss, MemDisk, Member, Packet, Proposal};
use oarlock_wire::{AttributeUpdate, Hello};

use crate::support::sim::Sim;

/// Three members at level 0.0 that have published their directory ids and written, with member 1 as their leader.
struct Story {
    sim: Sim,
    /// Copies of the disks from before the first election.
    unused: Vec<MemDisk>,
    /// Copies that hold the directory ids, and lack the writes.
    used: Vec<MemDisk>,
}

impl Story {
    fn new() -> Self {
        let mut sim = Sim::new(3, 1);
        let unused = copies(&mut sim);

        sim.elect(1);
        for (id, disk) in (1..).zip(&unused) {
            let directory_id =
                inspect(&disk.store, &disk.snapshots).expect("it is intact").directory_id;
            let (name, client_urls) = (id.to_string(), Vec::new());
            let update = AttributeUpdate::Publish { member: id, name, client_urls, directory_id };
            sim.node_mut(1).propose([Proposal::Attributes(update)]);
        }
        sim.settle();
        sim.run_heartbeats();
        let used = copies(&mut sim);

        sim.elect(1);
        for line in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            sim.propose(1, line);
        }
        sim.settle();
        sim.run_heartbeats();
        Self { sim, unused, used }
    }
}

/// Copies all disks, for which the members restart.
fn copies(sim: &mut Sim) -> Vec<MemDisk> {
    let copies = sim.cluster.members.values().map(|member| copy(&member.host)).collect();
    for id in 1..=3 {
        sim.crash(id, 0);
    }
    copies
}

fn copy(disk: &MemDisk) -> MemDisk {
    MemDisk { store: disk.store.crash(), snapshots: MemSnapshots::new() }
}

/// Starts a member on `disk`. It does no work yet, so it has not replayed its log.
fn start(sim: &mut Sim, id: u64, disk: MemDisk, how: &Boot) {
    *sim.member(id) = Member { loss: Some(Loss::Older), is_intact: false, ..Member::new(disk) };
    sim.boot(id, how);
}

/// The hello that member 1 has for `peer`.
fn hello_for(sim: &mut Sim, peer: u64) -> Hello {
    let matched = sim.core(1).matched_peers();
    hello_with(sim, peer, &matched)
}

/// The same, if the acknowledgements that its driver has published are `matched`.
fn hello_with(sim: &mut Sim, peer: u64, matched: &BTreeMap<u64, u64>) -> Hello {
    let core = sim.core(1);
    let own = LocalNode {
        secret: None,
        id: 1,
        directory_id: 1,
        start_nonce: 1,
        vitals: core.vitals(),
        history: core.history(),
        summary: None,
        durable: core.durable_index(),
        cluster: core.cluster(),
        matched,
        matched_term: core.vitals().term,
        directory_ids: &core.known_directory_ids(),
    };
    Hello::decode(own.hello(peer, Levels::ZERO)).expect("a hello")
}

/// Gives a member a hello of member 1, which must put it into quarantine. Returns the verdict that it stores.
fn accuse(sim: &mut Sim, id: u64, hello: &Hello) -> Option<DirectoryVerdict> {
    sim.core(id).handle_hello(1, hello);
    sim.poll(id);
    verdict_in_quarantine(sim, id)
}

/// A hello of member 1 from before it has published any acknowledgement of `peer`, and its next heartbeat.
fn early_hello_and_heartbeat(sim: &mut Sim, peer: u64) -> (Hello, Packet) {
    let hello = hello_with(sim, peer, &BTreeMap::new());
    sim.tick(1);
    let sent = std::mem::take(&mut sim.net).into_iter().find(|(_, to, _)| *to == peer);
    (hello, sent.expect("a heartbeat").2)
}

/// Gives a member a hello of member 1 that shows no loss.
fn greet(sim: &mut Sim, id: u64, hello: &Hello) {
    sim.core(id).handle_hello(1, hello);
    assert_eq!(sim.core(id).status().quarantined, None, "after {hello:?}");
}

/// Like [`accuse`], with a heartbeat.
fn accuse_by(sim: &mut Sim, id: u64, heartbeat: Packet) -> Option<DirectoryVerdict> {
    sim.receive(1, id, heartbeat);
    verdict_in_quarantine(sim, id)
}

fn verdict_in_quarantine(sim: &mut Sim, id: u64) -> Option<DirectoryVerdict> {
    assert!(sim.node(id).is_in_quarantine(), "M1: member {id} goes on");

    sim.cluster.witness.take_violations(); // the witness knows only one line of history
    stored_verdict(&sim.member(id).host.store.state().expect("in memory"))
}

#[test]
fn a_copy_without_a_history_id_does_not_start_again_and_is_saved_if_it_has_run() {
    let Story { mut sim, unused, used } = Story::new();
    let hello = hello_for(&mut sim, 3);

    for (disks, remedy) in [(unused, Remedy::Replace), (used, Remedy::SaveAndReplace)] {
        start(&mut sim, 3, copy(&disks[2]), &Boot::Restart);
        let verdict = accuse(&mut sim, 3, &hello);
        assert!(matches!(verdict, Some(DirectoryVerdict::LostEntries { .. })), "M19: {verdict:?}");

        let mut disk = copy(&sim.member(3).host);
        let refusal = boot(&mut disk.store, &disk.snapshots, &Boot::Restart).expect_err("M19");
        assert_eq!(refusal.remedy(), Some(remedy), "M22: {refusal}");
    }
}

/// A leader of an earlier bootstrap names another id, and one of an earlier release names none.
#[test]
fn a_leader_that_does_not_know_the_directory_causes_no_verdict() {
    let Story { mut sim, used, .. } = Story::new();
    let hello = hello_for(&mut sim, 3);

    for receiver_directory_id in [!hello.receiver_directory_id, 0] {
        start(&mut sim, 3, copy(&used[2]), &Boot::Restart);
        let verdict = accuse(&mut sim, 3, &Hello { receiver_directory_id, ..hello.clone() });
        assert_eq!(verdict, None, "M19: the hello names {receiver_directory_id:x}");
    }
}

#[test]
fn a_suspended_leader_causes_no_verdict_in_a_reverted_majority() {
    for has_run in [false, true] {
        let Story { mut sim, unused, used } = Story::new();
        let hellos = [2, 3].map(|id| (id, hello_for(&mut sim, id)));
        sim.member(1).crash(0);

        let disks = if has_run { used } else { unused };
        for id in [2, 3] {
            start(&mut sim, id, copy(&disks[id as usize - 1]), &Boot::Restart);
        }
        sim.elect(2);
        sim.propose(2, "x");
        sim.settle();

        for (id, hello) in hellos {
            assert_eq!(accuse(&mut sim, id, &hello), None, "M19: member {id} has a majority");
        }

        for id in [2, 3] {
            sim.crash(id, 0);
        }
        sim.elect(3);
        sim.run_heartbeats();
        sim.cluster.witness.take_violations();
        assert_eq!(sim.lines(3), ["x"]);
    }
}

/// With the cluster id kept, the handshake refuses the old leader only once its removal is applied.
#[test]
fn a_leader_that_a_rescue_has_removed_causes_no_verdict_during_the_replay() {
    let Story { mut sim, used, .. } = Story::new();
    let hello = hello_for(&mut sim, 3);
    let rescue = Standalone { keep_cluster_id: true, ..Standalone::new(UncommittedTail::Keep) };

    start(&mut sim, 3, copy(&used[2]), &Boot::Standalone(rescue));
    assert_eq!(accuse(&mut sim, 3, &hello), None, "M19: at the rescue");

    let rescued = copy(&sim.member(3).host);
    start(&mut sim, 3, rescued, &Boot::Restart);
    assert_eq!(accuse(&mut sim, 3, &hello), None, "M19: at a later start");
}

/// A driver publishes acknowledgements once per tick, so a hello may know less than the next heartbeat.
#[test]
fn a_copy_that_only_a_heartbeat_notices_stores_its_verdict() {
    let Story { mut sim, unused, used } = Story::new();
    let (hello, heartbeat) = early_hello_and_heartbeat(&mut sim, 3);

    for (disks, remedy) in [(unused, Remedy::Replace), (used, Remedy::SaveAndReplace)] {
        start(&mut sim, 3, copy(&disks[2]), &Boot::Restart);
        greet(&mut sim, 3, &hello);
        let verdict = accuse_by(&mut sim, 3, heartbeat.clone());
        assert_eq!(verdict.map(DirectoryVerdict::remedy), Some(remedy), "M19: after a heartbeat");
    }
}

/// The stray leader of an earlier bootstrap may be connected beside the member that has its id now.
#[test]
fn a_heartbeat_causes_no_verdict_unless_all_hellos_of_its_sender_name_the_directory() {
    let Story { mut sim, used, .. } = Story::new();
    let (hello, heartbeat) = early_hello_and_heartbeat(&mut sim, 3);
    let (own, other) = (hello.receiver_directory_id, !hello.receiver_directory_id);

    for named in [&[][..], &[0], &[other], &[own, other], &[other, own]] {
        start(&mut sim, 3, copy(&used[2]), &Boot::Restart);
        for &receiver_directory_id in named {
            greet(&mut sim, 3, &Hello { receiver_directory_id, ..hello.clone() });
        }
        let verdict = accuse_by(&mut sim, 3, heartbeat.clone());
        assert_eq!(verdict, None, "M19: the hellos name {named:x?}");
    }
}

#[test]
fn the_heartbeat_of_a_leader_that_was_left_behind_causes_no_verdict() {
    let Story { mut sim, used, .. } = Story::new();
    for id in [2, 1, 2, 1] {
        sim.elect(id); // only a heartbeat of a later term counts against another leader
    }
    let (hello, heartbeat) = early_hello_and_heartbeat(&mut sim, 3);
    sim.member(1).crash(0);

    let rescue = Standalone { keep_cluster_id: true, ..Standalone::new(UncommittedTail::Keep) };
    start(&mut sim, 3, copy(&used[2]), &Boot::Standalone(rescue));
    greet(&mut sim, 3, &hello);
    assert_eq!(accuse_by(&mut sim, 3, heartbeat.clone()), None, "M19: after a rescue");

    // The majority forms only after the hello.
    for id in [2, 3] {
        start(&mut sim, id, copy(&used[id as usize - 1]), &Boot::Restart);
    }
    greet(&mut sim, 3, &hello);
    sim.elect(2);
    assert_eq!(accuse_by(&mut sim, 3, heartbeat), None, "M19: it follows another leader");
}
