//! Copies another `Storage` into a new log. The log's last record replaces the metadata that keeps it from opening.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::path::Path;

use oarlock_wal::{self as wal, Batch, EntryId, ImportPace, SnapshotMark, Wal};
use raft::eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
use raft::eraftpb::{ConfState, HardState, Snapshot};
use raft::{Config, GetEntriesContext, Storage, StorageError};

use crate::metadata::{IMPORTING, Metadata};
use crate::snapshots::write_file;
use crate::{DiskStorage, Error, Options, entry};

/// The [steps](entry::steps) of the conf changes in a log, by index.
type Changes = BTreeMap<u64, Option<Vec<(u64, i32)>>>;

impl DiskStorage {
    /// Copies `source`, the store of the stopped member `config.id`, into `dir`: its hard state and its entries, a few
    /// at a time. Then start with [`open_existing`](Self::open_existing). The source is only read. An interrupted
    /// import never opens as a log, and can be repeated.
    ///
    /// **Never import as part of an ordinary start.** The source is stale once the member has run on this log. If the
    /// log is lost after that, the member needs a new id.
    ///
    /// - `config.applied` is the last index that your state machine has on disk, or 0 if it lives in memory.
    /// - `members` is the configuration at that index, which is the source's `ConfState` unless a conf change follows.
    ///   It is ignored if the log begins later, since the snapshot then names the members.
    /// - `snapshot` is your newest, with its data, if you have one. `Storage::snapshot` is never called, because many
    ///   stores invent its result. A snapshot that ends before the log begins is of no use, and is left out.
    ///
    /// If the source has forgotten the term before its first entry, as `MemStorage` does, the log begins one entry
    /// later. That entry must then be applied, or in the snapshot.
    ///
    /// # Errors
    /// [`Error::LogExists`] if `dir` has a log that is not empty, such as that of a finished import, and
    /// [`Error::LogMissing`] if it has the snapshots of a lost one. [`Error::SourceBehind`] and [`Error::Compacted`] if
    /// the source does not fit the applied index or the snapshot. [`Error::Source`] if it fails, is empty, has too
    /// old a term, still changes, contradicts the members, or has an unapplied conf change of an unknown type.
    /// [`Error::Log`] for an entry that exceeds a segment. Otherwise as [`create`](Self::create).
    pub fn import(
        dir: impl AsRef<Path>,
        config: &Config,
        source: &impl Storage,
        members: &ConfState,
        snapshot: Option<&Snapshot>,
    ) -> Result<(), Error> {
        Options::new().import(dir, config, source, members, snapshot)
    }
}

impl Options {
    /// As [`DiskStorage::import`], with these options.
    ///
    /// # Errors
    /// As [`DiskStorage::import`].
    pub fn import(
        &self,
        dir: impl AsRef<Path>,
        config: &Config,
        source: &impl Storage,
        members: &ConfState,
        snapshot: Option<&Snapshot>,
    ) -> Result<(), Error> {
        let dir = dir.as_ref();
        let plan = Plan::new(source, config.applied, members, snapshot)?;

        let log = self.unused_log(dir, config.id, IMPORTING)?;
        begin(&log, dir, plan.base)?;
        let changes = copy_entries(source, &log, plan.outline.last)?;

        let covered = plan.snapshot.map_or(0, |snapshot| id_of(snapshot).index);
        check_types(config.applied.max(covered), &changes)?;
        let stored = source.initial_state().map_err(unreadable)?.conf_state;
        let confs = plan.confs(&changes, &stored)?;

        let files = self.snapshots.clone().open(dir.join("snap"))?;
        if let Some(snapshot) = plan.snapshot {
            let id = id_of(snapshot);
            let mut file = files.create(id.index, id.term)?;
            file.hurry();
            write_file(file, &snapshot.data)?;
        }

        if Outline::of(source)? != plan.outline {
            return Err(Error::Source("it has changed meanwhile; stop the member first".into()));
        }
        let metadata =
            Metadata { member: config.id, empty_at: 0, snapshot: plan.snapshot.map(id_of), confs };
        let HardState { term, vote, .. } = plan.outline.hard_state;
        let hard_state = wal::HardState::new(term, vote, plan.commit);
        let _synced_by_close =
            log.append(&Batch::metadata(metadata.encode()).with_hard_state(hard_state))?;
        Ok(log.close()?)
    }
}

/// What a source says about itself.
#[derive(PartialEq)]
struct Outline {
    hard_state: HardState,
    first: u64,
    last: u64,
}

