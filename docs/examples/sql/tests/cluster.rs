//! Clusters of real processes.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};
use std::{fs, process, thread};

use oarlock_raftnode::{SnapshotView, StateMachine, levels};
use oarlock_sql::Failure;
use oarlock_sql::client::Client;
use oarlock_sql::local::{LocalCluster, wait_for};
use oarlock_sql::machine::SqlMachine;
use oarlock_sql::protocol::{Call, Reply};
use oarlock_sql::sql::{Answer, Value};
use tempfile::TempDir;

type Result<T = ()> = std::result::Result<T, Failure>;

const PROGRAM: &str = env!("CARGO_BIN_EXE_oarlock-sql");
const ADD_ONE: &str = "UPDATE counter SET n = n + 1 RETURNING n";

/// On Linux each run has a loopback address of its own, so no other program takes the port of a killed member.
fn unstarted() -> Result<(TempDir, LocalCluster)> {
    static PORT: AtomicU16 = AtomicU16::new(17200);
    let [_, b, c, d] = process::id().to_be_bytes();
    let host = if cfg!(target_os = "linux") {
        Ipv4Addr::new(127, b + 1, c, d)
    } else {
        Ipv4Addr::LOCALHOST
    };
    let dir = tempfile::tempdir()?;
    let cluster = LocalCluster::new(PROGRAM, dir.path(), (host, PORT.fetch_add(20, Relaxed)));
    Ok((dir, cluster))
}

fn with_counter(flags: &[&str]) -> Result<(TempDir, LocalCluster)> {
    let (dir, mut cluster) = unstarted()?;
    cluster.start_three(flags)?;
    cluster.client(0..3).execute(["CREATE TABLE counter AS SELECT 0 AS n".into()])??;
    for member in 0..3 {
        counter(&cluster, member)?;
        // Below this level, which a new cluster reaches by itself, a compaction copies the database.
        wait_for("the library level", || {
            let level = cluster.client([member]).status()?["levels"]["now"]["library"].as_u64();
            Ok((level.ok_or("no level")? >= levels::BARE_HEADS.into()).then_some(()))
        })?;
    }
    Ok((dir, cluster))
}

fn number(answer: Answer) -> Result<i64> {
    let Value::Integer(number) = answer?[0].rows[0][0] else { panic!("not a number") };
    Ok(number)
}

fn add_one(client: &mut Client) -> Result<i64> {
    number(client.execute([ADD_ONE.into()])?)
}

fn counter(cluster: &LocalCluster, member: u16) -> Result<i64> {
    number(cluster.client([member]).query("SELECT n FROM counter")?)
}

fn compact(cluster: &LocalCluster) -> Result {
    (0..3).try_for_each(|member| cluster.client([member]).call(&Call::Compact).map(drop))
}

#[test]
fn writes_count_once_while_leaders_are_killed() -> Result {
    let flags = ["--compact-every", "20"];
    let (_dir, mut cluster) = with_counter(&flags)?;
    let is_done = Arc::new(AtomicBool::new(false));
    let callers = [0, 1, 2, 0, 1, 2].map(|first| {
        let (mut client, is_done) = (cluster.client((first..3).chain(0..first)), is_done.clone());
        thread::spawn(move || -> Result<Vec<i64>> {
            std::iter::from_fn(|| (!is_done.load(Relaxed)).then(|| add_one(&mut client))).collect()
        })
    });

    for _ in 0..3 {
        let goal = counter(&cluster, 0)? + 100;
        wait_for("more writes", || Ok((counter(&cluster, 0)? >= goal).then_some(())))?;
        let leader = cluster.leader()?;
        cluster.kill(leader);
        cluster.leader()?;
        cluster.start(leader, &flags)?;
    }

    is_done.store(true, Relaxed);
    let mut answers = Vec::new();
    for caller in callers {
        answers.extend(caller.join().unwrap()?);
    }
    answers.sort_unstable();
    for member in 0..3 {
        assert_eq!(answers, Vec::from_iter(1..=counter(&cluster, member)?));
    }
    Ok(())
}

#[test]
fn a_new_member_gets_rows_and_sessions_by_one_copy_and_keeps_them() -> Result {
    let (_dir, mut cluster) = with_counter(&[])?;
    let Reply::Opened(client) = cluster.client([0]).call(&Call::Open)? else {
        panic!("no session")
    };
    let call = Call::Execute { client, sequence: 1, statements: vec![ADD_ONE.into()] };
    cluster.client([0]).call(&call)?;

    // One founder may get a copy at its start. The reads wait until all have caught up.
    for member in 0..3 {
        assert_eq!(counter(&cluster, member)?, 1);
    }
    let installed = cluster.count("snapshots_installed")?;
    assert!(installed <= 1, "{installed} copies at the start");

    compact(&cluster)?;
    let copies = cluster.count("snapshots_taken")? - cluster.count("bare_heads")?;
    assert_eq!(copies, installed, "no other copy so far");

    cluster.join(3)?;
    assert_eq!(cluster.client([3]).status()?["stats"]["snapshots_installed"], 1);
    for _ in ["after the copy", "after a restart"] {
        let Reply::Answer(repeated) = cluster.client([3]).call(&call)? else { panic!("no answer") };
        assert_eq!((number(repeated)?, counter(&cluster, 3)?), (1, 1));
        cluster.start(3, &[])?;
    }
    Ok(())
}

