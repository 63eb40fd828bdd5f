//! Reads the newest snapshot into a store on a second thread, while the start verifies the log.
//!
//! The log alone decides from which snapshot a member starts. This module changes no file and reports no damage: if it
//! fails, or has read another snapshot, the node restores the right one as usual.
//!
//! That thread then becomes the apply thread. glibc reuses a free block only in the arena that it came from, so another
//! thread could not put new values into the memory of those that they replace.

use std::{
    io::{self, Read},
    path::Path,
    sync::{Arc, Weak, mpsc},
    thread::{self, JoinHandle},
};

use oarlock_kv::Store;
use oarlock_raftnode::SnapshotId;
use oarlock_raftnode::storage::SnapshotHead;
use oarlock_wal::snapshot;
use parking_lot::Mutex;

/// A snapshot that is being read.
#[derive(Debug)]
pub struct Preload {
    id: SnapshotId,
    /// The lock only keeps this type `Sync`.
    read: Mutex<mpsc::Receiver<Option<(Store, u64)>>>,
    pub(super) thread: ApplyThread,
    /// Dropping it cancels the read.
    _wanted: Arc<()>,
}

type ApplyLoop = Box<dyn FnOnce() + Send>;

/// The thread that will run the apply loop: that of a [`Preload`], or else a new one. It ends if this is dropped.
#[derive(Debug, Default)]
pub struct ApplyThread(Option<(JoinHandle<()>, mpsc::Sender<ApplyLoop>)>);

impl ApplyThread {
    /// Lets the thread run `apply`, and then end.
    ///
    /// # Errors
    /// The system cannot start a thread.
    pub fn run(self, apply: ApplyLoop) -> io::Result<JoinHandle<()>> {
        let Some((thread, sender)) = self.0 else { return spawn(apply) };
        match sender.send(apply) {
            Ok(()) => Ok(thread),
            Err(mpsc::SendError(apply)) => spawn(apply),
        }
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("oarlock-apply".into()).spawn(work)
}

/// Content that ends once its [`Preload`] is dropped.
struct WhileWanted(snapshot::SnapshotReader, Weak<()>);

impl WhileWanted {
    /// Also closes the file, whose space would otherwise stay in use for as long as the thread runs.
    fn read_store(mut self) -> Option<(Store, u64)> {
        SnapshotHead::read_from(&mut self).ok()?;
        Store::read_image(&mut self).ok()
    }
}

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
        let id = SnapshotId::new(newest.index, newest.term);
        let wanted = Arc::new(());
        let content =
            WhileWanted(files.open_file(id.index, id.term).ok()?, Arc::downgrade(&wanted));

        let (store_sender, read) = mpsc::channel();
        let (loop_sender, apply_loop) = mpsc::channel::<ApplyLoop>();
        let thread = spawn(move || {
            drop(store_sender.send(content.read_store()));
            if let Ok(apply) = apply_loop.recv() {
                apply();
            }
        });

        let thread = ApplyThread(Some((thread.ok()?, loop_sender)));
        Some(Self { id, read: Mutex::new(read), thread, _wanted: wanted })
    }

    /// Waits for the verified store and its digest of entries, if the snapshot is `wanted`. Otherwise cancels the read.
    pub(crate) fn finish(self, wanted: SnapshotId) -> Option<(Store, u64)> {
        if self.id == wanted { self.read.into_inner().recv().ok()? } else { None }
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
    use oarlock_raftnode::bootstrap::bootstrap_from_backup;
    use oarlock_raftnode::storage::{SnapshotStore, WalOptions};

    use super::*;

    /// Bootstraps a member in `dir` whose only snapshot has `store`.
    fn bootstrap(dir: &Path, store: Store) -> (Arc<dyn SnapshotStore>, SnapshotId) {
        let mut log = WalOptions::new(dir).maintainer(false).create().expect("a log");
        let cluster =
            Cluster::from_initial("token", &[("a", ["http://127.0.0.1:1"])]).expect("valid");
        let (member, snapshots) =
            (cluster.member_by_name("a").expect("listed").id, log.snapshots());
        let mut content = crate::replica::snapshot_content(store);
        bootstrap_from_backup(&mut log, &*snapshots, member, &cluster, &mut content).expect("new");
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
        let (_, id) = bootstrap(dir.path(), store);
        let preload = Preload::begin(&dir.path().join("snap")).expect("a file");
        assert_eq!(preload.finish(id).expect("the store").0.size().keys, 20);
    }

    #[test]
    fn only_the_whole_snapshot_that_the_log_names_is_used() {
        let dir = tempfile::tempdir().expect("a directory");
        let snap = dir.path().join("snap");
        assert!(Preload::begin(&snap).is_none());
        assert!(!snap.exists());
        let (snapshots, id) = bootstrap(dir.path(), Store::default());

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
