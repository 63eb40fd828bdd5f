//! Two clusters of five members take the same random steps. One uses raft-rs's plain calls.

use raft::eraftpb::EntryType;
use raft::storage::MemStorage;
use raft::{Config, StateRole};

use super::*;

const MEMBERS: u64 = 5;

/// What a Ready asks for.
#[derive(Debug, PartialEq)]
struct Output {
    snapshot_index: u64,
    entries: Vec<Entry>,
    committed: Vec<Entry>,
    messages: Vec<Message>,
    must_sync: bool,
}

/// How often a run has moved a batch in each situation.
#[derive(Debug, Default)]
struct Moved {
    behind_a_snapshot: u32,
    over_other_entries: u32,
}

fn member(id: u64) -> RawNode<MemStorage> {
    let config = Config { max_size_per_msg: 600, max_inflight_msgs: 4, ..Config::new(id) };
    let storage = MemStorage::new_with_conf_state((1..=MEMBERS, []));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&config, storage, &logger).expect("a valid configuration")
}

fn plain_ready(raw: &mut RawNode<MemStorage>) -> (Ready, Vec<Entry>) {
    let mut ready = raw.ready();
    let entries = ready.take_entries();
    (ready, entries)
}

fn carry_out(raw: &mut RawNode<MemStorage>, (mut ready, entries): (Ready, Vec<Entry>)) -> Output {
    let snapshot = ready.snapshot().clone();
    let snapshot_index = snapshot.get_metadata().index;
    let mut storage = raw.store().wl();
    if snapshot_index > 0 {
        storage.apply_snapshot(snapshot).expect("a newer snapshot");
    }
    storage.append(&entries).expect("they continue the log");
    if let Some(hard_state) = ready.hs() {
        storage.set_hardstate(hard_state.clone());
    }
    drop(storage);
    let output = Output {
        snapshot_index,
        entries,
        committed: ready.take_committed_entries(),
        messages: [ready.take_messages(), ready.take_persisted_messages()].concat(),
        must_sync: ready.must_sync(),
    };
    let number = ready.number();
    raw.advance_append_async(ready);
    raw.on_persist_ready(number);
    raw.advance_apply();
    output
}

/// A snapshot beyond the log of `follower`, and entries that follow it, as from a leader of a later term.
fn snapshot_and_entries(follower: &RawNode<MemStorage>) -> [Message; 2] {
    let raft = &follower.raft;
    let (index, term) = (raft.raft_log.last_index() + 10, raft.term + 1);
    let from = raft.id % MEMBERS + 1;
    let mut snapshot = Message { from, to: raft.id, term, ..Message::default() };
    let mut append = Message { index, log_term: term, ..snapshot.clone() };
    snapshot.set_msg_type(MessageType::MsgSnapshot);
    let metadata = snapshot.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (index, term);
    metadata.set_conf_state((1..=MEMBERS, []).into());
    append.set_msg_type(MessageType::MsgAppend);
    let entry = |n| convert::entry(index + n, term, EntryType::EntryNormal, "x");
    append.set_entries(convert::list_to_raft((1..=8).map(entry).collect()));
    [snapshot, append]
}

fn compare_readies(
    [plain, ours]: &mut [RawNode<MemStorage>; 2],
    seed: u64,
    moved: &mut Moved,
) -> Vec<Message> {
    let stored = plain.store().last_index().expect("in memory");
    let (plain_ready, our_ready) = (plain_ready(plain), take_ready(ours));
    let output = carry_out(ours, our_ready);
    assert_eq!(output, carry_out(plain, plain_ready), "seed {seed} (O21)");
    let [plain_log, our_log] = [plain, ours].map(|raw| {
        let log = &raw.raft.raft_log;
        (log.to_string(), log.unstable.entries_size, raw.raft.max_msg_size)
    });
    assert_eq!(our_log, plain_log, "seed {seed}");
    if output.entries.len() >= MIN_MOVED {
        moved.behind_a_snapshot += u32::from(output.snapshot_index > 0);
        moved.over_other_entries += u32::from(output.entries[0].index <= stored);
    }
    output.messages
}

fn run(seed: u64, moved: &mut Moved) {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut twins: Vec<_> = (1..=MEMBERS).map(|id| [member(id), member(id)]).collect();
    let mut network: Vec<Message> = Vec::new();

    for _ in 0..3000 {
        let pair = &mut twins[random.usize(..MEMBERS as usize)];
        let [plain, ours] = &mut *pair;
        let leads = plain.raft.state == StateRole::Leader;
        match random.u32(..200) {
            0 if !plain.has_ready() => assert_eq!(plain.campaign(), ours.campaign()),
            1..10 => {
                plain.ping();
                ours.ping();
            }
            10..50 if leads => {
                let data = vec![7; random.usize(..100)];
                let entry = convert::entry(0, 0, EntryType::EntryNormal, data);
                let entries = vec![entry; random.usize(1..12)];
                let mut message = Message { from: plain.raft.id, ..Message::default() };
                message.set_msg_type(MessageType::MsgPropose);
                message.set_entries(convert::list_to_raft(entries.clone()));
                assert_eq!(propose(&mut ours.raft, entries), plain.raft.step(message));
            }
            50..100 => network.extend(compare_readies(pair, seed, moved)),
            _ => {
                let next = network.iter().position(|message| message.to == plain.raft.id);
                let is_lost = random.u32(..10) == 0;
                if let Some(message) = next.map(|at| network.remove(at)).filter(|_| !is_lost) {
                    assert_eq!(plain.step(message.clone()), ours.step(message));
                }
            }
        }
    }

    for pair in &mut twins {
        for message in snapshot_and_entries(&pair[0]) {
            assert_eq!(pair[0].step(message.clone()), pair[1].step(message));
        }
        compare_readies(pair, seed, moved);
    }
}

#[test]
fn five_members_send_and_store_what_plain_raft_rs_does() {
    let mut moved = Moved::default();
    for seed in 0..20 {
        run(seed, &mut moved);
    }
    assert!(moved.behind_a_snapshot > 0 && moved.over_other_entries > 0, "{moved:?}");
}
