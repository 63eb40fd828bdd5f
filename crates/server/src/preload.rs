//! Reads the newest snapshot into a store on a second thread, while the start verifies the log.
//!
//! The log alone decides from which snapshot a member starts. This module changes no file and reports no damage: if it
//! fails, or has read another snapshot, the node restores the right one as usual. The store borrows its values from the
//! mapped file (K8).

use std::{
    io::{self, Read},
    path::Path,
    sync::{Arc, Weak},
    thread::{self, JoinHandle},
};

use bytes::Bytes;
use oarlock_kv::{ImageSource, Store};
use oarlock_raftnode::{SnapshotHead, SnapshotId};
use oarlock_wal::snapshot::{self, SnapshotReader};

/// A snapshot that is being read.
#[derive(Debug)]
pub(crate) struct Preload {
    id: SnapshotId,
    thread: JoinHandle<Option<(Store, u64)>>,
    /// Dropping it cancels the read.
    _wanted: Arc<()>,
}

/// A snapshot's content behind its head. It ends once its [`Preload`] is dropped.
struct Image {
    content: SnapshotReader,
    /// The length of the head.
    start: u64,
    wanted: Weak<()>,
}

impl Image {
    fn behind_head(mut content: SnapshotReader, wanted: Weak<()>) -> Option<Self> {
        let mut counted = (&mut content).take(u64::MAX);
        SnapshotHead::read_from(&mut counted).ok()?;
        let start = u64::MAX - counted.limit();
        Some(Self { content, start, wanted })
    }
}

impl Read for Image {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.wanted.strong_count() == 0 { Ok(0) } else { self.content.read(buf) }
    }
}

impl ImageSource for Image {
    /// If the file cannot be mapped, the store copies the value.
    fn view(&self, offset: u64, len: usize) -> Option<Bytes> {
        self.content.view(self.start + offset, len).ok()?
    }
}

impl Preload {
    /// Begins to read the newest snapshot in `dir`, if there is one.
    pub(crate) fn begin(dir: &Path) -> Option<Self> {
        let files = snapshot::Options::new().read_only(true).open(dir).ok()?;
        let newest = files.list().into_iter().max_by_key(|id| id.index)?;
        let (id, wanted) = (SnapshotId::new(newest.index, newest.term), Arc::new(()));
        let content = files.open_file(id.index, id.term).ok()?;
        let mut image = Image::behind_head(content, Arc::downgrade(&wanted))?;
        let read = move || Store::read_image_borrowing(&mut image).ok();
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
        pb::{PutRequest, RangeRequest, command::Op},
    };
    use oarlock_membership::Cluster;
    use oarlock_raftnode::{WalOptions, bootstrap::found_from_backup};

    use super::*;

    #[test]
    fn only_the_whole_snapshot_that_the_log_names_is_used() {
        let dir = tempfile::tempdir().expect("a directory");
        let snap = dir.path().join("snap");
        assert!(Preload::begin(&snap).is_none() && !snap.exists());
        let mut log = WalOptions::new(dir.path()).maintainer(false).create().expect("a log");
        let cluster =
            Cluster::from_initial("token", &[("a", ["http://127.0.0.1:1"])]).expect("valid");
        let (member, snapshots) =
            (cluster.member_by_name("a").expect("listed").id, log.snapshots());
        let (mut store, value) = (Store::default(), Bytes::from_iter((0..=255).cycle().take(999)));
        let put = PutRequest { key: "key".into(), value: value.clone(), ..Default::default() };
        store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
        let mut content = crate::replica::content(store);
        found_from_backup(&mut log, &*snapshots, member, &cluster, &mut content).expect("new");
        let id = snapshots.newest(&|_| true).expect("readable").expect("written");

        let preload = |wanted| Preload::begin(&snap).expect("a file").finish(wanted);
        let (mut store, _) = preload(id).expect("whole");
        let read = RangeRequest { key: "key".into(), ..Default::default() };
        assert_eq!(store.range(&read).expect("the latest").kvs[0].value, value);
        assert_eq!(store.copy_borrowed(), Ok(false), "the value is not borrowed");

        let preloads = |wanted| preload(wanted).is_some();
        assert!(!preloads(SnapshotId::new(id.index, id.term + 1)));

        let mut bytes = Vec::new();
        std::io::copy(&mut snapshots.open(id).expect("listed").content, &mut bytes).expect("whole");
        let mut cut = snapshots.create(id).expect("a file");
        cut.write_all(&bytes[..bytes.len() - 1]).expect("room");
        cut.commit().expect("room");
        assert!(!preloads(id));
    }
}
