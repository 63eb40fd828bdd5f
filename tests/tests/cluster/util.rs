//! Helpers that several tests share.

use oarlock_tests::{
    Client, Cluster, Failure, Flags, Member, Network, Outcome, Scratch, eventually, server_binary,
};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::Status;

/// A generous bound for what happens within a second or two on an idle machine.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// Where the frames of a segment begin: after the three blocks of the header and the mark slots.
pub(crate) const FRAMES_OFFSET: usize = 12288;

// The server's exit codes, from BSD's `sysexits.h`.
pub(crate) const EX_USAGE: i32 = 64;
pub(crate) const EX_DATAERR: i32 = 65;
pub(crate) const EX_IOERR: i32 = 74;
pub(crate) const EX_TEMPFAIL: i32 = 75;
pub(crate) const EX_CONFIG: i32 = 78;

/// A process for a member that the cluster was already told about.
pub(crate) fn joiner(scratch: &Scratch, cluster: &Cluster, name: &str) -> Outcome<Member> {
    let mut flags = Flags::new(scratch.path(), name)?;
    let known: Vec<String> =
        cluster.members.iter().map(|member| member.flags.as_initial()).collect();
    flags.initial_cluster = format!("{},{}", known.join(","), flags.as_initial());
    flags.initial_cluster_state = "existing";
    Member::new(scratch, flags)
}

/// Writes `key`, asking again until it is acknowledged.
pub(crate) fn put_eventually(
    client: &Client,
    key: &str,
    value: &str,
    bound: Duration,
) -> Outcome<i64> {
    let mut last = String::new();
    eventually(key, bound, || {
        client.put(key, value).map_err(|status| last = status.to_string()).ok()
    })
    .map_err(|failure| Failure::new(format!("{failure}; last: {last}")))
}

/// Changes the membership, asking again while the cluster says that it is not healthy enough yet: as in etcd, members
/// count as connected after five seconds.
pub(crate) fn accepted<T>(what: &str, mut change: impl FnMut() -> Result<T, Status>) -> Outcome<T> {
    let mut last = String::new();
    let outcome = eventually(what, SOON, || match change() {
        Ok(done) => Some(Ok(done)),
        Err(status) if status.message().contains("unhealthy cluster") => {
            last = status.to_string();
            None
        }
        Err(status) => Some(Err(status)),
    });
    Ok(outcome.map_err(|failure| Failure::new(format!("{failure}; last: {last}")))??)
}

/// Waits until this member itself has applied `key` with this value.
pub(crate) fn has_applied(client: &Client, key: &str, value: &str) -> Outcome {
    eventually(&format!("{key} = {value} applied"), SOON, || {
        let found = client.get_serializable(key).ok().flatten()?;
        (found.value == value).then_some(())
    })
}

/// The log's segment files below a data directory, in order.
pub(crate) fn segments(data_dir: &Path) -> Outcome<Vec<PathBuf>> {
    let mut found: Vec<PathBuf> = files(data_dir)?
        .into_iter()
        .filter(|file| file.parent().is_some_and(|dir| dir.ends_with("wal")))
        .collect();
    found.retain(|file| fs::metadata(file).is_ok_and(|data| data.len() >= 16 << 10)); // not the lock
    found.sort();
    if found.is_empty() {
        return Err(Failure::new(format!("no segments below {}", data_dir.display())));
    }
    Ok(found)
}

/// Every file below `dir`.
pub(crate) fn files(dir: &Path) -> Outcome<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.push(path);
        }
    }
    Ok(found)
}

/// Starts three members with a network between them that can be partitioned.
pub(crate) fn partitionable(scratch: &Scratch, flags: &[&str]) -> Outcome<(Cluster, Network)> {
    let mut cluster = Cluster::prepare(scratch.path(), 3, flags, &server_binary()?)?;
    let network = Network::between(&mut cluster)?;
    cluster.start_all()?;
    Ok((cluster, network))
}

/// Cuts a member off from the others, and waits until it has no leader.
pub(crate) fn cut_off(cluster: &Cluster, network: &Network, member: usize) -> Outcome {
    let client = cluster.client(member)?;
    network.isolate(client.status()?.id);
    eventually("no leader behind the partition", SOON, || {
        (client.status().ok()?.leader == 0).then_some(())
    })
}
