//! The state on its way into a snapshot or a backup.
//!
//! One thread, `oarlock-encode`, copies the state, encodes and drops the copy, and decodes the result. Allocators keep
//! freed memory for the thread that allocated it, so on two threads the decoded copy would be a third state in memory.
//!
//! The nesting depth of a state is checked before it is cloned, although commands wait while the check traverses the
//! state. `Clone` recurses without a limit, so a stack overflow would abort every member, and do so again at each
//! restart.

use std::io::{self, BufReader, Seek};
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use oarlock_raftnode::SnapshotView;
use tempfile::SpooledTempFile;

use crate::Service;
use crate::codec::{self, CodecError, Form};
use crate::machine::Shared;

/// A longer encoding waits for its check in a temporary file.
const MAX_SPOOLED_IN_MEMORY: usize = 4 << 20;

/// An encoded state, and what is wrong with it.
type Encoded = io::Result<(SpooledTempFile, Option<CodecError>)>;

/// A snapshot, which is written once.
pub(crate) struct View {
    encoder: Option<io::Result<JoinHandle<Encoded>>>,
    fault: Option<CodecError>,
}

impl View {
    /// Returns when the state is copied. `dir` takes a temporary file.
    pub(crate) fn take<S: Service>(shared: Arc<Shared<S>>, form: Form, dir: PathBuf) -> Self {
        let (copying, copied) = mpsc::channel::<()>();
        let encoder = thread::Builder::new().name("oarlock-encode".into()).spawn(move || {
            let state =
                shared.state.read().map_err(|_| io::Error::other("`apply` has panicked"))?;
            // `clone` recurses too, and has no limit of its own.
            let depth = if S::CLONE_IS_SHALLOW { Ok(()) } else { codec::check_depth(&*state) };
            let copy = depth.map(|()| state.clone());
            drop(state);
            drop((shared, copying));
            let mut spool = tempfile::spooled_tempfile_in(MAX_SPOOLED_IN_MEMORY, dir);
            let verdict = match copy {
                Ok(copy) => codec::write_state(copy, form, &mut spool)?,
                Err(too_deep) => Err(too_deep),
            };
            Ok((spool, verdict.err()))
        });
        let _ = copied.recv(); // it ends when the sender is dropped
        Self { encoder: Some(encoder), fault: None }
    }
}

impl SnapshotView for View {
    /// Fails unless the snapshot can be read again, because the log would be released for it (V4). A changed value is
    /// no reason: the log would grow for as long as the state has it.
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        let encoder =
            self.encoder.take().ok_or_else(|| io::Error::other("it was written before"))??;
        let (mut spool, fault) = encoder.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        self.fault = fault;
        if !matches!(self.fault, None | Some(CodecError::Changed(_))) {
            return Err(io::Error::other(self.fault().unwrap_or_default()));
        }
        spool.rewind()?;
        io::copy(&mut BufReader::with_capacity(64 << 10, spool), to).map(drop)
    }

    fn fault(&self) -> Option<String> {
        self.fault.as_ref().map(|fault| match fault {
            CodecError::Changed(_) => format!(
                "the state changes when it is loaded from a snapshot or a backup: {fault}. Replace the value with a \
                 command, before a member restarts"
            ),
            CodecError::Nested => format!(
                "the state cannot be stored yet: {fault}. No snapshot or backup succeeds until the cluster has that \
                 level: upgrade and start all members, and lift any limit of the levels"
            ),
            _ => format!(
                "the state is unfit for serde: {fault}. No snapshot or backup succeeds until a command has replaced \
                 the value"
            ),
        })
    }
}
