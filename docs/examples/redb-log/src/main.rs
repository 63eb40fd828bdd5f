//! Starts a cluster of one member in a directory, appends a line to its journal, and prints the journal.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use oarlock_raftnode::bootstrap::{Boot, boot_or_restart};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::SnapshotFiles;
use oarlock_raftnode::transport::{TcpOptions, TcpTransport};
use oarlock_raftnode::{Config, NodeBuilder};
use redb_log::{Journal, RedbLog};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir, line] = arguments.as_slice() else {
        return Err("usage: redb-log EXISTING_DIRECTORY LINE".into());
    };

    // The log is opened first, because its lock also keeps a second process away from the snapshots.
    let mut log = RedbLog::open(&Path::new(dir).join("log.redb"))?;
    let snapshots = SnapshotFiles::open(Path::new(dir).join("snap"))?;

    let cluster = Cluster::from_initial("redb-log", &[("a", ["http://127.0.0.1:2380"])])?;
    let id = cluster.member_by_name("a").ok_or("a is not listed")?.id;
    let recovered = boot_or_restart(&mut log, &snapshots, &Boot::New { id, cluster })?;

    // No peer connects to the only member, so any free port will do.
    let transport = TcpTransport::bind(recovered.identity(), "127.0.0.1:0", TcpOptions::new())?;
    let builder = NodeBuilder::new(Config::new(), recovered, Box::new(log), Arc::new(snapshots));
    let node = builder.start(Journal::default(), |handler| {
        transport.start(handler)?;
        Ok(Arc::new(transport))
    })?;

    print!("{}", node.propose(line.clone()).wait()?.output);
    node.shutdown();
    Ok(())
}
