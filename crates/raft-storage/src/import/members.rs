//! Compares the members that an import is given with the conf changes in its log.
//!
//! A program may skip a committed change, and the `ConfState` of its store may be stale. So neither refuses the members
//! alone, and each refusal says how to go on if they are right.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_wal::Wal;
use raft::eraftpb::{ConfState, Entry, EntryType, SnapshotMetadata};

use super::roles;
use crate::{Error, entry};

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Voter,
    Absent,
    Learner,
}

/// The role of `id` once a joint configuration has ended.
fn role(conf: &ConfState, id: u64) -> Role {
    if conf.voters.contains(&id) {
        Role::Voter
    } else if conf.learners.contains(&id) || conf.learners_next.contains(&id) {
        Role::Learner
    } else {
        Role::Absent
    }
}

/// The roles that one conf change assigns, by member.
type Change = BTreeMap<u64, Role>;

/// The conf changes of a log, by index.
pub(super) struct Changes(BTreeMap<u64, Change>);

impl Changes {
    /// Returns `None` if the program encodes its conf changes in a way of its own.
    pub(super) fn read(log: &Wal, indexes: &BTreeSet<u64>) -> Result<Option<Self>, Error> {
        let mut changes = BTreeMap::new();
        for &index in indexes {
            let Some(change) = entry::decode(log.entry(index)?).as_ref().and_then(decode) else {
                return Ok(None);
            };
            changes.insert(index, change);
        }
        Ok(Some(Self(changes)))
    }

    /// Refuses `given` as the members at `applied` if the snapshot or the source's `ConfState` speaks against them.
    pub(super) fn check(
        &self,
        applied: u64,
        given: &ConfState,
        stored: &ConfState,
        snapshot: Option<&SnapshotMetadata>,
    ) -> Result<(), Error> {
        if let Some(head) = snapshot {
            let (low, high) = (applied.min(head.index), applied.max(head.index));
            let between = self.0.range(low + 1..high + 1);
            let changed: BTreeSet<_> = between.flat_map(|(_, change)| change.keys()).collect();
            let known = head.get_conf_state();
            for &id in roles(given).into_iter().chain(roles(known)).flatten() {
                if role(given, id) != role(known, id) && !changed.contains(&id) {
                    return Err(Error::Source(format!(
                        "the snapshot and the given members differ in member {id}, which no conf change between them \
                         names; give the members at index {applied}"
                    )));
                }
            }
            if changed.is_empty() {
                return Ok(()); // the snapshot confirms them
            }
        }
        if stored.voters.is_empty() {
            Ok(())
        } else if roles(given) == roles(stored) {
            self.check_not_too_new(applied, given)
        } else {
            self.check_not_too_old(applied, given, stored)
        }
    }

    /// Refuses members that lack an applied change whose result the source has stored.
    fn check_not_too_old(
        &self,
        applied: u64,
        given: &ConfState,
        stored: &ConfState,
    ) -> Result<(), Error> {
        let mut seen = BTreeSet::new();
        for (&index, change) in self.0.iter().rev() {
            for (&id, &assigned) in change {
                let is_in_force = seen.insert(id) && index <= applied;
                if is_in_force && role(stored, id) == assigned && role(given, id) != assigned {
                    return Err(Error::Source(format!(
                        "its ConfState and its conf change at index {index} contradict the given members about \
                         member {id}; give those at index {applied}. If they are right because your program has \
                         skipped that change, store them as the source's ConfState, and import again"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Refuses the source's newest members if they already have the result of the next change.
    fn check_not_too_new(&self, applied: u64, given: &ConfState) -> Result<(), Error> {
        let mut later = self.0.range(applied + 1..);
        let Some((index, change)) = later.find(|(_, change)| !change.is_empty()) else {
            return Ok(());
        };
        // Many programs begin their log with changes that add the first members once more.
        let may_be_bootstrap = applied == 0 && !change.values().any(|it| *it == Role::Absent);
        let has_result = change.iter().all(|(id, assigned)| role(given, *id) == *assigned);
        if has_result && !may_be_bootstrap {
            return Err(Error::Source(format!(
                "the given members already have the result of its conf change at index {index}; give those at index \
                 {applied}. If they are right because that change has no effect, let the member apply it on the old \
                 store. Then import with that applied index, or if your state is in memory, with a snapshot of it and \
                 no members"
            )));
        }
        Ok(())
    }
}

/// Reads a `ConfChange` or a `ConfChangeV2`. raft-rs exports the decoder of neither of its codecs.
fn decode(entry: &Entry) -> Option<Change> {
    // The numbers are those of the fields in raft-rs's `eraftpb.proto`.
    let (steps, type_field, id_field) = if entry.get_entry_type() == EntryType::EntryConfChange {
        (vec![&entry.data[..]], 2, 3)
    } else {
        (values(&entry.data, 2)?, 1, 2)
    };
    let mut change = Change::new();
    for step in steps {
        let number = |field| values(step, field)?.pop().map_or(Some(0), |mut it| varint(&mut it));
        let assigned = match number(type_field)? {
            0 => Role::Voter,
            1 => Role::Absent,
            2 => Role::Learner,
            _ => return None,
        };
        change.insert(number(id_field)?, assigned);
    }
    change.remove(&0); // raft-rs ignores this id
    Some(change)
}

/// The encoded values of `field` in a protobuf message that has only varints and length-delimited fields.
fn values(mut message: &[u8], field: u64) -> Option<Vec<&[u8]>> {
    let mut found = Vec::new();
    while !message.is_empty() {
        let tag = varint(&mut message)?;
        let len = match tag & 7 {
            0 => varint_len(message)?,
            2 => usize::try_from(varint(&mut message)?).ok()?,
            _ => return None,
        };
        let value = message.split_off(..len)?;
        if tag >> 3 == field {
            found.push(value);
        }
    }
    Some(found)
}

fn varint_len(bytes: &[u8]) -> Option<usize> {
    Some(bytes.iter().position(|byte| *byte < 0x80)? + 1)
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let digits = bytes.split_off(..varint_len(bytes)?)?;
    Some(digits.iter().rfold(0, |high, digit| (high << 7) | u64::from(digit & 0x7f)))
}
