//! The repair of the log keeps what follows the purged entries, and loses no vote silently (W14).

use oarlock_wal::SnapshotMark;
use oarlock_wal::repair::{ApplyOptions, Severity};
use oarlock_wal::testing::SimDisk;
use openraft_0_9::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft_0_9::{RaftLogReader, Vote};

use super::{DIR, LEADER, TestResult, entries, log_id, open, options};

const PURGED: u64 = 5;
const END: u64 = 12;
const TERM: u64 = 777;

/// A closed log whose last record with `text` is damaged, from `reach` bytes before that text on.
async fn damaged(text: &str, reach: usize) -> TestResult<SimDisk> {
    let disk = SimDisk::new();
    let mut log = open(&disk).await?;
    log.save_vote(&Vote::new(1, LEADER)).await?;
    for first in (0..END).step_by(4) {
        log.blocking_append(entries(1, first..first + 4)).await?;
        log.save_committed(Some(log_id(1, first + 3))).await?;
    }
    log.save_vote(&Vote::new(TERM, LEADER)).await?;
    log.purge(log_id(1, PURGED)).await?;
    drop(log);
    disk.tamper(format!("{DIR}/00000001.wal"), |bytes| {
        let at = bytes.windows(text.len()).rposition(|it| it == text.as_bytes()).expect(text);
        bytes[at - reach..=at].fill(0);
    });
    Ok(disk)
}

#[tokio::test]
async fn damage_among_purged_entries_is_repaired_without_loss() -> TestResult {
    for (index, reach) in (0..=PURGED).flat_map(|index| [(index, 0), (index, 300)]) {
        let disk = damaged(&format!(r#""key":"{index}""#), reach).await?;
        // The command `wal repair` does not know where the snapshots are, and so gives none.
        options(&disk).plan_repair_with(DIR, &[])?.apply(&ApplyOptions::new())?;
        let mut log = open(&disk).await?;
        assert_eq!(log.try_get_log_entries(..).await?, entries(1, PURGED + 1..END), "W14");
        assert_eq!(log.get_log_state().await?.last_purged_log_id, Some(log_id(1, PURGED)));
        assert_eq!(log.read_vote().await?, Some(Vote::new(TERM, LEADER)));
        assert_eq!(log.read_committed().await?, Some(log_id(1, END - 1)));
    }
    Ok(())
}

#[tokio::test]
async fn a_repair_that_takes_the_vote_back_says_so() -> TestResult {
    for (text, end) in [(r#""term":777"#, END), (r#""key":"9""#, 9)] {
        let disk = damaged(text, 0).await?;
        let plan = options(&disk).plan_repair(DIR)?;
        assert!(plan.severity() > Severity::Nothing, "W14: {plan}");
        assert!(plan.to_string().contains("the vote of openraft"), "W14: {plan}");
        plan.apply(&ApplyOptions::new().accept_loss(true))?;
        let mut log = open(&disk).await?;
        assert_eq!(log.try_get_log_entries(..).await?, entries(1, PURGED + 1..end));
        assert!(log.read_committed().await? < Some(log_id(1, end)));
    }
    Ok(())
}

#[tokio::test]
async fn a_repair_can_begin_at_a_snapshot_that_is_not_purged_yet() -> TestResult {
    let disk = damaged(r#""key":"7""#, 0).await?;
    let snapshot = log_id(1, 8);
    let mark = SnapshotMark::new(snapshot.index + 1, 1, serde_json::to_vec(&snapshot)?);
    options(&disk).plan_repair_with(DIR, &[mark])?.apply(&ApplyOptions::new().accept_loss(true))?;
    let mut log = open(&disk).await?;
    assert_eq!(log.get_log_state().await?.last_purged_log_id, Some(snapshot));
    assert_eq!(log.try_get_log_entries(..).await?, entries(1, 9..END));
    assert_eq!(log.read_vote().await?, Some(Vote::new(TERM, LEADER)));
    Ok(())
}

#[tokio::test]
async fn a_mark_without_the_log_id_is_ignored() -> TestResult {
    let disk = damaged(r#""key":"7""#, 0).await?;
    let (unchecked, id) = (options(&disk).plan_repair(DIR)?, serde_json::to_vec(&log_id(1, 8))?);
    for (index, term, conf) in
        [(9, 1, Vec::new()), (9, 1, "conf".into()), (8, 1, id.clone()), (9, 2, id)]
    {
        let plan = options(&disk).plan_repair_with(DIR, &[SnapshotMark::new(index, term, conf)])?;
        assert_eq!(plan.remedy, unchecked.remedy, "W14");
    }
    Ok(())
}
