//! Checks each message against its sender's disk, as a power cut at that moment would leave it.
//!
//! Opening the log for each message would dominate the run time. So the check tracks the records that the underlying
//! log has synced, and opens the disk only if those records do not justify a message.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use oarlock_host::grouplog::GroupLog;
use oarlock_host::raftnode::Bytes;
use oarlock_host::raftnode::raft::eraftpb::{HardState, Message};
use oarlock_host::raftnode::storage::{LogBatch, LogStore, MemStore, SnapshotMark};
use oarlock_host::raftnode::wal::testing::{SimDisk, Unsynced};
use oarlock_host::raftnode::wal::{Observer, Wal};
use oarlock_host::raftnode::wire::{self, Inbound};
use prost::Message as _;

use crate::holdings::Holdings;
use crate::machine::Lists;
use crate::world::open_log;

/// The kinds of records that remove and change a group's log, in `docs/internals/formats/grouplog.md`.
const REMOVE: u8 = 2;
const BATCH: u8 = 3;

/// The fields of a message (`src/peers/message.rs`) that lead to Raft's messages.
#[derive(prost::Message)]
struct HostMessage {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(uint32, tag = "2")]
    generation: u32,
    #[prost(uint32, tag = "5")]
    payloads: u32,
    #[prost(bytes = "bytes", optional, tag = "6")]
    message: Option<Bytes>,
    #[prost(message, optional, tag = "10")]
    snapshot: Option<Snapshot>,
}

#[derive(prost::Message)]
struct Snapshot {
    #[prost(bytes = "bytes", tag = "2")]
    head: Bytes,
}

/// Whether a log was written since its last sync.
#[derive(Debug, Default)]
pub(crate) struct Dirty(AtomicBool);

impl Observer for Dirty {
    fn append(&self, _: u64, _: Duration) {
        self.0.store(true, Relaxed);
    }

    fn fsync(&self, _: Duration) {
        self.0.store(false, Relaxed);
    }
}

/// A host that runs on its own disk.
pub(crate) struct Sender {
    pub(crate) host: u32,
    pub(crate) disk: SimDisk,
    pub(crate) wal: Wal,
    pub(crate) dirty: Arc<Dirty>,
    pub(crate) lists: Lists,
}

#[derive(Default)]
pub(crate) struct Promises {
    pub(crate) sender: Option<Sender>,
    /// The hard state and last index by group and member, after the records before `next`.
    durable: BTreeMap<(u64, u64), MemStore>,
    pub(crate) holdings: Holdings,
    next: u64,
    pub(crate) checked: u64,
}

impl Promises {
    pub(crate) fn check_bundle(&mut self, mut head: Bytes, mut payloads: &[Bytes]) {
        while self.sender.is_some() && !head.is_empty() {
            let message = HostMessage::decode_length_delimited(&mut head).expect("a message");
            let own = payloads.split_off(..message.payloads as usize).expect("its payloads");
            self.check_message(message, own);
        }
    }

    /// Returns the snapshot's group.
    pub(crate) fn check_snapshot(&mut self, head: Bytes) -> u64 {
        let message = HostMessage::decode(head).expect("a message");
        let group = message.group;
        self.check_message(message, &[]);
        group
    }

    fn check_message(&mut self, message: HostMessage, payloads: &[Bytes]) {
        let Some(sender) = self.sender.take_if(|_| message.group != 0) else { return };
        let member = (message.group, u64::from(message.generation) << 32 | u64::from(sender.host));
        if let Some(head) = message.message {
            if let Inbound::Raft(it) = wire::decode(head, payloads.to_vec()).expect("a message") {
                self.check(&sender, member, &it);
            }
        } else if let Some(Snapshot { head }) = message.snapshot {
            self.check(&sender, member, &wire::decode_snapshot(head).expect("a snapshot's head"));
        }
        self.sender = Some(sender);
    }

