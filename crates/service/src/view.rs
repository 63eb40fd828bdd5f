//! The state on its way into a snapshot or a backup.
//!
//! One thread, `oarlock-encode`, copies the state, encodes and drops the copy, and decodes the result. Allocators keep
//! freed memory for the thread that allocated it, so on two threads the decoded copy would be a third state in memory.
//!
//! The nesting depth of a state is checked before it is cloned, although commands wait while the check traverses the
//! state. `Clone` recurses without a limit, so a stack overflow would abort every member, and do so again at each
//! restart.
//!
//! The same traversal takes a sample, with which the snapshot is compared (V4). If `Clone` shares a part of the state,
//! later commands would otherwise be in the snapshot, and be applied to it again. After the first difference, the
//! member encodes the state itself, while commands wait.

use std::cell::Cell;
use std::io::{self, BufReader, Seek};
use std::ops::Deref;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, RwLockReadGuard, mpsc};
use std::thread::{self, JoinHandle};

use oarlock_raftnode::SnapshotView;

use crate::Service;
use crate::codec::{self, CodecError, Form, Original};
use crate::machine::Shared;
use crate::spool::Spool;

/// An encoded state, and what is wrong with it.
type Encoded = io::Result<(Spool, Option<CodecError>)>;

/// The node logs it as the cause of the discarded snapshot, and a backup when its second attempt has succeeded.
pub(crate) const UNFAITHFUL_CLONE: &str = "a snapshot or backup of a clone did not have the state's value, so it is \
    discarded. From now on, commands wait while the state itself is encoded. To avoid that wait, let `Clone` copy \
    everything that commands change: look for an `Arc` around a `Mutex`, an `RwLock` or an atomic. If the next \
    snapshot reports a value that changes when it is loaded, that value is the cause instead";

thread_local! {
    /// Set on the thread that writes a backup, since a view does not know its purpose.
    pub(crate) static BACKUP_ACCEPTS_CHANGE: Cell<Option<bool>> = const { Cell::new(None) };
}

/// What a member's views need to know about its state, without keeping the state in memory.
#[derive(Default)]
pub(crate) struct CloneCheck {
    /// Counts the changes of the state, before each begins.
    pub(crate) changes: AtomicU64,
    has_failed: AtomicBool,
    /// How many callers wait for a snapshot that may change a value.
    pub(crate) accepting_callers: AtomicU64,
    /// How many views of such snapshots exist.
    accepted_views: AtomicU64,
    /// Whether the last snapshot has changed a value.
    has_stored_change: AtomicBool,
}

impl CloneCheck {
    /// Whether a view was discarded, so that later ones encode the state itself.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(SeqCst)
    }

    /// Whether the next start may load a snapshot that changes a value. That holds from the snapshot's entry on, and
    /// so before its view is written.
    pub(crate) fn may_load_change(&self) -> bool {
        self.accepted_views.load(SeqCst) > 0 || self.has_stored_change.load(SeqCst)
    }
}

/// A snapshot, which is written once.
pub(crate) struct View {
    encoder: Option<io::Result<JoinHandle<Encoded>>>,
    fault: Option<CodecError>,
    /// Whether it may change a value, if it becomes a snapshot.
    is_accepted: bool,
    clone_check: Arc<CloneCheck>,
}

impl View {
    /// Returns when commands may change the state again. `dir` takes a temporary file.
    pub(crate) fn take<S: Service>(shared: Arc<Shared<S>>, form: Form, dir: PathBuf) -> Self {
        let clone_check = Arc::clone(&shared.clone_check);
        let (copying, copied) = mpsc::channel();
        let encoder = thread::Builder::new()
            .name("oarlock-encode".into())
            .spawn(move || encode(shared, copying, form, dir));
        let _ = copied.recv(); // it ends when the sender is dropped
        let is_accepted = clone_check.accepting_callers.load(SeqCst) > 0;
        clone_check.accepted_views.fetch_add(is_accepted.into(), SeqCst);
        Self { encoder: Some(encoder), fault: None, is_accepted, clone_check }
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.clone_check.accepted_views.fetch_sub(self.is_accepted.into(), SeqCst);
    }
}

