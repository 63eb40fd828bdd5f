//! The state machine that adds sessions to another one.
//!
//! Without a [`SessionStore`], the records precede the inner state machine's bytes in a snapshot:
//!
//! ```text
//! "OARSESS1" | records: u64 LE | for each: key: 16 bytes | length: u64 LE | value
//! ```

use std::io::{self, Read, Write};

use bytes::Bytes;
use oarlock_core::{ApplyError, Committed, Fingerprint, RestoreError, SnapshotView, StateMachine};
use oarlock_logstore::SnapshotId;
use oarlock_membership::Cluster;

use crate::command::{ClientId, Request, SessionCommand};
use crate::table::{Record, Refusal, SessionStore, SessionTable};

const MAGIC: [u8; 8] = *b"OARSESS1";

/// A state machine whose outputs can be kept as bytes.
///
/// The bytes are replicated state, so every member must produce the same ones, and later versions of the program must
/// read them. For a request of a session, every member calls [`apply`](StateMachine::apply), whether a caller waits or
/// not.
pub trait SessionMachine: StateMachine {
    /// The bytes of an output.
    fn encode_output(&self, output: &Self::Output) -> Vec<u8>;

    /// Reads what [`encode_output`](Self::encode_output) wrote.
    ///
    /// # Errors
    /// An error ends the node.
    fn decode_output(&self, bytes: &[u8]) -> Result<Self::Output, ApplyError>;

    /// Where the records of sessions are stored. A state machine that implements
    /// [`applied_index`](StateMachine::applied_index) has to return a store, usually `Some(self)`, and to
    /// [apply in batches](StateMachine::applies_in_batches). Defaults to `None`: the records are put into snapshots.
    /// A wrapper has to forward this method.
    fn session_store(&mut self) -> Option<&mut dyn SessionStore> {
        None
    }
}

/// The output of [`Sessions`] for a [`SessionCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome<O> {
    /// A plain command or a request was carried out by this entry.
    Applied(O),
    /// The request is a retry. An earlier entry carried it out, with this output.
    Repeated(O),
    /// A session was opened.
    Opened(ClientId),
    /// The session is closed, or the limits are set.
    Done,
    /// The entry has had no effect.
    Refused(Refusal),
}

impl<O> Outcome<O> {
    /// The output of the inner state machine. A plain command always has one.
    pub fn into_output(self) -> Option<O> {
        match self {
            Self::Applied(output) | Self::Repeated(output) => Some(output),
            Self::Opened(_) | Self::Done | Self::Refused(_) => None,
        }
    }
}

/// Why the sessions of a state machine cannot be loaded.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SessionsError {
    /// The state machine cannot commit its sessions together with its data. After a crash, the state would hold
    /// commands without their answers. Correct the program.
    #[error(
        "a state machine with its own data needs a `session_store`, and a store needs `applies_in_batches`"
    )]
    NotInOneCommit,
    /// The store could not be read.
    #[error("the records of sessions cannot be read")]
    Store(#[source] ApplyError),
    /// The records are damaged. Replace the member.
    #[error("the records of sessions are damaged")]
    Damaged,
    /// The snapshot was written without sessions. Add them with [`Sessions::from_level`].
    #[error(
        "the snapshot has no sessions: a service that ran without them needs `Sessions::from_level`"
    )]
    NotInSnapshot,
}

oarlock_logstore::debug_as_message!(SessionsError);

/// A state machine with sessions: a [`Request`] takes effect once, and every retry gets the answer of the attempt that
/// took effect.
#[derive(Debug)]
pub struct Sessions<M> {
    inner: M,
    table: SessionTable,
    first_level: u32,
    level: u32,
    /// Whether the inner state machine or its store was used since the last end of a batch.
    has_batch: bool,
}

impl<M: SessionMachine> Sessions<M> {
    /// Adds sessions to the state machine of a new service.
    ///
    /// # Errors
    /// [`SessionsError`], only for a state machine with its own data.
    pub fn new(inner: M) -> Result<Self, SessionsError> {
        Self::from_level(inner, 0)
    }

