//! A script with every kind of write, compared with a model after each reopening and each possible power cut.

use std::ops::Range;

use oarlock_wal::testing::{SimDisk, Unsynced};
use openraft_0_9::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft_0_9::{Entry, LogId, LogIdOptionExt, RaftLogReader, Vote};

use super::{LEADER, LogStore, TestResult, Types, entries, log_id, open};

#[derive(Debug)]
enum Step {
    Vote { term: u64 },
    Append { term: u64, indexes: Range<u64> },
    Commit { term: u64, index: u64 },
    Truncate { term: u64, index: u64 },
    Purge { term: u64, index: u64 },
}

const SCRIPT: &[Step] = &[
    Step::Append { term: 0, indexes: 0..1 },
    Step::Truncate { term: 0, index: 0 }, // the whole log
    Step::Append { term: 0, indexes: 0..1 },
    Step::Vote { term: 1 },
    Step::Append { term: 1, indexes: 1..40 }, // more than a segment holds
    Step::Commit { term: 1, index: 9 },
    Step::Purge { term: 0, index: 0 },
    Step::Vote { term: 2 },
    Step::Truncate { term: 1, index: 12 }, // across segments
    Step::Truncate { term: 1, index: 10 },
    Step::Purge { term: 1, index: 9 }, // leaves no entry
    Step::Append { term: 2, indexes: 10..30 },
    Step::Commit { term: 2, index: 25 },
    Step::Purge { term: 2, index: 24 },
    Step::Truncate { term: 2, index: 28 },
    Step::Purge { term: 3, index: 28 }, // just behind the end
    Step::Append { term: 3, indexes: 29..31 },
    Step::Purge { term: 4, index: 100 }, // beyond the end, as after a leader's snapshot
    Step::Append { term: 4, indexes: 101..103 },
];
const TERM_AFTER_SCRIPT: u64 = 5;

/// Everything that openraft can read from a log.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    purged: Option<LogId<u64>>,
    entries: Vec<Entry<Types>>,
}

impl Model {
    async fn read(log: &mut LogStore<Types>) -> TestResult<Self> {
        let state = log.get_log_state().await?;
        let found = Self {
            vote: log.read_vote().await?,
            committed: log.read_committed().await?,
            purged: state.last_purged_log_id,
            entries: log.try_get_log_entries(..).await?,
        };
        assert_eq!(state.last_log_id, found.last());
        Ok(found)
    }

    fn last(&self) -> Option<LogId<u64>> {
        self.entries.last().map(|entry| entry.log_id).or(self.purged)
    }
}

/// Runs a step, and adds the states that the log passes through to `history`.
async fn run(step: &Step, log: &mut LogStore<Types>, history: &mut Vec<Model>) -> TestResult {
    let mut model = history.last().cloned().unwrap_or_default();

    match *step {
        Step::Vote { term } => {
            let vote = Vote::new_committed(term, LEADER);
            log.save_vote(&vote).await?;
            model.vote = Some(vote);
        }
        Step::Append { term, ref indexes } => {
            let entries = entries(term, indexes.clone());
            log.blocking_append(entries.clone()).await?;
            for entry in entries {
                history.push(model.clone());
                model.entries.push(entry);
            }
        }
        Step::Commit { term, index } => {
            model.committed = Some(log_id(term, index));
            log.save_committed(model.committed).await?;
        }
        Step::Truncate { term, index } => {
            log.truncate(log_id(term, index)).await?;
            model.entries.retain(|entry| entry.log_id.index < index);
        }
        Step::Purge { term, index } => {
            log.purge(log_id(term, index)).await?;
            model.purged = Some(log_id(term, index));
            model.entries.retain(|entry| entry.log_id.index > index);
        }
    }

    history.push(model);
    Ok(())
}

#[tokio::test]
async fn a_reopened_log_holds_what_it_held() -> TestResult {
    let disk = SimDisk::new();
    let mut log = open(&disk).await?;
    let mut history = Vec::new();
    for step in SCRIPT {
        run(step, &mut log, &mut history).await?;
        assert!(history.last() == Some(&Model::read(&mut log).await?), "after {step:?}");
        log.close().await?;
        log = open(&disk).await?;
        assert!(history.last() == Some(&Model::read(&mut log).await?), "reopened after {step:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_power_cut_anywhere_keeps_every_acknowledged_write() -> TestResult {
    let disk = SimDisk::new();
    disk.record();
    let mut log = open(&disk).await?;
    let mut history = vec![Model::default()];
    for step in SCRIPT {
        run(step, &mut log, &mut history).await?;
        disk.note((history.len() - 1).to_string()); // the number of the acknowledged state
    }
    assert!(log.stats().released > 0, "purging frees segments");
    log.close().await?;

    for point in disk.crash_points() {
        let acknowledged: usize = point.notes.last().map_or(Ok(0), |note| note.parse())?;
        for outcome in [Unsynced::Lost, Unsynced::Kept, Unsynced::Random(point.changes as u64)] {
            let context = format!("change {}, {outcome:?}", point.changes);
            let mut log = open(&point.disk.after(outcome)).await.expect(&context);
            let found = Model::read(&mut log).await.expect(&context);
            assert!(history[acknowledged..].contains(&found), "{context}: a write is lost");
            let next = found.last().next_index();
            log.blocking_append(entries(TERM_AFTER_SCRIPT, next..next + 1)).await.expect(&context);
        }
    }
    Ok(())
}