/// The live state. The apply thread waits in [`View::take`] until this is dropped. If it waited for the lock instead,
/// it would block readers.
struct Locked<'a, S> {
    state: RwLockReadGuard<'a, S>,
    _copying: mpsc::Sender<()>,
}

impl<S> Deref for Locked<'_, S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

fn encode<S: Service>(
    shared: Arc<Shared<S>>,
    copying: mpsc::Sender<()>,
    form: Form,
    dir: PathBuf,
) -> Encoded {
    let mut spool = Spool::in_dir(dir);
    let check = Arc::clone(&shared.clone_check);
    let state = shared.state.read().map_err(|_| io::Error::other("`apply` has panicked"))?;
    if check.has_failed() {
        let locked = Locked { state, _copying: copying };
        let verdict = codec::write_state(locked, None, form, &mut spool)?;
        return Ok((spool, verdict.err()));
    }

    // `clone` recurses too, and has no limit of its own.
    let sample = match (!S::CLONE_IS_SHALLOW).then(|| codec::sample(&*state)).transpose() {
        Ok(sample) => sample,
        Err(too_deep) => return Ok((spool, Some(too_deep))),
    };
    let copy = Box::new(state.clone());
    let changes = check.changes.load(SeqCst);
    drop(state);
    drop((shared, copying));

    let has_changed = &|| check.changes.load(SeqCst) != changes;
    let original = sample.map(|sample| Original { sample, has_changed });
    let verdict = codec::write_state(copy, original, form, &mut spool)?;
    Ok((spool, verdict.err()))
}

impl SnapshotView for View {
    /// Fails if the snapshot cannot be read again, or is known to change a value, because the log would be released for
    /// it (V4).
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        let encoder =
            self.encoder.take().ok_or_else(|| io::Error::other("it was written before"))??;
        let (mut spool, fault) = encoder.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        if matches!(fault, Some(CodecError::Unfaithful)) {
            self.clone_check.has_failed.store(true, SeqCst);
            return Err(io::Error::other(UNFAITHFUL_CLONE));
        }

        self.fault = fault;
        let backup_accepts = BACKUP_ACCEPTS_CHANGE.get();
        let is_stored = match self.fault {
            None | Some(CodecError::MayChange(_)) => true,
            Some(CodecError::Changed(_)) => backup_accepts.unwrap_or(self.is_accepted),
            Some(_) => false,
        };
        if !is_stored {
            return Err(io::Error::other(self.fault().unwrap_or_default()));
        }

        if backup_accepts.is_none() {
            let is_changed = matches!(self.fault, Some(CodecError::Changed(_)));
            self.clone_check.has_stored_change.store(is_changed, SeqCst);
        }
        spool.rewind()?;
        io::copy(&mut BufReader::with_capacity(64 << 10, spool), to).map(drop)
    }

    fn fault(&self) -> Option<String> {
        self.fault.as_ref().map(|fault| match fault {
            CodecError::Changed(_) => format!(
                "the state changes when it is loaded from a snapshot or a backup: {fault}. Neither is stored, no \
                 member can join, and the log grows, until a command has replaced the value. To give the value up \
                 instead, call \
                 `Node::snapshot_accepting_change` or `Node::backup_accepting_change`. Of a stopped member, copy the \
                 directory"
            ),
            CodecError::MayChange(_) => format!(
                "the state may change when it is loaded from a snapshot or a backup: {fault}. If it does, replace the \
                 value with a command, before a member restarts"
            ),
            _ => format!(
                "the state is unfit for serde: {fault}. No snapshot or backup succeeds, and no member can join, until \
                 a command has replaced the value. If no command can, start a new version whose migration replaces \
                 it, or whose type reads all that it writes"
            ),
        })
    }
}
