//! Counts how often a start reads each entry, because the log may be long.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use oarlock_ports::poll;
use oarlock_raftnode::bootstrap::{Boot, Recovered, Standalone, boot};
use oarlock_raftnode::core::LogView;
use oarlock_raftnode::membership::{Cluster, ProposalId, UncommittedTail};
use oarlock_raftnode::raft::eraftpb::{Entry, EntryType};
use oarlock_raftnode::storage::{
    LogBatch, LogError, LogReader, LogStore, MemSnapshots, MemStore, convert,
};
use oarlock_raftnode::testing::hard_state;
use oarlock_raftnode::transport::{Identity, MemNetwork};
use oarlock_raftnode::wire::Payload;
use oarlock_raftnode::{Config, NodeBuilder};
use parking_lot::Mutex;

use crate::support::read_through::ReadThrough;

/// The reads of a log: how often each entry was read, and the most bytes in one read.
#[derive(Clone, Default)]
struct Reads {
    times: Arc<Mutex<BTreeMap<u64, u32>>>,
    most: Arc<Mutex<usize>>,
}

impl Reads {
    fn read(
        &self,
        log: &dyn LogReader,
        (low, high, max_bytes): (u64, u64, u64),
    ) -> Result<Vec<Entry>, LogError> {
        let entries = log.entries(low, high, max_bytes)?;
        let mut times = self.times.lock();
        for entry in entries.iter() {
            *times.entry(entry.index).or_default() += 1;
        }
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        let mut most = self.most.lock();
        *most = bytes.max(*most);
        drop(most);
        Ok(entries)
    }

    fn times(&self, index: u64) -> u32 {
        self.times.lock().get(&index).copied().unwrap_or_default()
    }
}

const LAST: u64 = 103;
const LEN: usize = 200_000;

/// One of three founders, with a hundred large entries that are not known to be committed.
fn member() -> (ReadThrough, Reads, MemSnapshots) {
    let (mut store, snapshots) = (MemStore::new(), MemSnapshots::new());
    let founders = [1, 2, 3].map(|n| (format!("m{n}"), [format!("http://127.0.0.1:{n}")]));
    let cluster = Cluster::from_initial("token", &founders).expect("distinct names and URLs");
    let id = cluster.members().next().expect("three").id;
    boot(&mut store, &snapshots, &Boot::New { id, cluster }).expect("empty");
    let entries: Vec<_> = (4..=LAST)
        .map(|index| {
            let id = ProposalId { origin: 9, incarnation: 1, sequence: index };
            let payload = Payload::Application { id, data: vec![b'x'; LEN].into() };
            convert::entry(index, 2, EntryType::EntryNormal, payload.encode())
        })
        .collect();
    let hard_state = Some(hard_state(2, 0, 3));
    let batch = LogBatch { entries: &entries, hard_state, ..LogBatch::default() };
    store.append(&batch).expect("it fits");
    store.sync().expect("no fault");
    let reads = Reads::default();
    let counted = reads.clone();
    let log = ReadThrough::new(store, move |log, range| counted.read(log, range));
    (log, reads, snapshots)
}

/// The boot's checks read every entry, and collect the conf changes and levels in the same pass.
#[test]
fn a_start_reads_what_is_not_committed_once() {
    let (mut log, reads, snapshots) = member();
    let recovered = boot(&mut log, &snapshots, &Boot::Restart).expect("it boots");
    let transport =
        MemNetwork::new(1).endpoint(Identity::new(recovered.id, recovered.cluster.id()));
    let transport = Arc::new(transport);
    let builder = NodeBuilder::new(
        Config::new().founding_delay(Duration::ZERO),
        recovered,
        Box::new(log),
        Arc::new(snapshots),
    );

    let (node, queue) = builder
        .start_handoff::<(), _>(0, |handler| {
            transport.start(handler);
            Ok(transport)
        })
        .expect("it starts");
    node.campaign(); // raft-rs first counts the committed conf changes
    assert_eq!(node.status().commit, 3, "it cannot win");

    // Another thread reads the committed entries.
    let second_read = poll(Duration::from_secs(20), || (reads.times(3) >= 2).then_some(()));
    assert!(second_read.is_some(), "what is committed was not read for the apply loop");

    for index in 1..=LAST {
        let applied = u32::from(index <= 3);
        assert_eq!(reads.times(index), 1 + applied, "entry {index}");
    }
    let most = *reads.most.lock();
    assert!(most < (4 << 20) + 2 * LEN, "{most} bytes at once");
    drop(queue);
    node.shutdown();
}

/// The indexes of the conf changes that the boot has noted. Only a core asks for them, so they are taken from `Debug`.
fn changes(recovered: &Recovered, log: &ReadThrough) -> Vec<u64> {
    recovered.view(log.reader(), LogView::DEFAULT_BUDGET).expect("checked"); // it reads what the boot has not searched
    let text = format!("{recovered:?}");
    let (_, rest) = text.split_once("ConfChangeIndex { indexes: ").expect("a field");
    serde_json::from_str(rest.split_inclusive(']').next().expect("a list")).expect("numbers")
}

/// A rescue appends conf changes, and may discard others. It needs no second pass either.
#[test]
fn a_rescue_reads_every_entry_once_and_knows_what_it_appended() {
    for tail in [UncommittedTail::Keep, UncommittedTail::Discard] {
        let (mut log, reads, snapshots) = member();
        let rescue = Standalone::new(tail);
        let recovered =
            boot(&mut log, &snapshots, &Boot::Standalone(rescue)).expect("it can be rescued");
        let kept = if tail == UncommittedTail::Keep { LAST } else { 3 };
        let expected = [1, 2, 3, kept + 1, kept + 2]; // the founders, and the removal of two of them
        assert_eq!(changes(&recovered, &log), expected, "{tail:?}");
        for index in 1..=LAST {
            assert_eq!(reads.times(index), 1, "{tail:?}: entry {index}");
        }
        let again = boot(&mut log, &snapshots, &Boot::Restart).expect("it boots");
        assert_eq!(changes(&again, &log), expected, "{tail:?}: as if read anew");
    }
}
