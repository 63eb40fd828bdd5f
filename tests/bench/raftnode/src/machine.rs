//! The smallest state machine: a counter.

use std::io;

use oarlock_raftnode::{
    ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine,
};

/// Counts the applied entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counter {
    count: u64,
    never_blocks: bool,
}

impl Counter {
    /// A counter that declares whether it `never_blocks`.
    pub(crate) const fn new(never_blocks: bool) -> Self {
        Self { count: 0, never_blocks }
    }
}

impl StateMachine for Counter {
    type Output = u64;

    fn apply(&mut self, _: &Committed<'_>) -> Result<u64, ApplyError> {
        self.count += 1;
        Ok(self.count)
    }

    fn never_blocks(&self) -> bool {
        self.never_blocks
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        self.count = u64::from_be_bytes(bytes.as_slice().try_into()?);
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

impl SnapshotView for Counter {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&self.count.to_be_bytes())
    }
}
