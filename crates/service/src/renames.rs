//! Keeps a renamed field from losing its value in an old program, which skips the new name without a word (V8).
//!
//! Only stored data of the old version shows a rename: an alias reads a name that is no longer written.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::RwLock;

use crate::Service;
use crate::codec::{self, Upgrade};
use crate::migration::Versions;

/// What the data that a member has read shows about its new version.
#[derive(Default)]
pub(crate) struct Renames {
    has_read_snapshot: AtomicBool,
    is_in_state: AtomicBool,
    is_in_command: AtomicBool,
    /// Whether an old program would take a new field of the state for data.
    has_exposed_field: AtomicBool,
    /// The fields and variants around each value of a command that is now written as another kind of value.
    changed_kinds: RwLock<BTreeSet<Vec<String>>>,
}

impl Renames {
    pub(crate) fn note_state(&self, has_alias: bool, has_exposed_field: bool) {
        self.has_exposed_field.fetch_or(has_exposed_field && !has_alias, Relaxed);
        self.has_read_snapshot.store(true, Relaxed);
        self.is_in_state.fetch_or(has_alias, Relaxed);
    }

    pub(crate) fn note_command(&self, upgrade: &Upgrade) {
        if upgrade.findings.has_alias {
            self.is_in_command.store(true, Relaxed);
        }
        if !upgrade.changed_kinds.is_empty() {
            self.changed_kinds.write().extend(upgrade.changed_kinds.iter().cloned());
        }
    }

    /// The version that a new command needs, whatever `Service::version` says.
    pub(crate) fn version_of<S: Service>(&self, command: &S::Command) -> u32 {
        // An alias holds back every command. A changed kind holds back only the commands that have the fields and
        // variants around that value (V8).
        let has_alias = self.is_in_state.load(Relaxed) || self.is_in_command.load(Relaxed);
        if has_alias || self.has_changed_kind::<S>(command) { S::VERSION } else { 0 }
    }

    /// Whether `command` has all the fields and variants around a value whose kind has changed.
    fn has_changed_kind<S: Service>(&self, command: &S::Command) -> bool {
        let changed = self.changed_kinds.read();
        !changed.is_empty()
            && codec::outline_of(command).is_ok_and(|outline| {
                changed.iter().any(|names| names.iter().all(|name| outline.has_name(name)))
            })
    }

    /// Whether an old program must not read the state. A command's fields often end up there.
    pub(crate) fn needs_new_reader<S: Service>(&self, versions: &Versions) -> bool {
        self.is_in_state.load(Relaxed)
            || self.is_in_command.load(Relaxed)
            || self.holds_snapshots::<S>(versions)
    }

    /// Whether an old program may still read the state, and might misread it: a new field is exposed, or the state is
    /// built from old commands alone, so that a renamed field would not show.
    pub(crate) fn holds_snapshots<S: Service>(&self, versions: &Versions) -> bool {
        let is_unseen =
            versions.has_old_data.load(Relaxed) && !self.has_read_snapshot.load(Relaxed);
        versions.level() < S::VERSION && (is_unseen || self.has_exposed_field.load(Relaxed))
    }
}
