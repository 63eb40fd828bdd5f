//! Lost logs, imports and snapshots on disk, with openraft 0.10 and a state machine in memory.

use std::assert_matches;
use std::io::Read;
use std::sync::Arc;

use oarlock_openraft::Error;
use oarlock_openraft::v0_10::{DiskSnapshots, LogStore};
use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::{Vfs, snapshot};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, Vote};

use crate::words::{Types, Words};
use crate::{DIR, TestResult, in_json, options, simulated};

pub(crate) type Store = LogStore<Types>;

pub(crate) const SNAPSHOTS: &str = "/data/snap";

pub(crate) fn id(index: u64) -> LogIdOf<Types> {
    openraft::testing::log_id::<Types>(1, 2, index)
}

pub(crate) async fn install(
    machine: &mut impl RaftStateMachine<Types, SnapshotData = Vec<u8>>,
    last: LogIdOf<Types>,
) -> TestResult {
    let meta = SnapshotMetaOf::<Types> { last_log_id: Some(last), ..Default::default() };
    Ok(machine.install_snapshot(&meta, br#"["oar"]"#.into()).await?)
}

pub(crate) async fn machine_at(last: LogIdOf<Types>) -> TestResult<Words> {
    let mut machine = Words::default();
    install(&mut machine, last).await?;
    Ok(machine)
}

async fn create_in_json(disk: &SimDisk, dir: &str) -> Result<Store, Error> {
    Ok(Store::create(&in_json(disk), dir, Words::default()).await?.0)
}

/// A JSON log of the entries 0 to 7, each with `len` bytes, committed up to 5.
pub(crate) async fn source(len: usize, purged: Option<u64>) -> TestResult<Store> {
    let mut log = create_in_json(&SimDisk::new(), DIR).await?;
    let entry = |index| EntryOf::<Types> {
        log_id: id(index),
        payload: EntryPayload::Normal("x".repeat(len)),
    };
    log.blocking_append(Vec::from_iter((0..8).map(entry))).await?;
    log.save_vote(&Vote::new(3, 2)).await?;
    log.save_committed(Some(id(5))).await?;
    if let Some(index) = purged {
        log.purge(id(index)).await?;
    }
    Ok(log)
}

async fn content(log: &mut Store) -> TestResult<impl PartialEq + use<>> {
    let (vote, committed) = (log.read_vote().await?, log.read_committed().await?);
    Ok((vote, committed, log.get_log_state().await?, log.try_get_log_entries(..).await?))
}

#[tokio::test]
async fn a_lost_log_of_openraft_is_refused_and_nothing_is_created() -> TestResult {
    let (disk, has_run) = (SimDisk::new(), machine_at(id(3)).await?);
    let options = simulated(&disk);
    let empty = DiskSnapshots::open(&options, SNAPSHOTS, Words::default()).await?;
    assert!(
        matches!(Store::open_existing(&options, DIR, empty).await, Err(Error::LogMissing { .. })),
        "R6"
    );
    assert_matches!(
        Store::create(&options, DIR, has_run.clone()).await.err(),
        Some(Error::LogMissing { .. })
    );
    assert!(disk.list("/data".as_ref()).is_err(), "R6");

    Store::create(&options, DIR, Words::default()).await?;
    assert_matches!(
        Store::open_existing(&options, DIR, has_run).await.err(),
        Some(Error::LogMissing { .. })
    );
    Store::create(&options, DIR, Words::default()).await?.0.purge(id(3)).await?;
    assert_matches!(
        Store::create(&options, DIR, Words::default()).await.err(),
        Some(Error::LogExists { .. })
    );
    assert_matches!(
        Store::open_existing(&options, DIR, Words::default()).await.err(),
        Some(Error::Compacted { first: 4 })
    );
    Ok(())
}

#[tokio::test]
async fn an_interrupted_import_of_openraft_never_opens_and_can_be_repeated() -> TestResult {
    for purged in [None, Some(1)] {
        let (mut old, mut machine) = (source(4000, purged).await?, machine_at(id(3)).await?);
        let (expected, disk, mut unfinished) = (content(&mut old).await?, SimDisk::new(), 0);
        disk.record();
        Store::import(&simulated(&disk), DIR, &mut old, &mut machine).await?;

        for (seed, point) in (0..).zip(disk.crash_points()) {
            let disk = point.disk.after(Unsynced::Random(seed));
            let new = simulated(&disk);
            let is_whole = match Store::open_existing(&new, DIR, machine.clone()).await {
                Err(Error::ImportUnfinished { .. }) => {
                    assert!(create_in_json(&disk, DIR).await.is_err(), "R7");
                    assert!(Store::create(&new, DIR, Words::default()).await.is_err(), "R7");
                    unfinished += 1;
                    false
                }
                Err(Error::LogMissing { .. }) => {
                    create_in_json(&disk, DIR).await?; // creates an empty log by mistake
                    false
                }
                opened => opened.map(|_| true)?,
            };

            match Store::import(&new, DIR, &mut old, &mut machine).await {
                Err(Error::LogExists { .. }) if is_whole => {}
                again => assert!(again.is_ok() && !is_whole, "R7: point {seed}: {again:?}"),
            }

            let new = simulated(&disk.after(Unsynced::Lost));
            let (mut log, _) = Store::open_existing(&new, DIR, machine.clone()).await?;
            assert!(content(&mut log).await? == expected, "R7: point {seed}");
        }

        assert!(unfinished > 3, "R7");
    }
    Ok(())
}

#[tokio::test]
async fn a_source_that_does_not_fit_the_state_machine_is_refused() -> TestResult {
    for purged in [3, 7] {
        let mut old = source(1, Some(purged)).await?;
        for (term, index) in [(1, 2), (1, 3), (1, 6), (1, 7), (1, 8), (2, 7)] {
            let mut machine =
                machine_at(openraft::testing::log_id::<Types>(term, 2, index)).await?;
            let disk = SimDisk::new();
            let imported = Store::import(&simulated(&disk), DIR, &mut old, &mut machine).await;
            assert_eq!(imported.is_ok(), disk.list(DIR.as_ref()).is_ok());

            if index < purged {
                assert_matches!(imported, Err(Error::Compacted { .. }));
            } else if index > 7 || term > 1 {
                assert!(matches!(imported, Err(Error::SourceBehind { .. })), "R7");
            } else {
                let (mut log, _) = Store::open_existing(&simulated(&disk), DIR, machine).await?;
                assert!(content(&mut log).await? == content(&mut old).await?);
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_log_with_only_a_vote_refuses_the_wrong_encoding() -> TestResult {
    let (disk, vote) = (SimDisk::new(), Vote::new(1, 1));
    create_in_json(&disk, "/json").await?.save_vote(&vote).await?;
    Store::create(&simulated(&disk), DIR, Words::default()).await?.0.save_vote(&vote).await?;
    let as_binary = Store::open_existing(&simulated(&disk), "/json", Words::default()).await;
    assert_matches!(as_binary.err(), Some(Error::WrongEncoding { stored, .. }) if stored == "JSON");
    let as_json = Store::open_existing(&in_json(&disk), DIR, Words::default()).await;
    assert_matches!(as_json.err(), Some(Error::WrongEncoding { stored, .. }) if stored == "MessagePack");
    let (mut log, _) = Store::open_existing(&in_json(&disk), "/json", Words::default()).await?;
    assert_eq!(log.read_vote().await?, Some(vote));
    Ok(())
}

#[tokio::test]
async fn the_newest_snapshot_survives_a_power_cut_and_a_late_build() -> TestResult {
    let disk = SimDisk::new();
    let restored = async || {
        let options = simulated(&disk.after(Unsynced::Lost));
        let mut machine = DiskSnapshots::open(&options, SNAPSHOTS, Words::default()).await?;
        TestResult::Ok(machine.applied_state().await?.0)
    };
    let mut machine =
        DiskSnapshots::open(&simulated(&disk), SNAPSHOTS, machine_at(id(3)).await?).await?;
    let mut builder = machine.get_snapshot_builder().await;
    builder.build_snapshot().await?;
    assert_eq!(restored().await?, Some(id(3)), "R9");

    install(&mut machine, id(9)).await?;
    builder.build_snapshot().await?;
    let later = SnapshotMetaOf::<Types> { last_log_id: Some(id(12)), ..Default::default() };
    assert!(machine.install_snapshot(&later, b"no words".into()).await.is_err());
    assert_eq!(restored().await?, Some(id(9)), "R9");
    let current = machine.get_current_snapshot().await?.ok_or("no snapshot")?;
    assert_eq!(
        (current.meta.last_log_id, &current.snapshot[..]),
        (Some(id(9)), &br#"["oar"]"#[..])
    );
    assert_eq!(disk.list(SNAPSHOTS.as_ref())?.len(), 3, "two locks and one snapshot");
    Ok(())
}

/// The file has the log's metadata, its mark, an entry, and the content of a snapshot. `OARLOCK_BLESS=1` writes it.
#[tokio::test]
async fn format_version_2_is_written_and_read() -> TestResult {
    const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/v2.txt");
    let (disk, mut old) = (SimDisk::new(), source(3, Some(4)).await?);
    let new = simulated(&disk);
    let mut machine = DiskSnapshots::open(&new, SNAPSHOTS, Words::default()).await?;
    install(&mut machine, id(4)).await?;
    Store::import(&new, DIR, &mut old, &mut machine).await?;

    let (log, mut file) = (options(&disk).open_read_only(DIR)?, Vec::new());
    let files = snapshot::Options::new().vfs(Arc::new(disk.clone())).open(SNAPSHOTS)?;
    files.open_file(5, 0)?.read_to_end(&mut file)?;
    let parts =
        [log.metadata(), log.snapshot().ok_or("no mark")?.conf, log.entry(8)?.data, file.into()];
    let text = parts.map(|part| format!("{part:x}\n")).concat();
    if std::env::var_os("OARLOCK_BLESS").is_some() {
        std::fs::write(GOLDEN, &text)?;
    }
    assert_eq!(
        text,
        std::fs::read_to_string(GOLDEN)?,
        "the bytes of format version 2 have changed"
    );

    let machine = DiskSnapshots::open(&new, SNAPSHOTS, Words::default()).await?;
    let (mut log, _) = Store::open_existing(&new, DIR, machine).await?;
    assert!(content(&mut log).await? == content(&mut old).await?);
    Ok(())
}

#[tokio::test]
async fn an_empty_source_of_openraft_is_refused() -> TestResult {
    let mut old = create_in_json(&SimDisk::new(), DIR).await?;
    let new = simulated(&SimDisk::new());
    let refusal = Store::import(&new, DIR, &mut old, &mut Words::default()).await.expect_err("R7");
    assert!(refusal.to_string().contains("call create"), "{refusal}");
    Store::create(&new, DIR, Words::default()).await?;
    old.save_vote(&Vote::new(1, 2)).await?;
    Ok(Store::import(&new, DIR, &mut old, &mut Words::default()).await?)
}

#[tokio::test]
async fn a_vote_that_is_older_than_the_applied_entry_is_refused() -> TestResult {
    let (new, mut old) = (simulated(&SimDisk::new()), source(1, None).await?);
    Store::import(&new, DIR, &mut old, &mut Words::default()).await?;
    for term in [4, 3] {
        let machine = machine_at(openraft::testing::log_id::<Types>(term, 2, 20)).await?;
        assert_eq!(Store::open_existing(&new, DIR, machine).await.is_ok(), term == 3, "R6");
    }
    old.save_vote(&Vote::new(0, 2)).await?;
    let refused = Store::import(&new, "/other", &mut old, &mut machine_at(id(3)).await?).await;
    assert!(matches!(refused, Err(Error::Source(_))), "R7");
    Ok(())
}
