//! `Wal::append` never refuses a plain raft-rs loop, which writes each `Ready` as one batch (W19).
//!
//! No member ticks, since raft-rs draws its timeouts from a generator without a seed.

use std::sync::Arc;

use fastrand::Rng;
use oarlock_logstore::convert;
use oarlock_logstore::raft::prelude::{Config, Entry, EntryType, Message, MessageType, RawNode};
use oarlock_logstore::raft::storage::MemStorage;
use oarlock_logstore::raft::{SnapshotStatus, Storage};
use oarlock_wal::testing::SimDisk;
use oarlock_wal::{self as wal, Batch, HardState, SnapshotMark, Wal};

const MEMBERS: u64 = 5;

/// How many batches have removed entries, by what the log held at their first entry or installed mark.
#[derive(Debug, Default)]
struct Removals {
    other_term: u64,
    same_entry: u64,
    same_mark: u64,
}

/// raft-rs reads from its own store in memory, which is also the model of the log.
struct Member {
    node: RawNode<MemStorage>,
    log: Wal,
    seed: u64,
}

impl Member {
    fn new(id: u64, seed: u64) -> Self {
        let store = MemStorage::new_with_conf_state((1..=MEMBERS, []));
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&Config::new(id), store, &logger).expect("a valid config");
        let options = wal::Options::new().vfs(Arc::new(SimDisk::new())).segment_size(32 << 10);
        Self { node, log: options.create("/wal", b"").expect("a new disk"), seed }
    }

    /// Carries out a `Ready`, and returns its messages.
    fn pass(&mut self, removals: &mut Removals) -> Vec<Message> {
        let mut ready = self.node.ready();
        let covered = ready.snapshot().get_metadata();
        let stored = |entry: &Entry| wal::Entry::new(entry.index, entry.term, 0, "");
        let entries: Vec<_> = ready.entries().iter().map(stored).collect();
        let batch = Batch {
            install: (covered.index > 0)
                .then(|| SnapshotMark::new(covered.index, covered.term, "")),
            hard_state: ready.hs().map(|it| HardState::new(it.term, it.vote, it.commit)),
            ..Batch::of(&entries)
        };
        self.count_removal(&batch, removals);
        let written = self.log.append(&batch);
        assert!(written.is_ok(), "W19: seed {}: {written:?} for {batch:?}", self.seed);

        let mut store = self.node.store().wl();
        if batch.install.is_some() {
            store.apply_snapshot(ready.snapshot().clone()).expect("newer");
        }
        store.append(ready.entries()).expect("no gap");
        if let Some(state) = ready.hs() {
            store.set_hardstate(state.clone());
        }
        drop(store);
        self.compare();

        let mut messages = [ready.take_messages(), ready.take_persisted_messages()].concat();
        let mut light = self.node.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.node.store().wl().mut_hard_state().commit = commit;
        }
        messages.extend(light.take_messages());
        self.node.advance_apply();
        messages
    }

    fn count_removal(&self, batch: &Batch<'_>, removals: &mut Removals) {
        let last = self.log.last_index();
        let (id, same) = match (&batch.install, batch.entries.first()) {
            (Some(mark), _) if mark.index < last => (mark.id(), &mut removals.same_mark),
            (None, Some(first)) if first.index <= last => (first.id(), &mut removals.same_entry),
            _ => return,
        };
        let is_same = self.log.term(id.index).ok() == Some(id.term);
        *if is_same { same } else { &mut removals.other_term } += 1;
    }

    fn compare(&self) {
        let store = self.node.store();
        let last = store.last_index().expect("in memory");
        assert_eq!(self.log.last_index(), last, "seed {}", self.seed);
        for index in store.first_index().expect("in memory")..=last {
            assert_eq!(self.log.term(index).ok(), store.term(index).ok(), "seed {}", self.seed);
        }
    }

    /// Drops the applied entries, so that a follower which lacks them gets a snapshot.
    fn compact(&self) {
        let index = self.node.raft.raft_log.applied;
        let term = self.log.term(index).expect("applied");
        let _ = self.log.append(&Batch::compact(SnapshotMark::new(index, term, ""))).expect("fits");
        self.node.store().wl().compact(index).expect("applied");
    }
}