    /// Adds sessions to a service that has run without them, from a new [machine level](StateMachine::max_level) on.
    /// Below that level, commands and snapshots are those of `inner` alone, so the service can be upgraded member by
    /// member. Call `NodeHandle::wait_machine_level` before you open a session.
    ///
    /// `first_level` decides what the entries of the log mean, as [`apply`](StateMachine::apply) does. So it is a
    /// constant of the program, the same in all its later versions, and never a setting.
    ///
    /// # Errors
    /// As for [`new`](Self::new).
    pub fn from_level(mut inner: M, first_level: u32) -> Result<Self, SessionsError> {
        let has_data = inner.keeps_own_data() || inner.applied_index() > 0;
        let has_batches = inner.applies_in_batches();
        let table = match inner.session_store() {
            Some(store) if has_batches => load(store)?,
            None if !has_data => SessionTable::default(),
            _ => return Err(SessionsError::NotInOneCommit),
        };
        Ok(Self { inner, table, first_level, level: 0, has_batch: false })
    }

    /// The inner state machine.
    pub const fn inner(&self) -> &M {
        &self.inner
    }

    /// Returns the inner state machine.
    pub fn into_inner(self) -> M {
        self.inner
    }

    const fn is_active(&self) -> bool {
        self.level >= self.first_level
    }

    /// Changes nothing. It takes `&mut self` only because `session_store` does.
    fn is_in_snapshots(&mut self) -> bool {
        self.is_active() && self.inner.session_store().is_none()
    }

    /// Fails if the inner state machine turns out to be durable without a store. An empty one does not show that.
    fn check_one_commit(&mut self) -> Result<(), SessionsError> {
        let loses_answers = self.is_in_snapshots() && self.inner.applied_index() > 0;
        if loses_answers { Err(SessionsError::NotInOneCommit) } else { Ok(()) }
    }

    fn decode(&self, data: &Bytes) -> Option<SessionCommand> {
        if self.is_active() {
            SessionCommand::decode(data)
        } else {
            Some(SessionCommand::Plain(data.clone()))
        }
    }

    fn apply_inner(
        &mut self,
        entry: &Committed<'_>,
        data: &Bytes,
    ) -> Result<M::Output, ApplyError> {
        self.has_batch = true;
        self.inner.apply(&Committed { data, ..*entry })
    }

    fn apply_once(
        &mut self,
        entry: &Committed<'_>,
        request: &Request,
    ) -> Result<Outcome<M::Output>, ApplyError> {
        match self.table.answer_to(request) {
            Err(refusal) => Ok(Outcome::Refused(refusal)),
            Ok(Some(first)) => self.inner.decode_output(first).map(Outcome::Repeated),
            Ok(None) => {
                let output = self.apply_inner(entry, &request.data)?;
                let answer = Bytes::copy_from_slice(&self.inner.encode_output(&output));
                self.table.keep(request, answer);
                Ok(Outcome::Applied(output))
            }
        }
    }
}

impl<M: SessionMachine> StateMachine for Sessions<M> {
    type Output = Outcome<M::Output>;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Self::Output, ApplyError> {
        let outcome = match self.decode(entry.data) {
            None => Outcome::Refused(Refusal::Malformed),
            Some(SessionCommand::Plain(data)) => Outcome::Applied(self.apply_inner(entry, &data)?),
            Some(SessionCommand::Request(request)) => self.apply_once(entry, &request)?,
            Some(SessionCommand::Open(token)) => {
                let client = ClientId::new(entry.index, token);
                self.table.open(client);
                Outcome::Opened(client)
            }
            Some(SessionCommand::Close(client)) => {
                self.table.close(client);
                Outcome::Done
            }
            Some(SessionCommand::Limits(limits)) => {
                self.table.set_limits(limits);
                Outcome::Done
            }
        };

        self.has_batch |= self.table.save(self.inner.session_store())?;
        self.check_one_commit()?;
        Ok(outcome)
    }

    fn apply_without_output(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        let Some(SessionCommand::Plain(data)) = self.decode(entry.data) else {
            return self.apply(entry).map(drop);
        };
        self.has_batch = true;
        self.inner.apply_without_output(&Committed { data: &data, ..*entry })
    }