    fn check(&mut self, sender: &Sender, key @ (group, member): (u64, u64), message: &Message) {
        self.checked += 1;
        self.follow(sender);
        let observed = &mut *sender.lists.0.lock();
        observed.splits.watch((sender.host, group), message);
        let commit = observed.commits.entry(group).or_default();
        *commit = message.commit.max(*commit);
        let witness = observed.witness(group);
        if witness.has_seen_enough() {
            return;
        }
        witness.message(member, message, self.durable.entry(key).or_default());
        if !witness.take_violations().is_empty() {
            self.load(&open_log(&sender.disk.after(Unsynced::Lost)).expect("the log opens"));
            witness.message(member, message, self.durable.entry(key).or_default());
            if witness.has_seen_enough() {
                witness.violation(format!("host {} has sent that message (H3)", sender.host));
            }
        }
    }

    /// Loads the state of `log`, and treats all of it as durable.
    pub(crate) fn load(&mut self, log: &GroupLog) {
        self.durable.clear();
        self.holdings.load(log);
        self.next = log.wal().last_index() + 1;
        for group in log.groups() {
            let store = log.open_group(group).expect("it is listed");
            let state = store.state().expect("it is open");
            self.set((group, store.member()), Some(state.last_index), Some(state.hard_state));
        }
    }

    /// Brings the holdings up to date with what the host has synced.
    pub(crate) fn catch_up(&mut self) {
        let Some(sender) = self.sender.take() else { return };
        if self.next.max(1) < sender.wal.first_index() {
            self.load(&open_log(&sender.disk.after(Unsynced::Lost)).expect("the log opens"));
        }
        self.follow(&sender);
        self.sender = Some(sender);
    }

    fn follow(&mut self, Sender { wal, dirty, .. }: &Sender) {
        let records = self.next.max(1)..wal.last_index() + 1;
        if !records.is_empty() && !dirty.0.load(Relaxed) {
            // The read fails after a power cut, or if a sweep has freed the records. The check then opens the disk.
            let _ = wal.visit(records, |record| {
                match record.kind {
                    REMOVE => self.read_removal(record.data),
                    BATCH => self.read_batch(record.data),
                    _ => {}
                }
                self.next = record.index + 1;
                ControlFlow::<()>::Continue(())
            });
        }
    }

    fn read_removal(&mut self, mut record: &[u8]) {
        let key = (number(&mut record), number(&mut record));
        self.holdings.give_up(key, u64::MAX, "its removal");
    }

    fn read_batch(&mut self, mut record: &[u8]) {
        let input = &mut record;
        let (key, flags) = ((number(input), number(input)), number(input));
        let (has, mut last) = (|bit: u8| flags >> bit & 1 == 1, None);
        if has(0) {
            let metadata = number(input) as usize;
            *input = &input[metadata..];
        }
        if has(1) {
            last = Some(index_of_mark(input));
            self.holdings.give_up(key, u64::MAX, "a snapshot");
        }
        if has(2) {
            let (first, count, term) = (number(input), number(input), number(input));
            last = Some(first + count - 1);
            self.holdings.append(key, first, count, term);
        }
        let state = has(3).then(|| {
            let (term, vote, _commit) = (number(input), number(input), number(input));
            HardState { term, vote, ..HardState::default() }
        });
        self.set(key, last, state);
        if has(4) {
            index_of_mark(input);
        }
        if has(5) {
            self.holdings.give_up(key, number(input), "a compaction");
        }
    }

    fn set(&mut self, key: (u64, u64), last: Option<u64>, hard_state: Option<HardState>) {
        let install = last.map(|index| SnapshotMark { index, ..SnapshotMark::default() });
        let store = self.durable.entry(key).or_default();
        let appended = store.append(&LogBatch { install, hard_state, ..LogBatch::default() });
        appended.and_then(|()| store.sync()).expect("it is in memory");
    }
}

/// Reads a whole snapshot mark.
fn index_of_mark(input: &mut &[u8]) -> u64 {
    let (index, _term) = (number(input), number(input));
    for _list in 0..4 {
        for _ in 0..number(input) {
            _ = number(input);
        }
    }
    let _auto_leave = number(input);
    index
}

fn number(input: &mut &[u8]) -> u64 {
    prost::encoding::decode_varint(input).expect("a number")
}
