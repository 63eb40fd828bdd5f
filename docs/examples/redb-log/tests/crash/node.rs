//! A node over the log, with its snapshots in files.

use std::error::Error;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_raftnode::bootstrap::{Boot, boot_or_restart};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::{LogStore, SnapshotFiles};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{Config, NodeBuilder};
use redb_log::Journal;

use crate::disk::Disk;

const STARTS: u32 = 4;
const ENTRIES_PER_SNAPSHOT: u64 = 10;
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

#[test]
fn acknowledged_lines_survive_compaction_and_power_cuts() -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::from_initial("test", &[("a", ["http://a:2380"])])?;
    let id = cluster.member_by_name("a").ok_or("a is not listed")?.id;
    let bootstrap = Boot::New { id, cluster };
    let config = Config::new()
        .founding_delay(Duration::ZERO)
        .snapshot_count(ENTRIES_PER_SNAPSHOT)
        .snapshot_catchup_entries(2);
    let (dir, mut disk) = (tempfile::tempdir()?, Disk::default());
    let (mut acknowledged, mut released) = (String::new(), 0);

    for start in 0..STARTS {
        let (mut log, snapshots) = (disk.log(), SnapshotFiles::open(&dir)?);
        let recovered = boot_or_restart(&mut log, &snapshots, &bootstrap)?;
        assert!(recovered.first_index > released, "start {start}: released entries are back");
        let (reader, last_at_start) = (log.reader(), recovered.last_index);
        let transport = Arc::new(MemNetwork::new(1).endpoint(recovered.identity()));
        let builder =
            NodeBuilder::new(config.clone(), recovered, Box::new(log), Arc::new(snapshots));
        let node = builder.start(Journal::default(), |handler| {
            transport.start(handler);
            Ok(transport)
        })?;

        // Writes until all entries of earlier starts are released. One more line follows, which syncs the release.
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while released <= last_at_start {
            assert!(Instant::now() < deadline, "start {start}: the log is not compacted");
            released = reader.first_index() - 1;
            let line = format!("start {start}, after entry {}", reader.last_index());
            acknowledged += &format!("{line}\n");
            assert_eq!(node.propose(line).wait()?.output, acknowledged);
        }
        disk = disk.cut_power();
        node.shutdown();
    }
    Ok(())
}

#[test]
fn the_program_continues_from_its_files() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    for (line, journal) in [("one", "one\n"), ("two", "one\ntwo\n")] {
        let run =
            Command::new(env!("CARGO_BIN_EXE_redb-log")).arg(dir.path()).arg(line).output()?;
        assert!(run.status.success(), "{run:?}");
        assert_eq!(String::from_utf8(run.stdout)?, journal);
    }
    Ok(())
}
