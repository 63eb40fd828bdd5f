//! Reads the newest snapshot into a store on a second thread, while the start verifies the log.
//!
//! The log alone decides from which snapshot a member starts. This module changes no file and reports no damage: if it
//! fails, or has read another snapshot, the node restores the right one as usual.

use std::{
    io::{self, Read},
    path::Path,
    sync::{Arc, Weak},
    thread::{self, JoinHandle},
};

use oarlock_kv::Store;
use oarlock_raftnode::{SnapshotHead, SnapshotId};
use oarlock_wal::snapshot;

/// A snapshot that is being read.
#[derive(Debug)]
pub struct Preload {
    id: SnapshotId,
    thread: JoinHandle<Option<(Store, u64)>>,
    /// Dropping it cancels the read.
    _wanted: Arc<()>,
}

/// Content that ends once its [`Preload`] is dropped.
struct WhileWanted(snapshot::SnapshotReader, Weak<()>);

impl Read for WhileWanted {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.1.strong_count() == 0 { Ok(0) } else { self.0.read(buf) }
    }
}

impl Preload {
    /// Begins to read the newest snapshot in `dir`, if there is one.
    pub fn begin(dir: &Path) -> Option<Self> {
        let files = snapshot::Options::new().read_only(true).open(dir).ok()?;
        let newest = files.list().into_iter().max_by_key(|id| id.index)?;
        let (id, wanted) = (SnapshotId::new(newest.index, newest.term), Arc::new(()));
        let mut content =
            WhileWanted(files.open_file(id.index, id.term).ok()?, Arc::downgrade(&wanted));
        let read = move || {
            SnapshotHead::read_from(&mut content).ok()?;
            Store::read_image(&mut content).ok()
        };
        let thread = thread::Builder::new().name("oarlock-preload".into()).spawn(read).ok()?;
        Some(Self { id, thread, _wanted: wanted })
    }

    /// Waits for the verified store and its digest of entries, if the snapshot is `wanted`. Otherwise cancels the read.
    pub(crate) fn finish(self, wanted: SnapshotId) -> Option<(Store, u64)> {
        if self.id == wanted { self.thread.join().ok()? } else { None }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use oarlock_kv::{
        Answer,
        pb::{PutRequest, command::Op},
    };
    use oarlock_membership::Cluster;
    use oarlock_raftnode::{SnapshotStore, WalOptions, bootstrap::found_from_backup};

    use super::*;

    /// Founds a member in `dir` whose only snapshot has `store`.
    fn found(dir: &Path, store: Store) -> (Arc<dyn SnapshotStore>, SnapshotId) {
        let mut log = WalOptions::new(dir).maintainer(false).create().expect("a log");
        let cluster =
            Cluster::from_initial("token", &[("a", ["http://127.0.0.1:1"])]).expect("valid");
        let (member, snapshots) =
            (cluster.member_by_name("a").expect("listed").id, log.snapshots());
        let mut content = crate::replica::snapshot_content(store);
        found_from_backup(&mut log, &*snapshots, member, &cluster, &mut content).expect("new");
        let id = snapshots.newest(&|_| true).expect("readable").expect("written");
        (snapshots, id)
    }

    #[test]
    fn many_long_values_are_preloaded() {
        let (dir, mut store) = (tempfile::tempdir().expect("a directory"), Store::default());
        for key in 0..20 {
            let (key, value) = (key.to_string().into(), vec![0; 1 << 20].into());
            let put = Op::Put(PutRequest { key, value, ..Default::default() });
            store.apply(&put, Answer::Unwanted).expect("a put");
        }
        let (_, id) = found(dir.path(), store);
        let preload = Preload::begin(&dir.path().join("snap")).expect("a file");
        assert_eq!(preload.finish(id).expect("the store").0.size().keys, 20);
    }

    #[test]
    fn only_the_whole_snapshot_that_the_log_names_is_used() {
        let dir = tempfile::tempdir().expect("a directory");
        let snap = dir.path().join("snap");
        assert!(Preload::begin(&snap).is_none() && !snap.exists());
        let (snapshots, id) = found(dir.path(), Store::default());

        let preloads = |wanted| Preload::begin(&snap).expect("a file").finish(wanted).is_some();
        assert!(preloads(id));

        assert!(!preloads(SnapshotId::new(id.index, id.term + 1)));

        let mut bytes = Vec::new();
        std::io::copy(&mut snapshots.open(id).expect("listed").content, &mut bytes).expect("whole");
        let mut cut = snapshots.create(id).expect("a file");
        cut.write_all(&bytes[..bytes.len() - 1]).expect("room");
        cut.commit().expect("room");
        assert!(!preloads(id));
    }
}