impl Outline {
    fn of(source: &impl Storage) -> Result<Self, Error> {
        Ok(Self {
            hard_state: source.initial_state().map_err(unreadable)?.hard_state,
            first: source.first_index().map_err(unreadable)?.max(1),
            last: source.last_index().map_err(unreadable)?,
        })
    }
}

/// What an import will store. It is checked before anything is created.
struct Plan<'a> {
    outline: Outline,
    /// The entry before the first that is copied.
    base: EntryId,
    commit: u64,
    snapshot: Option<&'a Snapshot>,
    /// The applied index and its members, if the log continues from there.
    members: Option<(u64, &'a ConfState)>,
}

impl<'a> Plan<'a> {
    fn new(
        source: &impl Storage,
        applied: u64,
        members: &'a ConfState,
        snapshot: Option<&'a Snapshot>,
    ) -> Result<Self, Error> {
        let outline = Outline::of(source)?;
        let covered = snapshot.map(id_of).unwrap_or_default();
        let reached = applied.max(covered.index);
        let commit = outline.hard_state.commit.max(reached);
        if commit > outline.last {
            return Err(Error::SourceBehind { index: commit });
        }
        if outline.last == 0 && outline.hard_state == HardState::default() {
            return Err(Error::Source(
                "it has no term, vote or entry; check its path. Only if this member has never run, call create instead"
                    .into(),
            ));
        }
        if reached < outline.first - 1 {
            return Err(Error::Compacted { applied, first: outline.first });
        }

        let base = base_of(source, outline.first, covered, reached)?;
        // A program may write entry 1 itself. Any later one is of a leader, whose term is stored before it commits.
        if outline.last > 1 && outline.hard_state.term < term_at(source, base, commit)?.max(1) {
            return Err(Error::Source(
                "its term is older than its entries; check where it reads the hard state from. If that is lost, \
                 remove the member, and add it under a new id"
                    .into(),
            ));
        }

        let snapshot = snapshot.filter(|_| covered.index >= base.index.max(1));
        if let Some(snapshot) = snapshot {
            if term_at(source, base, covered.index)? != covered.term {
                return Err(Error::SourceBehind { index: covered.index });
            }
            check_snapshot(snapshot, base, applied, outline.hard_state.commit)?;
        }

        if members.voters.is_empty() && continues_applied(base, applied) {
            return Err(Error::Source(format!(
                "no voters are given; name those at index {applied}"
            )));
        }
        let has_members = !members.voters.is_empty() || snapshot.is_none();
        let members = (applied >= base.index && has_members).then_some((applied, members));
        Ok(Self { outline, base, commit, snapshot, members })
    }

    /// The known configurations, each at the index from which it is in force. They must agree with each other, and
    /// with `stored`, the source's own, which holds at some index from theirs on (R7).
    fn confs(
        &self,
        changes: &Changes,
        stored: &ConfState,
    ) -> Result<BTreeMap<u64, ConfState>, Error> {
        let head = self.snapshot.map(Snapshot::get_metadata);
        let of_snapshot = head.map(|head| (head.index, head.get_conf_state()));

        let mut confs = BTreeMap::new();
        for (index, conf) in of_snapshot.into_iter().chain(self.members) {
            if !stored.voters.is_empty() && !agree([(index, conf), (u64::MAX, stored)], changes) {
                return Err(Error::Source(format!(
                    "its ConfState differs from the members given for index {index}, and no later conf change \
                     explains that; give the members at that index. If its ConfState is stale, store the newest there"
                )));
            }
            if let Some((covered, known)) = of_snapshot
                && !agree([(index, conf), (covered, known)], changes)
            {
                return Err(Error::Source(format!(
                    "the snapshot at index {covered} names other members than those given, and no conf change between \
                     them explains that; give the members at the applied index"
                )));
            }

            let since = changes.range(..=index).next_back().map_or(self.base.index, |(at, _)| *at);
            if conf.voters.is_empty() || confs.contains_key(&since) {
                continue; // the log or the snapshot names the members
            }
            if of_snapshot != Some((index, conf)) {
                check_not_too_new(index, conf, stored, changes)?;
            }
            confs.insert(since, conf.clone());
        }
        Ok(confs)
    }
}

/// The term of the source's entry `index`. The source may have forgotten that of `base`.
fn term_at(source: &impl Storage, base: EntryId, index: u64) -> Result<u64, Error> {
    if index == base.index { Ok(base.term) } else { source.term(index).map_err(unreadable) }
}

