//! A durable log for a raft-rs loop that you already have: a plain `RawNode` over `WalStore` and `LogView`.
//!
//! `WalStore` writes the log, and `LogView` is the `Storage` through which raft-rs reads it. The group has one member,
//! so there are no messages to send. The example takes no snapshots; `LogBatch::compact`, `LogView::compact_to` and
//! `LogStore::release` are the calls to add.
//!
//! ```sh
//! cargo run -p oarlock-raftnode --example own_raw_node
//! ```
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::error::Error;
use std::path::Path;

use oarlock_raftnode::raft::eraftpb::{ConfState, HardState};
use oarlock_raftnode::raft::{Config, RawNode};
use oarlock_raftnode::{LogBatch, LogStore, LogView, SnapshotMark, WalOptions, WalStore, slog};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const ID: u64 = 1;

struct Member {
    raw: RawNode<LogView>,
    log: WalStore,
    /// The state machine: a list of lines.
    lines: Vec<String>,
}

impl Member {
    fn open(dir: &Path) -> Result<Self> {
        let mut log = WalOptions::new(dir).open_or_create()?;
        if log.state()?.snapshot.is_none() {
            // A new log begins with an empty snapshot, which names the first voters.
            let voters = ConfState::from((vec![ID], vec![]));
            log.append(&LogBatch {
                install: Some(SnapshotMark::new(1, 1, voters)),
                hard_state: Some(HardState { term: 1, commit: 1, ..HardState::default() }),
                ..LogBatch::default()
            })?;
            log.sync()?;
        }
        let state = log.state()?;
        let view =
            LogView::new(log.reader(), state.snapshot, state.hard_state, LogView::DEFAULT_BUDGET)?;
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        Ok(Self { raw: RawNode::new(&Config::new(ID), view, &logger)?, log, lines: Vec::new() })
    }

    /// The ready loop. After an error the member must stop.
    fn drive(&mut self) -> Result<()> {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            // With peers: send `ready.take_messages()` now, and restore `ready.snapshot()` if there is one.
            let (entries, hard_state) = (ready.take_entries(), ready.hs().cloned());
            let batch = LogBatch { hard_state: hard_state.clone(), ..LogBatch::of(&entries) };
            if !batch.is_empty() {
                self.log.append(&batch)?;
            }
            if ready.must_sync() {
                self.log.sync()?;
            }
            let view = self.raw.mut_store();
            view.append(&entries)?;
            if let Some(last) = entries.last() {
                view.persisted(last.index, last.term);
            }
            if let Some(hard_state) = hard_state {
                view.set_hard_state(hard_state);
            }
            // With peers: send `ready.take_persisted_messages()` now.
            let mut committed = ready.take_committed_entries();
            committed.extend(self.raw.advance_append(ready).take_committed_entries());
            for entry in committed.iter().filter(|entry| !entry.data.is_empty()) {
                self.lines.push(String::from_utf8(entry.data.to_vec())?);
            }
            self.raw.advance_apply();
        }
        Ok(())
    }
}

pub(crate) fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut expected = Vec::new();
    for line in ["one", "two", "three"] {
        let mut member = Member::open(dir.path())?;
        member.raw.campaign()?;
        member.raw.propose(Vec::new(), line.into())?;
        member.drive()?;
        expected.push(line);
        assert_eq!(member.lines, expected, "the earlier lines are replayed from the log");
        println!("after start {}, the lines are {:?}", expected.len(), member.lines);
    }
    Ok(())
}