#[test]
fn a_backup_bootstraps_a_new_cluster_unless_it_is_damaged() -> Result {
    let (dir, old) = with_counter(&[])?;
    let (backup, cut) = (dir.path().join("backup"), dir.path().join("cut"));
    add_one(&mut old.client([0]))?;
    old.client([1]).backup(&backup)?;
    add_one(&mut old.client([0]))?;
    drop(old);

    let (_dir, mut new) = unstarted()?;
    fs::write(&cut, &fs::read(&backup)?[..3 * 4096])?;
    new.start_three(&["--backup", cut.to_str().unwrap()])?;
    for member in 0..3 {
        assert!(new.failure(member)?.contains("damaged or cut off"));
    }
    let restore = ["--backup", backup.to_str().unwrap()];
    for (expected, flags) in [(2, &restore[..]), (3, &[])] {
        new.start_three(flags)?;
        assert_eq!(add_one(&mut new.client(0..3))?, expected);
        for member in 0..3 {
            assert_eq!(counter(&new, member)?, expected);
        }
    }
    new.start(0, &restore)?;
    assert!(new.failure(0)?.contains("holds a member"));
    Ok(())
}

#[test]
fn old_or_lost_data_is_refused_with_both_indexes_and_the_member_can_be_replaced() -> Result {
    let (_dir, mut cluster) = with_counter(&[])?;
    let (files, mut old) = (cluster.files(2), Vec::new());
    counter(&cluster, 2)?;
    oarlock_sql::copy::View::open(&files)?.write_to(&mut old)?;
    add_one(&mut cluster.client([2]))?;
    compact(&cluster)?;
    let head = cluster.client([2]).status()?["snapshot_index"].clone();
    cluster.kill(2);

    for content in [old, Vec::new()] {
        drop(SqlMachine::open(&files)?); // closing removes SQLite's WAL
        fs::write(files.database(), content)?;
        let applied = SqlMachine::open(&files)?.applied_index();
        cluster.start(2, &[])?;
        let output = cluster.failure(2)?;
        assert!(output.contains(&format!("ends at entry {applied},")), "{output}");
        assert!(output.contains(&format!("durable up to entry {head}:")), "{output}");
    }

    // A member whose database is lost is the wrong one to rescue.
    for member in 0..2 {
        cluster.kill(member);
    }
    cluster.start(2, &["--rescue", "true"])?;
    assert!(cluster.failure(2)?.contains("ends at entry 0,"));

    (0..2).try_for_each(|member| cluster.start(member, &[]))?;
    cluster.remove(2)?;
    cluster.join(2)?;
    assert_eq!(counter(&cluster, 2)?, 1);
    Ok(())
}

#[test]
fn a_wiped_member_bootstraps_no_second_cluster_and_a_healthy_one_is_not_rescued() -> Result {
    let (_dir, mut cluster) = with_counter(&[])?;
    cluster.start(2, &["--rescue", "true"])?;
    assert!(cluster.failure(2)?.contains("majority"));
    fs::remove_dir_all(cluster.files(2).0)?;
    cluster.start(2, &[])?;
    let output = cluster.failure(2)?;
    assert!(output.contains("remove"), "{output}");
    cluster.remove(2)?;
    cluster.start(2, &[])?;
    assert_eq!(add_one(&mut cluster.client([2]))?, 1);
    Ok(())
}

#[test]
fn a_rescued_member_keeps_its_rows_and_takes_new_members() -> Result {
    let (_dir, mut cluster) = with_counter(&[])?;
    let mut client = cluster.client([0]);
    compact(&cluster)?;
    add_one(&mut client)?;
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.start(0, &["--rescue", "true"])?;
    assert_eq!(add_one(&mut client)?, 2);
    cluster.join(3)?;
    assert_eq!(add_one(&mut cluster.client([3]))?, 3);
    Ok(())
}

#[test]
fn a_damaged_database_ends_its_member_and_the_others_continue() -> Result {
    let (_dir, mut cluster) = with_counter(&[])?;
    let files = cluster.files(2);
    cluster.kill(2);
    drop(SqlMachine::open(&files)?); // closing moves SQLite's WAL into the file
    let mut bytes = fs::read(files.database())?;
    bytes.last_chunk_mut::<4096>().unwrap().fill(0xff); // the counter's page
    fs::write(files.database(), bytes)?;
    cluster.start(2, &[])?;
    assert_eq!(add_one(&mut cluster.client(0..2))?, 1);
    let output = cluster.failure(2)?;
    assert!(
        output.contains("the state machine failed") && output.contains("malformed"),
        "{output}"
    );
    Ok(())
}