/// Whether the state machine has applied something, and a log that begins after `base` continues from there.
fn continues_applied(base: EntryId, applied: u64) -> bool {
    applied >= base.index.max(1)
}

/// Refuses a snapshot that names no voters, or that would empty a member's state. `commit` is the source's own.
fn check_snapshot(
    snapshot: &Snapshot,
    base: EntryId,
    applied: u64,
    commit: u64,
) -> Result<(), Error> {
    if snapshot.get_metadata().get_conf_state().voters.is_empty() {
        return Err(Error::Source("the snapshot names no voters; set its ConfState".into()));
    }

    // Only the state with which the log begins may be empty. `MemStorage` invents one at the commit index.
    let covered = id_of(snapshot);
    let may_be_invented = base.index >= commit;
    let is_first_state = covered == base && !continues_applied(base, applied) && !may_be_invented;
    let may_be_empty = covered.index == 1 || is_first_state;
    if !snapshot.data.is_empty() || may_be_empty {
        return Ok(());
    }

    let advice = if applied >= base.index {
        "None".into()
    } else if may_be_invented {
        "one with your state, or, if that is empty, this one once the member has committed a later entry".into()
    } else {
        format!("one with your state, or one at index {} if that was empty there", base.index)
    };
    Err(Error::Source(format!(
        "the snapshot has no data, and would empty a member's state; pass {advice}"
    )))
}

/// Refuses a conf change of an unknown type after `reached`, since its effect on the members cannot be checked.
fn check_types(reached: u64, changes: &Changes) -> Result<(), Error> {
    let known = [AddNode, RemoveNode, AddLearnerNode].map(|kind| kind as i32);
    for (index, steps) in changes.range((Excluded(reached), Unbounded)) {
        if let Some((_, kind)) = steps.iter().flatten().find(|(_, kind)| !known.contains(kind)) {
            return Err(Error::Source(format!(
                "its conf change at index {index} has the unknown type {kind}; let the member apply that change on the \
                 old store. Then import with that applied index, or if your state is in memory, with a snapshot of it \
                 and no members"
            )));
        }
    }
    Ok(())
}

/// Whether the conf changes between two configurations, each with its index, assign every role that is new.
fn agree(mut confs: [(u64, &ConfState); 2], changes: &Changes) -> bool {
    confs.sort_by_key(|(index, _)| *index);
    let [(from, older), (to, newer)] = confs;
    let between = changes.range((Excluded(from), Included(to)));
    if between.clone().next().is_none() {
        return roles(older) == roles(newer);
    }

    let mut assigned = BTreeSet::<(u64, i32)>::new();
    for (_, steps) in between {
        let Some(steps) = steps else { return true }; // it may assign any role
        assigned.extend(steps);
    }
    let mut ids = roles(older).into_iter().chain(roles(newer)).flatten();
    ids.all(|id| role(older, id) == role(newer, id) || assigned.contains(&(*id, role(newer, id))))
}

/// Refuses members that have the result of a conf change after `applied`, which raft-rs would apply to them again.
fn check_not_too_new(
    applied: u64,
    given: &ConfState,
    stored: &ConfState,
    changes: &Changes,
) -> Result<(), Error> {
    let is_sources_own = roles(given) == roles(stored);
    let is_joint = !given.voters_outgoing.is_empty();
    // Many logs begin with changes that add the first voters once more. Such a change leaves the members as they are.
    let mut may_be_bootstrap = applied == 0;
    // While a log only adds and removes single voters, the first change of each tells whether it is a founder.
    let mut tells_founders = applied == 0;
    let mut named = BTreeSet::new();

    for (position, (index, steps)) in changes.range(applied + 1..).enumerate() {
        let Some(steps) = steps else { break };
        may_be_bootstrap &= steps.iter().all(|(_, kind)| *kind == AddNode as i32);
        tells_founders &= matches!(steps[..], [(_, kind)] if kind != AddLearnerNode as i32);

        // A change may restore an earlier role. But the source's own members may be those after any later change.
        let may_restore =
            (!is_sources_own || tells_founders) && steps.iter().any(|(id, _)| named.contains(id));
        named.extend(steps.iter().map(|(id, _)| *id));

        let ends_joint = steps.is_empty();
        let has_result = !ends_joint && steps.iter().all(|(id, kind)| role(given, id) == *kind);
        let contradicts_joint = position == 0 && is_joint != ends_joint;
        let seems_applied = has_result && !may_restore && !may_be_bootstrap;
        if contradicts_joint || seems_applied {
            return Err(Error::Source(format!(
                "the given members do not seem to precede its conf change at index {index}; give those at index \
                 {applied}. If these are right, let the member apply that change on the old store. Then import with \
                 that applied index, or if your state is in memory, with a snapshot of it and no members"
            )));
        }
    }
    Ok(())
}