    fn applies_in_batches(&self) -> bool {
        self.inner.applies_in_batches()
    }

    fn never_blocks(&self) -> bool {
        self.inner.never_blocks()
    }

    fn end_batch(&mut self, index: u64) -> Result<(), ApplyError> {
        // A batch of repeated and refused requests has changed nothing, and has begun no transaction.
        if self.has_batch {
            self.has_batch = false;
            self.inner.end_batch(index)?;
        }
        Ok(self.check_one_commit()?)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        let inner = self.inner.snapshot()?;
        if !self.is_in_snapshots() {
            return Ok(inner);
        }
        Ok(Box::new(SessionsView { table: self.table.clone(), inner }))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let records = if self.is_in_snapshots() { read_records(content)? } else { Vec::new() };
        let table = SessionTable::from_records(records).ok_or(SessionsError::Damaged)?;
        self.inner.restore(at, content)?;
        self.table = self.inner.session_store().map_or(Ok(table), load)?;
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        self.inner.applied_index()
    }

    fn keeps_own_data(&self) -> bool {
        self.inner.keeps_own_data()
    }

    fn flush(&mut self, index: u64) -> Result<(), ApplyError> {
        self.inner.flush(index)
    }

    fn size(&self) -> u64 {
        match self.inner.size() {
            0 => 0, // unknown
            inner => inner.saturating_add(self.table.bytes()),
        }
    }

    fn fingerprint(&mut self) -> Option<Fingerprint> {
        let inner = self.inner.fingerprint()?;
        let table = self.table.clone();
        Some(Box::new(move || {
            let mut records = crc32fast::Hasher::new(); // 0 without records, as before sessions were added
            for (key, value) in table.records() {
                records.update(&key);
                records.update(&value);
            }
            Some(inner()? ^ u64::from(records.finalize()))
        }))
    }

    fn max_level(&self) -> u32 {
        self.inner.max_level().max(self.first_level)
    }

    fn session_level(&self) -> u32 {
        self.first_level
    }

    fn level_changed(&mut self, level: u32) {
        self.level = level;
        self.inner.level_changed(level.min(self.inner.max_level()));
    }

    fn members_changed(&mut self, cluster: &Cluster) {
        self.inner.members_changed(cluster);
    }
}

fn load(store: &mut dyn SessionStore) -> Result<SessionTable, SessionsError> {
    let records = store.load().map_err(SessionsError::Store)?;
    SessionTable::from_records(records).ok_or(SessionsError::Damaged)
}

struct SessionsView {
    table: SessionTable,
    inner: Box<dyn SnapshotView>,
}

impl SnapshotView for SessionsView {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&MAGIC)?;
        to.write_all(&(self.table.records().count() as u64).to_le_bytes())?;
        for (key, value) in self.table.records() {
            to.write_all(&key)?;
            to.write_all(&(value.len() as u64).to_le_bytes())?;
            to.write_all(&value)?;
        }
        self.inner.write_to(to)
    }

    fn fault(&self) -> Option<String> {
        self.inner.fault()
    }
}

fn read_records(content: &mut dyn Read) -> Result<Vec<Record>, RestoreError> {
    if read_up_to(content, MAGIC.len() as u64)? != MAGIC {
        return Err(SessionsError::NotInSnapshot.into());
    }

    let count = u64::from_le_bytes(read_array(content)?);
    let mut records = Vec::new();
    for _ in 0..count {
        let key = read_array(content)?;
        let len = u64::from_le_bytes(read_array(content)?);
        let value = read_up_to(content, len)?;
        if value.len() as u64 != len {
            return Err(SessionsError::Damaged.into());
        }
        records.push((key, value.into_boxed_slice().into()));
    }
    Ok(records)
}

fn read_array<const N: usize>(content: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    content.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Allocates by what arrives, so that a damaged length cannot exhaust the memory.
fn read_up_to(content: &mut dyn Read, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    content.take(len).read_to_end(&mut bytes)?;
    Ok(bytes)
}
