//! Two clusters from one configuration, whose logs have the same indexes and terms (M11).

use bytes::Bytes;
use oarlock_core::bootstrap::{Boot, Standalone, boot};
use oarlock_logstore::{LogBatch, LogStore, MemSnapshots, MemStore, convert};
use oarlock_membership::{History, Levels, ProposalId, UncommittedTail};
use oarlock_sim::harness::Packet;
use oarlock_wire::history::entry_data;
use oarlock_wire::{AttributeUpdate, Payload};
use raft::eraftpb::EntryType;

use crate::support::sim::{Sim, founders};

const LEVELS: Levels = Levels::new(5, 0);

/// Three members of which the first leads. With `upgrades_levels`, the leader has appended a history id.
fn cluster(upgrades_levels: bool) -> Sim {
    let mut sim = Sim::new_with(3, 1, |config| config);
    sim.elect(1);
    assert!(!upgrades_levels || sim.core(1).handle_level_upgrade(LEVELS));
    sim
}

#[test]
fn a_member_takes_no_entry_of_another_history() {
    for (does_sender_upgrade, does_receiver_upgrade) in [(true, true), (true, false), (false, true)]
    {
        let [mut sender, mut receiver] =
            [does_sender_upgrade, does_receiver_upgrade].map(|upgrades_levels| {
                let mut sim = cluster(upgrades_levels);
                for _ in 0..2 - u8::from(upgrades_levels) {
                    _ = sim.propose(1, "own");
                }
                sim.run_heartbeats();
                sim
            });
        let bounds = receiver.core(2).log_bounds();
        assert_eq!(sender.core(2).log_bounds(), bounds);

        sender.propose(1, "foreign");
        sender.poll(1);
        let sent = sender.net.drain(..).find(|(_, to, _)| *to == 2);
        let Some((.., Packet::Raft(append))) = sent else { panic!("it replicates") };
        receiver.core(2).handle_message(1, *append).expect_err("M11");
        assert_eq!(receiver.core(2).log_bounds(), bounds);
    }
}

#[test]
fn proposals_wait_until_the_history_id_is_committed() {
    let mut sim = cluster(true);
    let bounds = sim.core(1).log_bounds();
    sim.propose(1, "a");
    sim.work(1);
    assert_eq!(sim.core(1).log_bounds(), bounds, "M11");
    sim.run_heartbeats();
    assert_eq!(sim.lines(2), ["a"]);
}

fn directory_id(member: u64) -> Bytes {
    let id = ProposalId { origin: member, incarnation: 1, sequence: 1 };
    let update = AttributeUpdate::Publish {
        member,
        name: "m".into(),
        client_urls: Vec::new(),
        directory_id: 7,
    };
    Payload::Attributes { id, update }.encode()
}

/// The log of a founder whose commit index lags behind a history id and two data directory ids.
fn log_after_a_power_cut() -> MemStore {
    let mut log = MemStore::new();
    boot(&mut log, &MemSnapshots::new(), &Boot::New { id: 1, cluster: founders(3) })
        .expect("it boots");
    let data = (4..).zip([entry_data(LEVELS, 9), directory_id(1), directory_id(2)]);
    let entries: Vec<_> =
        data.map(|(index, data)| convert::entry(index, 1, EntryType::EntryNormal, data)).collect();
    log.append(&LogBatch { entries: &entries, ..LogBatch::default() }).expect("in memory");
    log
}

#[test]
fn a_member_knows_the_ids_of_its_whole_log_before_it_replays() {
    let recovered = boot(&mut log_after_a_power_cut(), &MemSnapshots::new(), &Boot::Restart)
        .expect("it restarts");
    assert_eq!(recovered.known_directory_ids().get(&2), Some(&7), "M1");
    assert_eq!(recovered.history().settled(), Some(History::new(9, 4)));
}

#[test]
fn two_rescues_of_one_directory_begin_different_histories() {
    let rescue = Boot::Standalone(Standalone::new(UncommittedTail::Keep));
    let [one, other] = [(); 2].map(|()| {
        boot(&mut log_after_a_power_cut(), &MemSnapshots::new(), &rescue).expect("it is rescued")
    });
    assert_eq!(one.cluster.id(), other.cluster.id());
    assert!(one.history().conflicts_with(other.history()), "M11");
}
