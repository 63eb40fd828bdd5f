//! Writes and opens the file of a snapshot: its head, and then the state machine's content.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use oarlock_logstore::{SnapshotError, SnapshotId, SnapshotSink, SnapshotStore};
use oarlock_wire::{SnapshotHead, SnapshotHeadError};

use super::until_stop::UntilStop;
use crate::util::failpoint::fail_point;
#[cfg(feature = "failpoints")]
use crate::util::failpoint::injected;
use crate::watched::{Content, ViewWriter};
use crate::{NodeError, SnapshotView, StartError};

/// Writes a durable snapshot of `member`, unless `stop` is set meanwhile. Without a view, it writes a head without
/// content. Returns the snapshot's announcement, whose length is 0 for such a head. The write
/// [hurries](SnapshotSink::hurry) once `is_urgent` is set.
///
/// # Errors
/// The store's or the view's. Nothing is lost, since the log is not compacted.
pub fn write_snapshot(
    member: u64,
    store: &dyn SnapshotStore,
    head: &SnapshotHead,
    view: Option<&mut Box<dyn SnapshotView>>,
    stop: &Arc<AtomicBool>,
    is_urgent: &AtomicBool,
) -> Result<Bytes, SnapshotError> {
    let has_content = view.is_some();
    let mut sink = store.create(head.id())?;
    {
        let mut sink = HurriedIfUrgent { sink: &mut *sink, is_urgent };
        let mut buffered = BufWriter::with_capacity(1 << 16, UntilStop::new(&mut sink, stop));
        match view {
            Some(view) => {
                head.write_to(&mut buffered).map_err(not_written)?;
                ViewWriter::new(&mut buffered).write_view(&mut **view).map_err(not_written)?;
            }
            None => head.write_bare(&mut buffered).map_err(not_written)?,
        }
        buffered.flush().map_err(not_written)?;
    }

    fail_point!("raftBeforeCommitSnap", member, Err(not_written(injected())));
    let len = sink.commit()?;
    fail_point!("raftAfterCommitSnap", member, Err(not_written(injected())));
    Ok(head.announce(if has_content { len } else { 0 }))
}

fn not_written(source: io::Error) -> SnapshotError {
    SnapshotError::io("write", source)
}

struct HurriedIfUrgent<'a> {
    sink: &'a mut dyn SnapshotSink,
    is_urgent: &'a AtomicBool,
}

impl Write for HurriedIfUrgent<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_urgent.load(Ordering::Relaxed) {
            self.sink.hurry();
        }
        self.sink.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

/// Why a stored snapshot cannot be opened.
#[derive(Debug)]
pub enum OpenError {
    /// The store cannot open the file.
    Store(SnapshotError),
    /// The head at the beginning of the file cannot be read.
    Head {
        /// The snapshot that was opened.
        id: SnapshotId,
        /// The fault of its head.
        source: SnapshotHeadError,
    },
}

impl From<OpenError> for NodeError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Store(error) => Self::Snapshot(error),
            OpenError::Head { id, source } => Self::BadSnapshot { index: id.index, source },
        }
    }
}

impl From<OpenError> for StartError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Store(error) => Self::Snapshot(error),
            OpenError::Head { id, source } => Self::SnapshotHead { id, source },
        }
    }
}

/// Opens a stored snapshot. Returns its verified head, and the rest as a reader for the state machine.
///
/// # Errors
/// [`OpenError`].
pub fn open_snapshot(
    store: &dyn SnapshotStore,
    id: SnapshotId,
) -> Result<(SnapshotHead, Content), OpenError> {
    let mut content = Content::new(id, store.open(id).map_err(OpenError::Store)?);
    let head =
        SnapshotHead::read_from(&mut content).map_err(|source| OpenError::Head { id, source })?;
    if head.id() != id {
        let source = SnapshotHeadError::Inconsistent(format!("it says that it is {}", head.id()));
        return Err(OpenError::Head { id, source });
    }
    Ok((head, content))
}
