//! A state machine that appends each command to a text. It does not know where the log is kept.

use std::io::{self, Read, Write};

use oarlock_raftnode::{
    ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine,
};

/// A text with one line for each command. The output of a command is the whole text.
#[derive(Clone, Debug, Default)]
pub struct Journal(String);

impl StateMachine for Journal {
    type Output = String;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<String, ApplyError> {
        self.0.push_str(&String::from_utf8_lossy(entry.data));
        self.0.push('\n');
        Ok(self.0.clone())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        self.0 = io::read_to_string(content)?;
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0 // the state is in memory, so each start builds it anew
    }
}

impl SnapshotView for Journal {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(self.0.as_bytes())
    }
}
