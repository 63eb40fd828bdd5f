//! Which log a directory of snapshots belongs to, and what becomes of a damaged file.

use std::assert_matches;
use std::io;
use std::path::Path;

use oarlock_openraft::v0_10::DiskSnapshots;
use oarlock_openraft::{Encoding, Error, Json, MessagePack, Options};
use oarlock_wal::repair::ApplyOptions;
use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::{SnapshotMark, Vfs};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::{Membership, RaftLogReader, Vote};

use crate::moving::{SNAPSHOTS, Store, id, install, machine_at, source};
use crate::words::{Snapshot, Types, Words};
use crate::{TestResult, options, simulated};

const OWNER: &str = "/data/snap/.owner";
/// The snapshot of the entries up to 3.
const FILE: &str = "/data/snap/0000000000000004-0000000000000000.snap";

type Member = (Store, DiskSnapshots<Words>);

/// A new log in `/a` gets another id than one in `/b`.
fn options_of(disk: &SimDisk, log: &str) -> Options {
    simulated(disk).log(options(disk).log_id(log.as_bytes()[1].into()))
}

async fn wrap(disk: &SimDisk, snapshots: &str) -> Result<DiskSnapshots<Words>, Error> {
    DiskSnapshots::open(&simulated(disk), snapshots, Words::default()).await
}

async fn create(disk: &SimDisk, log: &str, snapshots: &str) -> Result<Member, Error> {
    Store::create(&options_of(disk, log), log, wrap(disk, snapshots).await?).await
}

async fn restart(disk: &SimDisk, log: &str, snapshots: &str) -> Result<Member, Error> {
    Store::open_existing(&simulated(disk), log, wrap(disk, snapshots).await?).await
}

/// The log `/a`, which is purged up to its snapshot at entry 3, and `/b`, with one at entry 9 in `/other`.
async fn two_groups() -> TestResult<SimDisk> {
    let disk = SimDisk::new();
    for (log, snapshots, last) in [("/a", SNAPSHOTS, 3), ("/b", "/other", 9)] {
        let (mut log, mut machine) = create(&disk, log, snapshots).await?;
        log.save_vote(&Vote::new(1, 2)).await?;
        install(&mut machine, id(last)).await?;
        log.purge(id(last)).await?;
    }
    Ok(disk)
}

fn copy(disk: &SimDisk, from: &str, to: &str) -> TestResult {
    disk.create_dir_all(to.as_ref())?;
    for name in disk.list(from.as_ref())? {
        let bytes = disk.contents(Path::new(from).join(&name)).ok_or("no file")?;
        disk.create_new(&Path::new(to).join(name))?.write_all_at(&bytes, 0)?;
    }
    Ok(())
}

fn is_owned_by<T>(result: Result<T, Error>, log: &str) -> bool {
    matches!(result, Err(Error::SnapshotsOfOtherLog { owner, .. }) if owner == log)
}

#[tokio::test]
async fn the_snapshots_of_another_log_are_refused() -> TestResult {
    let disk = two_groups().await?.after(Unsynced::Lost);
    assert_eq!(disk.contents(OWNER), Some(include_bytes!("../golden/owner-v1.txt").into()));
    assert!(is_owned_by(restart(&disk, "/a", "/other").await, "/b"), "R10");
    assert!(is_owned_by(restart(&disk, "/b", SNAPSHOTS).await, "/a"), "R10");
    let (mut old, mut machine) = (source(1, None).await?, wrap(&disk, SNAPSHOTS).await?);
    let imported = Store::import(&options_of(&disk, "/i"), "/i", &mut old, &mut machine).await;
    assert!(is_owned_by(imported, "/a"), "R10");
    restart(&disk, "/a", SNAPSHOTS).await?;

    // A refused start claims nothing, and a first one does so before any snapshot.
    assert_matches!(restart(&disk, "/a", "/new").await.err(), Some(Error::Compacted { .. }));
    create(&disk, "/c", "/new").await?;
    assert!(is_owned_by(create(&disk, "/d", "/new").await, "/c"), "R10");
    create(&disk, "/d", "/its-own").await?;
    Ok(())
}

