//! A model of a member's log with only the synced writes. The witness checks promises against the model, and each
//! start checks the real log against it.

use oarlock_logstore::{LogBatch, LogError, LogReader, LogStore, MemStore, SnapshotMark};

use super::{Error, Write};
use crate::witness::Witness;

#[derive(Default)]
pub struct LogModel {
    pub durable: MemStore,
    /// Appended since the last sync. A crash leaves any prefix of these.
    pub(super) in_doubt: Vec<Write>,
    /// Whether a fault of the disk has cut the last start short, so that the log may hold what the boot wrote.
    pub is_half_booted: bool,
}

impl LogModel {
    /// The model of a log that a boot has just made durable.
    pub(super) fn of(store: &dyn LogStore) -> Result<Self, LogError> {
        let state = store.state()?;
        let reader = store.reader();
        let mut durable = MemStore::new();

        let before = state.first_index - 1;
        if before > 0 {
            let term = reader.term(before)?;
            let install = SnapshotMark { index: before, term, ..SnapshotMark::default() };
            durable.append(&LogBatch { install: Some(install), ..LogBatch::default() })?;
        }

        let entries = reader.entries(state.first_index, state.last_index + 1, u64::MAX)?;
        durable.append(&LogBatch {
            metadata: Some(state.metadata),
            entries: &entries,
            hard_state: Some(state.hard_state),
            compact: state.snapshot,
            ..LogBatch::default()
        })?;
        durable.sync()?;
        Ok(Self { durable, ..Self::default() })
    }

    /// The real log was synced. Shows the writes to the witness.
    pub(super) fn sync(&mut self, id: u64, witness: &mut Witness) -> Result<(), Error> {
        for write in self.in_doubt.drain(..) {
            if let Write::Stage(persist) = &write {
                if let Some(hard_state) = &persist.hard_state {
                    witness.hard_state(id, &self.durable.state()?.hard_state, hard_state);
                }
                if let Some(first) = persist.entries.first() {
                    let installed = persist.install.as_ref().map(|mark| mark.term);
                    let before = installed.or_else(|| self.durable.term(first.index - 1).ok());
                    witness.entries(id, before.filter(|term| *term != 0), &persist.entries);
                }
            }
            if let Err(error) = write.append_to(&mut self.durable) {
                witness.violation(format!("{id}: the log takes what it should refuse: {error}"));
            }
        }
        Ok(self.durable.sync()?)
    }

    /// Whether a crash has left all synced writes in `store`, and a prefix of the others (W1, W2). Adds that prefix to
    /// the model.
    pub(super) fn explains(&mut self, store: &dyn LogStore) -> Result<bool, LogError> {
        let mut parts =
            self.in_doubt.iter().flat_map(|write| write.batch().parts(store.max_batch()));
        while !holds(store, &self.durable, self.is_half_booted)? {
            let Some(part) = parts.next() else { return Ok(false) };
            self.durable.append(&part)?;
        }
        Ok(true)
    }
}

/// Whether `store` has the content of `model`. With `more`, further entries may follow.
fn holds(store: &dyn LogStore, model: &MemStore, more: bool) -> Result<bool, LogError> {
    let real = store.state()?;
    let known = model.state()?;
    let real_mark = real.snapshot.as_ref().map(SnapshotMark::id);
    let known_mark = known.snapshot.as_ref().map(SnapshotMark::id);

    let is_same = real.hard_state == known.hard_state
        && real.last_index == known.last_index
        && real_mark == known_mark;
    let is_ahead = more && real.last_index >= known.last_index;
    if !(is_same || is_ahead) || real.first_index > known.first_index {
        return Ok(false);
    }

    let reader = store.reader();
    for index in known.first_index..=known.last_index {
        if reader.term(index)? != model.term(index)? {
            return Ok(false);
        }
    }
    Ok(true)
}
