//! Rebuilds the groups from the records since the start of the last finished sweep.
//!
//! A group begins with its first table, creation or tombstone. Later tables come from unfinished sweeps. They are
//! redundant, so replay skips them (G3).

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    ops::ControlFlow,
};

use oarlock_wal::{EntryRef, Wal};

use crate::{
    Error,
    format::{Change, Input, Kind, Malformed, Owner},
    group::Group,
    journal::{cost, replay_start},
    table::decode_table,
};

const OTHER_MEMBER: Malformed = Malformed("it is not of its group's member");

/// The state of a group during replay.
enum Known {
    /// The group's table is not complete yet, so its other records are skipped. Holds the table's fragments so far, and
    /// the record number of the next fragment.
    Awaited(Vec<u8>, u64),
    Live(u64, Box<Group>),
}

pub(crate) struct Replayed {
    /// The groups, unsorted.
    pub(crate) groups: Vec<(Owner, Group)>,
    /// By group, the member that was removed.
    pub(crate) tombstones: BTreeMap<u64, u64>,
    /// The size of the records that were read.
    pub(crate) bytes: u64,
}

pub(crate) fn replay(wal: &Wal) -> Result<Replayed, Error> {
    let start = replay_start(wal);
    let end = wal.last_index() + 1;

    let mut groups = HashMap::new();
    let mut tombstones = BTreeMap::new();
    let mut bytes = 0;
    let flow = wal.without_maps().visit(start..end, |record| {
        bytes += cost(record.data);
        match apply(&mut groups, &mut tombstones, record) {
            Ok(()) => ControlFlow::Continue(()),
            Err(Malformed(what)) => {
                ControlFlow::Break(Error::Corrupt { record: record.index, what })
            }
        }
    })?;
    if let ControlFlow::Break(error) = flow {
        return Err(error);
    }

    let mut live = Vec::with_capacity(groups.len());
    for (group, known) in groups {
        let Known::Live(member, mut state) = known else {
            return Err(Error::Corrupt { record: start, what: "its sweep lacks a table" });
        };
        state.extents.shrink_to_fit();
        live.push((Owner { group, member }, *state));
    }
    Ok(Replayed { groups: live, tombstones, bytes })
}

fn apply(
    groups: &mut HashMap<u64, Known>,
    tombstones: &mut BTreeMap<u64, u64>,
    record: EntryRef<'_>,
) -> Result<(), Malformed> {
    let kind = Kind::from_number(record.kind)?;
    let mut input = Input(record.data);
    let Owner { group, member } = Owner::decode(&mut input)?;

    if kind == Kind::Remove {
        let own = match groups.remove(&group) {
            Some(Known::Live(own, _)) => own,
            _ => member,
        };
        let last = *tombstones.entry(group).or_insert(own);
        return if last == member { Ok(()) } else { Err(OTHER_MEMBER) };
    }

    let known = match groups.entry(group) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(place) => match tombstones.remove(&group) {
            Some(last) if kind != Kind::Create || member <= last => return Err(OTHER_MEMBER),
            _ => place.insert(Known::Awaited(Vec::new(), 0)),
        },
    };

    match (kind, &mut *known) {
        (Kind::Batch, Known::Live(own, state)) if *own == member => {
            state.extents.reserve(1); // doubling copies less, and replay frees the spare capacity at its end
            state.apply(Change::decode(&mut input)?, record.index, cost(record.data) as u32)?;
        }
        (Kind::Copy, Known::Live(own, state)) if *own == member => {
            let span = Change::decode(&mut input)?.entries.ok_or(Malformed("it copies nothing"))?;
            state.adopt(span, record.index, cost(record.data) as u32)?;
        }
        (Kind::Create, Known::Awaited(..)) => *known = Known::Live(member, Box::default()),
        (Kind::TablePart | Kind::Table, Known::Awaited(table, next)) => {
            if !table.is_empty() && *next != record.index {
                return Err(Malformed("it does not continue its table"));
            }
            table.extend_from_slice(input.0);
            *next = record.index + 1;
            if kind == Kind::Table {
                *known = Known::Live(member, Box::new(decode_table(table, record.index)?));
            }
        }
        (Kind::Batch | Kind::Copy, Known::Awaited(..)) => {}
        (Kind::TablePart | Kind::Table, Known::Live(own, _)) if *own == member => {}
        _ => return Err(OTHER_MEMBER),
    }
    Ok(())
}