#[tokio::test]
async fn a_deleted_directory_comes_back_with_its_owner_and_its_lock() -> TestResult {
    let top = tempfile::tempdir()?;
    let [log, other_log, snapshots] =
        ["data/log", "other", "data/snap"].map(|it| top.path().join(it));
    let options = Options::new();
    let wrap = || DiskSnapshots::open(&options, &snapshots, Words::default());
    let (store, mut machine) = Store::create(&options, &log, wrap().await?).await?;
    install(&mut machine, id(3)).await?;
    let owner = std::fs::read(snapshots.join(".owner"))?;

    std::fs::remove_dir_all(&snapshots)?;
    install(&mut machine, id(4)).await?;
    assert_eq!(std::fs::read(snapshots.join(".owner")).ok(), Some(owner), "W22");
    assert!(install(&mut wrap().await?, id(5)).await.is_err(), "R10: it is locked");
    assert!(Store::create(&options, &other_log, wrap().await?).await.is_err(), "R10");

    std::fs::rename(top.path().join("data"), top.path().join("moved"))?;
    assert!(install(&mut machine, id(6)).await.is_err() && !snapshots.exists(), "W22");
    drop(store);
    Ok(())
}

#[tokio::test]
async fn a_copy_of_the_log_gets_the_snapshots_only_when_the_log_is_closed() -> TestResult {
    let disk = two_groups().await?;
    copy(&disk, "/a", "/copy")?;
    copy(&disk, SNAPSHOTS, "/copied-snapshots")?;
    let (log, mut machine) = restart(&disk, "/a", SNAPSHOTS).await?;
    restart(&disk, "/copy", "/copied-snapshots").await?;
    assert!(matches!(restart(&disk, "/copy", SNAPSHOTS).await, Err(Error::Snapshot { .. })), "R10");
    assert!(install(&mut wrap(&disk, SNAPSHOTS).await?, id(5)).await.is_err(), "R10");
    log.clone().close().await?;
    assert!(install(&mut machine, id(5)).await.is_err(), "R10");
    let _running = Store::open_existing(&simulated(&disk), "/copy", machine).await?;
    drop(log);
    assert!(restart(&disk, "/a", SNAPSHOTS).await.is_err(), "R10");
    Ok(())
}

#[tokio::test]
async fn without_a_log_no_snapshot_of_another_group_is_removed_or_relied_on() -> TestResult {
    let disk = SimDisk::new();
    let (mut first, mut second) = (wrap(&disk, SNAPSHOTS).await?, wrap(&disk, SNAPSHOTS).await?);
    install(&mut first, id(3)).await?;
    assert!(install(&mut second, id(9)).await.is_err() && disk.contents(FILE).is_some(), "R10");
    install(&mut wrap(&disk, SNAPSHOTS).await?, id(4)).await?; // a restart beside the old handle
    drop(first);
    assert!(install(&mut second, id(2)).await.is_err(), "R10");
    install(&mut second, id(9)).await?; // the file may be of a build that has outlasted a shutdown
    Ok(())
}

#[tokio::test]
async fn a_new_log_succeeds_a_deleted_one_however_its_path_ends() -> TestResult {
    let disk = SimDisk::new();
    create(&disk, "/a/", SNAPSHOTS).await?;
    for name in disk.list("/a".as_ref())? {
        disk.remove(&Path::new("/a").join(name))?;
    }
    Store::create(&options_of(&disk, "/b"), "/a", wrap(&disk, SNAPSHOTS).await?).await?;
    Ok(())
}

