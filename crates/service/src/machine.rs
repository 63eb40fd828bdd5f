//! A [`Service`] as a state machine, which shares its state with readers.

use std::io;
use std::sync::{Arc, RwLock};

use oarlock_raftnode::sessions::{Limits, SessionCommand, SessionMachine, Sessions};
use oarlock_raftnode::{
    ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine,
};

use crate::{Service, codec};

/// The standard library's lock, because its poisoning hides a state that a panic has left half changed.
pub(crate) type SharedState<S> = Arc<RwLock<S>>;

const ADVICE: &str =
    "start a program that reads it, and check `Service::VERSION` and `Service::version`";
const POISONED: &str = "`apply` has panicked before";

/// No limit in bytes: answers differ in length between versions, so members would forget a session, and refuse its
/// commands, at different entries (V6). Part of the initial state, so it never changes.
pub(crate) const SESSION_LIMITS: Limits = Limits::new(256, 1024, u64::MAX);

/// The longest answer that is kept for a repeated attempt, in bytes.
const MAX_KEPT_ANSWER: usize = 16 << 10;

/// The state machine of a member before its first entry, and the state in it.
pub(crate) fn new<S: Service>() -> (Sessions<Machine<S>>, SharedState<S>) {
    let state = SharedState::<S>::default();
    let machine = Sessions::new(Machine { state: Arc::clone(&state), version: 0 });
    let mut machine = machine.expect("it fails only with data of its own");
    let limits = SessionCommand::Limits(SESSION_LIMITS).encode();
    machine.apply(&Committed::new(0, 0, &limits)).expect("it does not reach the service");
    (machine, state)
}

pub(crate) struct Machine<S> {
    state: SharedState<S>,
    /// The version that all members have.
    version: u32,
}

impl<S: Service> StateMachine for Machine<S> {
    /// `None` for an answer that was not kept, or does not decode. An error there would end every member, for one
    /// caller's sake.
    type Output = Option<S::Output>;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Self::Output, ApplyError> {
        let command = codec::decode_command::<S>(entry.data)
            .map_err(|error| format!("the command cannot be read: {error}; {ADVICE}"))?;
        Ok(Some(self.state.write().map_err(|_| POISONED)?.apply(command)))
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        let state = self.state.read().map_err(|_| POISONED)?.clone();
        Ok(Box::new(View { state: Some(state), version: self.version }))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        let mut state = codec::decode_state(&bytes)
            .map_err(|error| format!("the state cannot be read: {error}; {ADVICE}"))?;
        std::mem::swap(&mut *self.state.write().map_err(|_| POISONED)?, &mut state);
        Ok(()) // the old state is dropped here, while readers go on
    }

    fn max_level(&self) -> u32 {
        S::VERSION
    }

    fn level_changed(&mut self, level: u32) {
        self.version = level;
    }
}

impl<S: Service> SessionMachine for Machine<S> {
    fn encode_output(&self, output: &Self::Output) -> Vec<u8> {
        // No value is empty in MessagePack.
        let bytes = output.as_ref().and_then(|it| codec::encode_answer(it).ok());
        bytes.filter(|bytes| bytes.len() <= MAX_KEPT_ANSWER).unwrap_or_default()
    }

    fn decode_output(&self, bytes: &[u8]) -> Result<Self::Output, ApplyError> {
        Ok(codec::decode_answer(bytes).ok())
    }
}

/// A copy of the state, which is written once.
struct View<S> {
    state: Option<S>,
    version: u32,
}

impl<S: Service> SnapshotView for View<S> {
    /// Fails unless the snapshot can be read again, because the log would be released for it (V4).
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        let state = self.state.take().ok_or_else(|| io::Error::other("it was written before"))?;
        let encoded = codec::encode_state(&state, self.version);
        drop(state);
        let checked = encoded.and_then(|bytes| codec::decode_state::<S>(&bytes).map(|_| bytes));
        let unfit = |error| io::Error::other(format!("the state is unfit for serde: {error}"));
        to.write_all(&checked.map_err(unfit)?)
    }
}
