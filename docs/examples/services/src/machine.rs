//! A state machine for any state in memory, with commands, outputs and snapshots as JSON.

use std::{io, path::PathBuf, sync::Arc, thread, time::Duration};

use oarlock_raftnode::sessions::SessionMachine;
use oarlock_raftnode::{
    ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine,
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

/// The answer to a command, or the reason for its refusal.
pub type Output = Result<Value, String>;

/// The replicated state of a service.
pub trait State: Clone + Default + Serialize + DeserializeOwned + Send + 'static {
    type Command: Serialize + DeserializeOwned;

    /// Runs on every member, so it must not use clocks, randomness or the order of a hash map.
    fn apply(&mut self, command: Self::Command) -> Output;
}

/// The apply thread changes the state, and tasks read it. The lock is never held across I/O or an `await`.
pub type Shared<S> = Arc<Mutex<S>>;

/// The bytes of a command or an output.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("commands and outputs consist of strings and numbers")
}

/// Connects a [`State`] to the node.
#[derive(Debug)]
pub struct Machine<S> {
    state: Shared<S>,
    hold_restores: Option<PathBuf>,
}

impl<S> Machine<S> {
    pub fn new(state: Shared<S>, hold_restores: Option<PathBuf>) -> Self {
        Self { state, hold_restores }
    }
}

impl<S: State> StateMachine for Machine<S> {
    type Output = Output;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Output, ApplyError> {
        // Only `encode` writes commands, so an unreadable command is from another program or version.
        // Skipping it would let this member diverge; the error ends the node instead.
        let command = serde_json::from_slice(entry.data)?;
        Ok(self.state.lock().apply(command))
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(View(self.state.lock().clone()))) // a large state would share structure instead
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        let restored = serde_json::from_reader(io::BufReader::new(content))?;
        while self.hold_restores.as_ref().is_some_and(|file| file.exists()) {
            thread::sleep(Duration::from_millis(20)); // for experiments: leave this out of a real service
        }
        *self.state.lock() = restored;
        Ok(())
    }
}

impl<S: State> SessionMachine for Machine<S> {
    fn encode_output(&self, output: &Output) -> Vec<u8> {
        encode(output)
    }

    fn decode_output(&self, bytes: &[u8]) -> Result<Output, ApplyError> {
        Ok(serde_json::from_slice(bytes)?)
    }
}

struct View<S>(S);

impl<S: State> SnapshotView for View<S> {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&serde_json::to_vec(&self.0)?)
    }
}
