//! A durable log for a raft-rs loop that you already have: a plain `RawNode` over `WalStore` and `LogView`.
//!
//! `WalStore` writes the log, and `LogView` is the `Storage` through which raft-rs reads it. The group has one member,
//! and comments mark what a group of several adds.
//!
//! The example takes no snapshots. Once a snapshot of yours is durable, append and sync its mark as
//! `LogBatch::compact`. Then offer it to the followers with `LogView::set_snapshot`, and free the entries with
//! `LogView::compact_to` and `LogStore::release`.
//!
//! The log differs from raft-rs's `MemStorage` in three ways:
//!
//! - It refuses an entry that has a `context`, so put the ids of your requests into the data.
//! - It refuses a batch above `LogStore::max_batch`, so limit `Config::max_uncommitted_size` or split the entries.
//! - To read entries yourself, call `LogView::read`. `Storage::entries` without a size limit is reserved for raft-rs.
//!
//! ```sh
//! cargo run -p oarlock-raftnode --example own_raw_node
//! ```
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::error::Error;
use std::path::Path;

use oarlock_raftnode::raft::eraftpb::{ConfState, EntryType, HardState};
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
            // A new log begins with an empty snapshot, which names the first voters. With peers: all of them write the
            // same list. A member that is added later skips this, and gets a snapshot from the leader.
            let voters = ConfState::from((vec![ID], vec![]));
            log.append(&LogBatch {
                install: Some(SnapshotMark::new(1, 1, voters)),
                hard_state: Some(HardState { term: 1, commit: 1, ..HardState::default() }),
                ..LogBatch::default()
            })?;
            log.sync()?;
        }
        let mut state = log.state()?;
        // The state machine starts from the snapshot. The stored commit index may be older than that.
        let applied = state.snapshot.as_ref().map_or(0, |mark| mark.index);
        state.hard_state.commit = state.hard_state.commit.max(applied);
        let view =
            LogView::new(log.reader(), state.snapshot, state.hard_state, LogView::DEFAULT_BUDGET)?;
        let config = Config { applied, ..Config::new(ID) };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        Ok(Self { raw: RawNode::new(&config, view, &logger)?, log, lines: Vec::new() })
    }

    /// The ready loop. After an error the member must stop.
    fn drive(&mut self) -> Result<()> {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            // With peers: send `ready.take_messages()` now. If `ready.snapshot()` is not empty, store it durably and
            // restore it. Then pass its mark to the log as `LogBatch::install`, and to `LogView::install`.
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
            let mut light = self.raw.advance_append(ready);
            // With peers: send `light.take_messages()` now.
            committed.extend(light.take_committed_entries());
            for entry in committed {
                if entry.get_entry_type() != EntryType::EntryNormal {
                    return Err("a membership change needs `RawNode::apply_conf_change`".into());
                } else if !entry.data.is_empty() {
                    self.lines.push(String::from_utf8(entry.data.to_vec())?);
                }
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