/// Messages are lost, late and doubled, and many may arrive between two `Ready`s.
#[test]
fn a_cluster_of_plain_raft_loops_is_never_refused() {
    let mut removals = Removals::default();
    for seed in 0..30 {
        let mut random = Rng::with_seed(seed);
        let mut members: Vec<_> = (1..=MEMBERS).map(|id| Member::new(id, seed)).collect();
        let mut network: Vec<Message> = Vec::new();

        for _ in 0..3000 {
            let member = &mut members[random.usize(..MEMBERS as usize)];
            match random.u8(..100) {
                0 => drop(member.node.campaign()),
                1 => member.compact(),
                2..5 => member.node.ping(),
                5 => member.node.report_snapshot(random.u64(1..=MEMBERS), SnapshotStatus::Failure),
                6..14 => drop(member.node.propose(Vec::new(), b"x".to_vec())),
                14..45 => network.extend(member.pass(&mut removals)),
                _ if network.is_empty() => {}
                _ => {
                    let message = network.swap_remove(random.usize(..network.len()));
                    match random.u8(..10) {
                        0 | 1 => continue,
                        2 => network.push(message.clone()),
                        _ => {}
                    }
                    let _ = members[message.to as usize - 1].node.step(message);
                }
            }
        }
    }
    assert!(removals.other_term > 50, "{removals:?}");
}

/// The leaders of successive terms, who may begin an append anywhere in their logs, as Raft allows.
#[derive(Default)]
struct Leaders {
    /// The terms of each leader's entries. The leader of term `n` is at `n - 1`.
    logs: Vec<Vec<u64>>,
    committed: Vec<u64>,
}

impl Leaders {
    /// The new leader has the committed entries, and any more of one earlier leader.
    fn elect(&mut self, random: &mut Rng) {
        let eligible: Vec<_> =
            self.logs.iter().filter(|log| log.starts_with(&self.committed)).collect();
        let mut log = random.choice(eligible).cloned().unwrap_or_default();
        log.truncate(random.usize(self.committed.len()..=log.len()));
        log.extend(vec![self.logs.len() as u64 + 1; random.usize(1..6)]);
        self.logs.push(log);
    }

    /// An append or a snapshot from the newest leader, which may have committed its entries meanwhile.
    fn message(&mut self, random: &mut Rng) -> Message {
        let (term, log) = (self.logs.len() as u64, &self.logs[self.logs.len() - 1]);
        let term_at = |index: u64| index.checked_sub(1).map_or(0, |at| log[at as usize]);
        if random.u8(..12) == 0 {
            self.committed.clone_from(log);
        }
        let (last, commit) = (log.len() as u64, self.committed.len() as u64);

        let mut message = Message { from: 2, to: 1, term, ..Message::default() };
        if commit > 0 && random.bool() {
            message.set_msg_type(MessageType::MsgSnapshot);
            let covered = message.mut_snapshot().mut_metadata();
            covered.index = random.u64(1..=commit);
            covered.term = term_at(covered.index);
            covered.mut_conf_state().voters = (1..=MEMBERS).collect();
            return message;
        }

        message.set_msg_type(MessageType::MsgAppend);
        message.index = random.u64(..last);
        (message.log_term, message.commit) = (term_at(message.index), random.u64(..=commit));
        let entry = |index| convert::entry(index, term_at(index), EntryType::EntryNormal, "");
        message.entries =
            (message.index + 1..=random.u64(message.index + 1..=last)).map(entry).collect();
        message
    }
}

/// One leader replaces an entry and the next brings it back, so the `Ready` begins with what the log holds.
#[test]
fn a_follower_that_hears_several_leaders_between_two_writes_is_never_refused() {
    let mut removals = Removals::default();
    for seed in 0..4000 {
        let mut random = Rng::with_seed(seed);
        let mut follower = Member::new(1, seed);
        let mut leaders = Leaders::default();

        for _ in 0..8 {
            leaders.elect(&mut random);
            for _ in 0..random.u8(1..6) {
                follower.node.step(leaders.message(&mut random)).expect("from a member");
                if random.u8(..6) == 0 {
                    follower.pass(&mut removals);
                }
            }
        }
    }
    assert!(removals.same_entry > 0 && removals.same_mark > 0, "{removals:?}");
}