#[tokio::test]
async fn a_directory_without_an_owner_is_adopted_through_any_crash() -> TestResult {
    for is_damaged in [false, true] {
        let disk = two_groups().await?;
        if is_damaged {
            assert!(disk.tamper(OWNER, |bytes| bytes[3] ^= 1));
        } else {
            disk.remove(OWNER.as_ref())?;
            disk.sync_dir(SNAPSHOTS.as_ref())?;
        }

        disk.record();
        restart(&disk, "/a", SNAPSHOTS).await?;
        for point in disk.crash_points() {
            for outcome in point.disk.outcomes(1) {
                let disk = point.disk.after(outcome);
                assert!(restart(&disk, "/a", SNAPSHOTS).await?.1.words.contains("oar"));
                assert!(is_owned_by(restart(&disk, "/b", SNAPSHOTS).await, "/a"), "R10");
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn an_import_takes_over_the_snapshots_of_its_source_or_of_a_deleted_import() -> TestResult {
    let disk = two_groups().await?;
    let (mut old, mut machine) = restart(&disk, "/a", SNAPSHOTS).await?;
    for attempt in ["/first", "/second"] {
        let json = options_of(&disk, attempt).encoding::<Json>();
        Store::import(&json, "/json", &mut old, &mut machine).await?;
        Store::open_existing(&json, "/json", wrap(&disk, SNAPSHOTS).await?).await?;
        for name in disk.list("/json".as_ref())? {
            disk.remove(&Path::new("/json").join(name))?;
        }
    }
    old.close().await?;
    assert!(is_owned_by(restart(&disk, "/a", SNAPSHOTS).await, "/json"), "R10");
    Ok(())
}

#[tokio::test]
async fn an_import_saves_a_state_that_has_no_snapshot() -> TestResult {
    for is_loaded_late in [false, true] {
        let (disk, mut old) = (SimDisk::new(), source(1, Some(2)).await?);
        let first = if is_loaded_late { Words::default() } else { machine_at(id(3)).await? };
        let mut machine = DiskSnapshots::open(&simulated(&disk), SNAPSHOTS, first).await?;
        *machine = machine_at(id(3)).await?;
        Store::import(&simulated(&disk), "/a", &mut old, &mut machine).await?;
        let (_, machine) = restart(&disk.after(Unsynced::Lost), "/a", SNAPSHOTS).await?;
        assert!(machine.words.contains("oar"), "R7");
    }
    Ok(())
}

#[tokio::test]
async fn a_damaged_snapshot_is_built_again_if_the_state_is_whole() -> TestResult {
    let disk = two_groups().await?;
    let (_log, mut machine) = restart(&disk, "/a", SNAPSHOTS).await?;
    let whole = disk.contents(FILE).ok_or("no file")?;

    for at in 0..whole.len() {
        disk.tamper(FILE, |bytes| if at % 3 == 0 { bytes.truncate(at) } else { bytes[at] ^= 1 });
        let refusal = wrap(&disk, SNAPSHOTS).await.err().ok_or("R9: the state is lost")?;
        assert!(refusal.to_string().contains("move it aside"), "byte {at}: {refusal}");
        DiskSnapshots::open(&simulated(&disk), SNAPSHOTS, (*machine).clone()).await?;
        assert_eq!(
            machine.get_current_snapshot().await?.ok_or("R9")?.meta.last_log_id,
            Some(id(3))
        );
        assert_eq!(disk.contents(FILE).as_ref(), Some(&whole), "R9: byte {at}");
    }

    disk.remove(FILE.as_ref())?;
    assert_matches!(
        restart(&disk.fork(), "/a", SNAPSHOTS).await.err(),
        Some(Error::Compacted { .. })
    );

    machine.get_current_snapshot().await?;
    assert_eq!(disk.contents(FILE), Some(whole), "R9");
    Ok(())
}

/// The log `/a` with the entries 0 to 7, and no snapshot.
async fn with_entries(disk: &SimDisk) -> TestResult<Member> {
    let (mut log, machine) = create(disk, "/a", SNAPSHOTS).await?;
    log.save_vote(&Vote::new(2, 2)).await?;
    log.blocking_append(source(40, None).await?.try_get_log_entries(..).await?).await?;
    Ok((log, machine))
}

/// Asks for a purge up to `index`, and returns how far the log is purged then.
async fn purge(log: &mut Store, index: u64) -> TestResult<Option<u64>> {
    log.purge(id(index)).await?;
    Ok(log.get_log_state().await?.last_purged_log_id.map(|id| id.index))
}

#[tokio::test]
async fn a_purge_that_no_saved_snapshot_covers_is_skipped() -> TestResult {
    let disk = SimDisk::new();
    let (mut log, mut machine) = with_entries(&disk).await?;
    let mut bare: Words = (*machine).clone();
    install(&mut bare, id(7)).await?;
    assert_eq!((purge(&mut log, 0).await?, purge(&mut log, 7).await?), (None, None), "R9");
    install(&mut machine, id(3)).await?;
    assert_eq!(purge(&mut log, 4).await?, None, "R9");
    assert_eq!(purge(&mut log, 1).await?, Some(1));
    log.close().await?;

    // At a start, the file counts, and a newer state in memory does not.
    let machine = DiskSnapshots::open(&simulated(&disk), SNAPSHOTS, bare).await?;
    let (mut log, machine) = Store::open_existing(&simulated(&disk), "/a", machine).await?;
    drop(machine);
    assert_eq!(purge(&mut log, 7).await?, Some(1), "R9");
    assert_eq!(purge(&mut log, 3).await?, Some(3));
    Ok(())
}

/// openraft's examples give `machine.clone()` to `Raft::new`.
#[tokio::test]
async fn a_clone_of_the_wrapper_saves_its_snapshots_for_the_same_log() -> TestResult {
    let disk = SimDisk::new();
    let (mut log, machine) = with_entries(&disk).await?;
    let mut clone = machine.clone();
    install(&mut clone, id(3)).await?;
    assert_eq!(purge(&mut log, 3).await?, Some(3), "R9");

    let (_, mut restored) = restart(&disk.after(Unsynced::Lost), "/a", SNAPSHOTS).await?;
    assert_eq!(restored.applied_state().await?.0, Some(id(3)), "R9");
    Ok(())
}

#[tokio::test]
async fn a_purge_of_a_log_id_that_the_log_lacks_needs_a_saved_snapshot() -> TestResult {
    for last in [id(8), openraft::testing::log_id::<Types>(2, 2, 7)] {
        let disk = SimDisk::new();
        let (mut log, machine) = with_entries(&disk).await?;
        install(&mut (*machine).clone(), last).await?;
        let refusal = log.purge(last).await.expect_err("R9").to_string();
        assert!(refusal.contains("give Raft::new the DiskSnapshots"), "{refusal}");

        let (mut log, mut machine) = restart(&disk.kill(), "/a", SNAPSHOTS).await?;
        assert_eq!(log.try_get_log_entries(..).await?.len(), 8);
        install(&mut machine, last).await?;
        log.purge(last).await?;
        assert_eq!(log.get_log_state().await?.last_purged_log_id, Some(last));
    }
    Ok(())
}

/// openraft purges such a log at its start, before it asks for a snapshot.
#[tokio::test]
async fn a_log_that_ends_before_the_state_it_was_opened_with_is_purged() -> TestResult {
    for is_loaded_late in [false, true] {
        let disk = SimDisk::new();
        with_entries(&disk).await?.0.close().await?;
        let first = if is_loaded_late { Words::default() } else { machine_at(id(20)).await? };
        let mut machine = DiskSnapshots::open(&simulated(&disk), SNAPSHOTS, first).await?;
        *machine = machine_at(id(20)).await?;

        let (mut log, _machine) = Store::open_existing(&simulated(&disk), "/a", machine).await?;
        assert_eq!(purge(&mut log, 20).await?, Some(20));
    }
    Ok(())
}

#[tokio::test]
async fn a_repair_takes_only_a_mark_that_holds_the_log_id() -> TestResult {
    let disk = SimDisk::new();
    let (log, mut machine) = with_entries(&disk).await?;
    install(&mut machine, id(3)).await?;
    log.close().await?;
    disk.tamper("/a/00000001.wal", |bytes| {
        let at = bytes.windows(40).position(|it| it == [b'x'; 40]).expect("entry 0");
        bytes[at] ^= 1;
    });

    let plan =
        |index, conf| options(&disk).plan_repair_with("/a", &[SnapshotMark::new(index, 1, conf)]);
    let (unchecked, right) =
        (options(&disk).plan_repair("/a")?, MessagePack::encode(&id(3)).expect("encodes"));
    for (index, conf) in [(3, right.clone()), (4, Vec::new()), (4, serde_json::to_vec(&id(3))?)] {
        assert_eq!(plan(index, conf)?.remedy, unchecked.remedy, "W14");
    }
    plan(4, right)?.apply(&ApplyOptions::new().accept_loss(true))?;
    assert_eq!(restart(&disk, "/a", SNAPSHOTS).await?.0.try_get_log_entries(..).await?.len(), 4);
    Ok(())
}

#[tokio::test]
async fn the_advice_after_an_interrupted_change_of_the_encoding_works() -> TestResult {
    let json = |disk: &SimDisk| options_of(disk, "/json").encoding::<Json>();
    let import = async |disk: &SimDisk| {
        let (mut old, mut machine) = restart(disk, "/a", SNAPSHOTS).await?;
        Store::import(&json(disk), "/json", &mut old, &mut machine).await
    };
    let open = async |disk: &SimDisk| {
        Store::open_existing(&json(disk), "/json", wrap(disk, SNAPSHOTS).await?).await
    };
    let (disk, mut refusals) = (two_groups().await?, 0);
    disk.record();
    import(&disk).await?;

    for point in disk.crash_points() {
        let disk = point.disk.kill();
        if open(&disk).await.is_err()
            && let Err(refusal) = import(&disk).await
        {
            assert!(refusal.to_string().contains("an unfinished import of this one"), "{refusal}");
            refusals += 1;
            disk.remove(OWNER.as_ref())?;
            import(&disk).await?;
        }
        assert!(open(&disk).await?.1.words.contains("oar"));
    }
    assert!(refusals > 0);
    Ok(())
}

/// Loads the data of a snapshot, and loses a part of its `meta`.
struct Forgetful(Words, fn(&mut SnapshotMetaOf<Types>));

impl RaftStateMachine<Types> for Forgetful {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Words;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, _: S) -> io::Result<()> {
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Words {
        self.0.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        data: Vec<u8>,
    ) -> io::Result<()> {
        let mut kept = meta.clone();
        self.1(&mut kept);
        self.0.install_snapshot(&kept, data).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }
}

#[tokio::test]
async fn a_machine_must_report_the_snapshot_that_it_has_installed() -> TestResult {
    let slips: [fn(&mut SnapshotMetaOf<Types>); 2] =
        [|meta| meta.last_log_id = None, |meta| meta.last_membership = Default::default()];
    let members = Membership::new_with_defaults(vec![[1, 2].into()], []);
    let last_membership = StoredMembershipOf::<Types>::new(Some(id(1)), members);
    let meta = SnapshotMetaOf::<Types> { last_log_id: Some(id(3)), last_membership };
    for slip in slips {
        let disk = SimDisk::new();
        let options = simulated(&disk);
        let open = || DiskSnapshots::open(&options, SNAPSHOTS, Forgetful(Words::default(), slip));
        let installed = open().await?.install_snapshot(&meta, b"[]".into()).await;
        assert!(installed.is_err() && disk.contents(FILE).is_none(), "R9: a leader's snapshot");

        wrap(&disk, SNAPSHOTS).await?.install_snapshot(&meta, b"[]".into()).await?;
        let refusal = open().await.err().map(|error| error.to_string());
        assert!(refusal.is_some_and(|text| text.contains("applied_state")), "R9: a start");
    }
    Ok(())
}