/// The `ConfChangeType` that gives `id` its role, once a joint configuration has ended.
fn role(conf: &ConfState, id: &u64) -> i32 {
    if conf.voters.contains(id) {
        AddNode as i32
    } else if conf.learners.contains(id) || conf.learners_next.contains(id) {
        AddLearnerNode as i32
    } else {
        RemoveNode as i32
    }
}

fn roles(conf: &ConfState) -> [BTreeSet<&u64>; 4] {
    [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next]
        .map(BTreeSet::from_iter)
}

fn id_of(snapshot: &Snapshot) -> EntryId {
    EntryId::new(snapshot.get_metadata().index, snapshot.get_metadata().term)
}

fn unreadable(error: raft::Error) -> Error {
    Error::Source(format!("reading it fails with \"{error}\"; mend that, and import again"))
}

/// The entry after which the copy begins. The state machine or its snapshot has the entries up to `reached`.
fn base_of(
    source: &impl Storage,
    first: u64,
    covered: EntryId,
    reached: u64,
) -> Result<EntryId, Error> {
    let index = first - 1;
    if index == 0 {
        return Ok(EntryId::default());
    }
    match source.term(index) {
        Ok(0) | Err(raft::Error::Store(StorageError::Compacted | StorageError::Unavailable)) => {}
        term => return Ok(EntryId::new(index, term.map_err(unreadable)?)),
    }

    if covered.index == index {
        return Ok(covered);
    }
    if reached < first {
        return Err(Error::Source(format!(
            "it has forgotten the term of entry {index}; pass a snapshot at that index, or let the member apply one \
             more entry"
        )));
    }
    Ok(EntryId::new(first, source.term(first).map_err(unreadable)?))
}

/// Marks the log as unfinished, drops what an earlier attempt has copied, and lets it begin after `base`.
fn begin(log: &Wal, dir: &Path, base: EntryId) -> Result<(), Error> {
    if log.snapshot().is_some_and(|mark| mark.index > base.index) {
        return Err(Error::Source(format!(
            "it begins before the source of the unfinished import in {}; if it is the right one, delete that import",
            dir.display()
        )));
    }

    let mark = SnapshotMark::new(base.index, base.term, "");
    let _synced_by_release =
        log.append_replacing(&Batch::metadata(IMPORTING).with_install(mark))?;
    log.release(base.index + 1)?;
    Ok(())
}

/// Appends the source's entries up to `last`. Returns the conf changes among them.
fn copy_entries(source: &impl Storage, log: &Wal, last: u64) -> Result<Changes, Error> {
    let mut changes = Changes::new();
    let mut pace = ImportPace::default();
    while log.last_index() < last {
        let low = log.last_index() + 1;
        let high = low.saturating_add(pace.next_read()).min(last.saturating_add(1));
        let read =
            source.entries(low, high, ImportPace::READ_BYTES, GetEntriesContext::empty(false));

        let mut records = Vec::new();
        for (index, entry) in (low..high).zip(read.map_err(unreadable)?) {
            if entry.index != index {
                break;
            }
            let record = entry::encode(&entry);
            if entry::is_conf_change(record.kind) {
                changes.insert(index, entry::steps(&entry));
            }
            records.push(record);
        }
        if records.is_empty() {
            return Err(Error::Source(format!(
                "it has a hole at entry {low}; replace this member"
            )));
        }

        append_all(log, &records)?;
        pace.note_copied(records.iter().map(|record| record.data.len() as u64));
        if pace.is_sync_due() {
            log.sync()?;
            pace.note_synced();
        }
    }
    Ok(changes)
}

/// Appends `records` in as many batches as the log's limit needs.
fn append_all(log: &Wal, mut records: &[wal::Entry]) -> Result<(), Error> {
    while !records.is_empty() {
        let (batch, rest) = records.split_at(log.next_batch_len(records));
        let _ = log.append(&Batch::of(batch))?;
        records = rest;
    }
    Ok(())
}
