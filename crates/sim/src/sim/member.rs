//! One member: its disk, a model of the synced log, and, while it runs, its core, log and state machine.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use oarlock_core::bootstrap::{Boot, Standalone, boot, is_initialised, record_own_data};
use oarlock_core::driver::admission;
use oarlock_core::{Config, Core, Fetch, Held, StartError, StateMachine};
use oarlock_logstore::{
    LogBatch, LogError, LogReader, LogStore, MemStore, SnapshotMark, WalOptions, WalStore,
};
use oarlock_membership::Cluster;
use oarlock_wal::testing::{SimDisk, Unsynced};

use super::compaction::Compaction;
use super::contacts::Contacts;
use super::coverage::Met;
use super::data_file::DataFile;
use super::events::Events;
use super::features::Features;
use super::fetches::Found;
use super::life::{Job, Life, Packet, Write};
use super::losses::{Loss, begin};
use super::recipients::Recipients;
use super::refusal::Refusal;
use super::replica::Replica;
use super::requests::draw_profile;
use super::rescue::{Rescued, preview_rescue, rescue_boot};
use super::trace::Trace;
use super::upgrade::Program;
use crate::witness::{Shadow, Witness, text};

/// Bytes of entries in memory: few, so that the log itself is read, too.
const CACHE: u64 = 1 << 10;

/// The smallest segment size that the log accepts, so that it rolls often.
const SEGMENT: u64 = 64 << 10;

/// The parts of the world that a member's step may use.
pub(super) struct StepContext<'a> {
    pub(super) witness: &'a mut Witness,
    pub(super) sent: &'a mut Vec<Packet>,
    pub(super) trace: &'a mut Trace,
    pub(super) features: &'a mut Features,
}

/// Where a starting state machine gets its data from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DataSource {
    /// The snapshot and the log alone.
    Log,
    OwnFile,
    /// An empty file, or an older copy of its own.
    WrongFile,
}

pub(super) struct Member<M: StateMachine> {
    pub(super) id: u64,
    pub(super) disk: SimDisk,
    /// A model of the log with everything that was synced.
    pub(super) durable: MemStore,
    /// The own data of its state machine.
    pub(super) data: DataFile,
    pub(super) data_source: DataSource,
    pub(super) how: Boot,
    pub(super) life: Option<Life<M>>,
    /// The life that a failing disk has just ended, until the witness has seen its last step.
    pub(super) ended: Option<Life<M>>,
    /// The program with which the member starts.
    pub(super) program: Program,
    /// The member did not start, because its program cannot read its log.
    pub(super) is_too_old: bool,
    /// Counts the starts, so that nothing meant for an earlier life reaches a later one.
    pub(super) lives: u64,
    /// Written in the last life, and perhaps on the disk.
    in_doubt: Vec<Write>,
    /// One of the disk's next operations will fail.
    pub(super) disk_fails: bool,
    /// Its disk has next to no room.
    pub(super) disk_is_full: bool,
    /// The loss of synced data that the disk has suffered, if any.
    pub(super) loss: Option<Loss>,
    /// Whether its log has never lost anything that was synced.
    pub(super) is_whole: bool,
    /// The member refuses to start on its disk, or was stopped. It has to be replaced.
    pub(super) is_refused: bool,
    /// An earlier copy of its disk, and the last entry in that.
    pub(super) copy: Option<(SimDisk, u64)>,
    /// The options of a rescue. Every later start passes them, but only the first one changes the log.
    pub(super) rescue: Option<Standalone>,
    /// How the last start has changed the history, if it was a rescue.
    pub(super) rescued: Option<Rescued>,
    /// The member's log says that it was removed, so it stays down.
    pub(super) gone: bool,
    /// The last start was cut short: the log may hold what it wrote.
    half_booted: bool,
}

/// How a member's log is opened.
pub(super) fn options(id: u64, disk: SimDisk) -> WalOptions {
    let options = WalOptions::new("/member").vfs(Arc::new(disk)).segment_size(SEGMENT);
    options.maintainer(false).log_id(id)
}

fn batch(write: &Write) -> LogBatch<'_> {
    match write {
        Write::Stage { persist, .. } => LogBatch {
            install: persist.install.clone(),
            entries: &persist.entries,
            hard_state: persist.hard_state.clone(),
            ..LogBatch::default()
        },
        Write::Mark(mark, _) => LogBatch { compact: Some(mark.clone()), ..LogBatch::default() },
    }
}

fn append(store: &mut dyn LogStore, write: &Write) -> Result<(), LogError> {
    batch(write).parts(store.max_batch()).try_for_each(|part| store.append(&part))
}

/// A synced copy of `store` in memory.
fn copy(store: &dyn LogStore) -> Result<MemStore, LogError> {
    let (state, reader, mut copy) = (store.state()?, store.reader(), MemStore::new());
    let before = state.first_index - 1;
    if before > 0 {
        let term = reader.term(before)?;
        let install = SnapshotMark { index: before, term, ..SnapshotMark::default() };
        copy.append(&LogBatch { install: Some(install), ..LogBatch::default() })?;
    }
    let entries = reader.entries(state.first_index, state.last_index + 1, u64::MAX)?;
    copy.append(&LogBatch {
        metadata: Some(state.metadata),
        entries: &entries,
        hard_state: Some(state.hard_state),
        compact: state.snapshot,
        ..LogBatch::default()
    })?;
    copy.sync()?;
    Ok(copy)
}

/// Whether `store` has the content of `model`. With `more`, further entries may follow.
fn holds(store: &dyn LogStore, model: &MemStore, more: bool) -> Result<bool, LogError> {
    let (real, known) = (store.state()?, model.state()?);
    let (reader, model) = (store.reader(), model.reader());
    let mark = |state: &oarlock_logstore::LogState| state.snapshot.as_ref().map(SnapshotMark::id);
    let same = real.hard_state == known.hard_state
        && real.last_index == known.last_index
        && mark(&real) == mark(&known);
    let later = more && real.last_index >= known.last_index;
    if !(same || later) || real.first_index > known.first_index {
        return Ok(false);
    }
    for index in known.first_index..=known.last_index {
        if reader.term(index)? != model.term(index)? {
            return Ok(false);
        }
    }
    Ok(true)
}

impl<M: StateMachine> Member<M> {
    pub(super) fn new(id: u64, how: Boot) -> Self {
        Self {
            id,
            disk: SimDisk::new(),
            durable: MemStore::new(),
            data: DataFile::new(),
            data_source: DataSource::Log,
            how,
            life: None,
            ended: None,
            program: Program::newest(0),
            is_too_old: false,
            lives: 0,
            in_doubt: Vec::new(),
            disk_fails: false,
            disk_is_full: false,
            loss: None,
            is_whole: true,
            is_refused: false,
            copy: None,
            rescue: None,
            rescued: None,
            gone: false,
            half_booted: false,
        }
    }

    /// The power fails, if it is still on, and comes back. The log and the own data lose unsynced writes independently.
    pub(super) fn reboot(&mut self, left: Unsynced, features: &mut Features) {
        self.disk = self.disk.reboot(left);
        let has_lost = features.are_on && self.data.cut_power(&mut features.random);
        features.coverage.count_if(Met::CommitsLost, has_lost);
    }

    /// Opens the log and starts the member. If the disk fails meanwhile, the member stays down and can be started
    /// again.
    pub(super) fn start(
        &mut self,
        machine: M,
        config: &Config,
        sync: bool,
        answers: &[Cluster],
        context: &mut StepContext<'_>,
    ) {
        self.lives += 1;
        self.disk_fails = false;
        self.is_too_old = false;
        let refusal = match self.try_start(machine, config, sync, answers, context) {
            Ok(life) => {
                self.half_booted = false;
                self.in_doubt.clear();
                self.life = Some(life);
                return self.pump(context);
            }
            Err(refusal) => refusal,
        };
        if self.disk.is_off() || self.disk_is_full && refusal.is_disk_full() {
            self.half_booted = true;
        } else if self.loss.is_some_and(|loss| refusal.is_right_after(loss)) {
            self.is_refused = true;
        } else if self.data_source == DataSource::WrongFile
            && matches!(refusal, Refusal::Start(StartError::StateMachineBehind { .. }))
        {
            context.features.coverage.count(Met::DataRefused);
        } else if self.is_too_old {
            // the operator gives it a newer program
        } else if context.witness.was_removed(self.id) {
            self.gone = true;
        } else {
            return context.witness.violation(format!("{} does not start: {refusal}", self.id));
        }
        context.trace.log(self.id, || format!("does not start: {refusal}"));
    }

    fn try_start(
        &mut self,
        machine: M,
        config: &Config,
        sync: bool,
        answers: &[Cluster],
        context: &mut StepContext<'_>,
    ) -> Result<Life<M>, Refusal> {
        let options = options(self.id, self.disk.clone()).unsafe_no_fsync(!sync);
        let mut store = options.open_or_create()?;
        self.is_whole &= self.compare(&store, context)?;
        let snapshots = store.snapshots();
        let initialised = is_initialised(&store)?;
        let applied = (self.data_source != DataSource::Log).then(|| machine.applied_index());
        let how = match self.rescue {
            _ if !initialised => begin(&self.how, self.loss, answers)?,
            Some(rescue) => {
                self.rescued = preview_rescue(self.id, &self.disk, rescue, applied, context)?;
                rescue_boot(rescue, applied)
            }
            None => Boot::Restart,
        };
        let mut recovered = boot(&mut store, &*snapshots, &how)?;
        if let Some(rescue) = &mut self.rescue {
            rescue.again = false;
        }
        recovered.promise(&mut store, config)?;
        let Program { reads, cap } = self.program;
        let config = &cap.map_or_else(|| config.clone(), |cap| config.clone().max_levels(cap));
        let gate = admission::gate(reads, config, recovered.rises());
        self.is_too_old = gate.is_err();
        let gate = gate?;
        let mut replica = Replica::new(machine, applied);
        if let Some(applied) = applied {
            recovered.check_applied(applied)?;
            context
                .features
                .coverage
                .count_if(Met::DataAhead, applied > recovered.hard_state.commit);
        }
        if replica.has_own_data {
            record_own_data(&mut store)?;
        }
        self.durable = copy(&store)?;
        if let Some(id) = recovered.snapshot_id() {
            replica.restore(&*snapshots, id)?;
            replica.show_state(self.id, context)?;
        }
        let view = recovered.view(store.reader(), CACHE)?;
        let core = Core::new(config, &recovered, view)?;
        if recovered.is_bare() && core.offered_snapshot().is_some() {
            context.witness.violation(format!("{} offers a head without content (O37)", self.id));
        }
        if let Some(members) = &mut replica.members {
            members.cluster = Arc::clone(core.cluster()); // a snapshot from before a rescue names another cluster
        }
        let (first, last, state) =
            (recovered.first_index, recovered.last_index, &recovered.hard_state);
        context.trace.log(self.id, || {
            let state = text::hard_state(state);
            format!("starts life {}: {state}, log {first}..{last}", recovered.incarnation)
        });
        Ok(Life {
            core,
            contacts: Contacts::new(&recovered, gate, self.program.is_first_release()),
            disk: self.disk.clone(),
            compaction: Compaction::new(config.clone(), &recovered),
            recipients: Recipients::default(),
            events: Events::default(),
            profile: context.features.are_on.then(|| draw_profile(&mut context.features.random)),
            held: Held::default(),
            log: Shadow::of(&store),
            store,
            snapshots,
            writes: VecDeque::new(),
            wrote: Vec::new(),
            reported: 0,
            disk_busy: false,
            stalled_for: 0,
            publishes_in: 0,
            fetches: Vec::new(),
            jobs: VecDeque::new(),
            applying: false,
            replica,
            commit: recovered.applied(),
            led: false,
            incarnation: recovered.incarnation,
            sequence: 0,
            waiting: BTreeMap::new(),
            reads: BTreeMap::new(),
            answers: Vec::new(),
            reads_served: Vec::new(),
            confirmed: Vec::new(),
        })
    }

    /// Checks that a crash has left all synced writes, and a prefix of the others (W1, W2). Returns `false` if a loss
    /// of the disk explains a difference.
    fn compare(
        &mut self,
        store: &WalStore,
        context: &mut StepContext<'_>,
    ) -> Result<bool, LogError> {
        let mut model = self.durable.clone();
        let limit = store.max_batch();
        let mut in_doubt = self.in_doubt.iter().flat_map(|write| batch(write).parts(limit));
        loop {
            if holds(store, &model, self.half_booted)? {
                return Ok(true);
            }
            match in_doubt.next() {
                Some(part) => model.append(&part)?,
                None => break,
            }
        }
        if self.half_booted && self.rescue.is_some() {
            return Ok(true); // it may have replaced the end of the log already
        }
        if self.loss.is_some() {
            return Ok(false);
        }
        let (is, was) = (store.state()?, self.durable.state()?);
        context.witness.violation(format!(
            "{}: after a crash the log is no prefix of what was written (W1, W2): {:?} {}..{}, synced were {:?} {}..{}",
            self.id, is.hard_state, is.first_index, is.last_index, was.hard_state, was.first_index, was.last_index
        ));
        Ok(true)
    }

    /// Ends the process. Its unsynced writes may or may not be on the disk.
    pub(super) fn end(&mut self) {
        if let Some(mut life) = self.life.take() {
            self.in_doubt = std::mem::take(&mut life.wrote);
            life.events.close();
            self.ended = Some(life);
        }
    }

    /// The process ends between two of its steps: the witness has seen it after the last one.
    pub(super) fn kill(&mut self) {
        self.end();
        self.ended = None;
    }

    /// Whether it runs and takes no part, because its log has lost entries.
    pub(super) fn is_in_quarantine(&self) -> bool {
        let core = self.life.as_ref().map(|life| &life.core);
        core.is_some_and(|core| !core.is_driven() && !core.is_removed())
    }

    /// Whether an error may be the disk's.
    fn may_fail(&self) -> bool {
        self.disk_fails || self.disk_is_full || self.loss.is_some() || self.disk.is_off()
    }

    /// Whether a snapshot may not have been written, which the node survives.
    pub(super) fn may_lack_snapshot(&self) -> bool {
        self.may_fail() && !self.disk.is_off()
    }

    /// Ends the member, because its disk failed. Without a fault of the disk there is no reason to fail.
    fn fail(&mut self, error: &dyn std::fmt::Display, context: &mut StepContext<'_>) {
        if !self.may_fail() {
            return context.witness.violation(format!("{}: {error}", self.id));
        }
        context.trace.log(self.id, || format!("ends: {error}"));
        self.is_refused |= self.loss == Some(Loss::Rot); // what it has met it would meet again
        self.end();
    }

    /// Appends all waiting writes. Returns whether they need a sync; `None` if the member has ended.
    pub(super) fn write(&mut self, context: &mut StepContext<'_>) -> Option<bool> {
        let life = self.life.as_mut()?;
        let mut must_sync = false;
        while let Some(write) = life.writes.pop_front() {
            if batch(&write).install.is_some()
                && let Err(error) = life.gap(Met::CutAfterAcceptance, context)
            {
                self.fail(&error, context);
                return None;
            }
            life.wrote.push(write.clone()); // first, for a crash may come in the middle
            if let Err(error) = append(&mut life.store, &write) {
                self.fail(&error, context);
                return None;
            }
            must_sync |= match &write {
                Write::Stage { persist, .. } => persist.must_sync,
                Write::Mark(..) => true,
            };
        }
        Some(must_sync)
    }

    /// Syncs the log if `must_sync`, and reports the writes to the core. Then, if `tidy`, does the log's background
    /// work.
    pub(super) fn sync(&mut self, must_sync: bool, tidy: bool, context: &mut StepContext<'_>) {
        let Some(life) = &mut self.life else { return };
        life.disk_busy = false;
        let done = if must_sync { life.store.sync() } else { Ok(()) };
        if let Err(error) = done {
            return self.fail(&error, context);
        }
        let news = life.wrote[life.reported..].to_vec();
        life.reported = life.wrote.len();
        if must_sync {
            life.reported = 0;
            for write in life.wrote.drain(..) {
                if let Err(error) = note(self.id, &mut self.durable, &write, context.witness) {
                    let what = format!("{}: the log takes what it should refuse: {error}", self.id);
                    return context.witness.violation(what);
                }
            }
        } // else only a commit index was written: it may be lost, and is reported all the same
        self.report(news, context);
        let Some(life) = &self.life else { return };
        let wal = life.store.wal();
        let tidied = if tidy {
            wal.prepare().and_then(|_| wal.finish_segment()).and_then(|_| wal.idle()).map(drop)
        } else {
            Ok(())
        };
        match tidied {
            // The written entries have their space. The next segment is prepared once there is room.
            Ok(()) | Err(oarlock_wal::Error::NoSpace { .. }) => {}
            Err(error) => self.fail(&error, context),
        }
    }

    fn report(&mut self, news: Vec<Write>, context: &mut StepContext<'_>) {
        for write in news {
            let Some(life) = &mut self.life else { return };
            match write {
                Write::Stage { persist, .. } => {
                    life.core.handle_persisted(persist.number);
                    life.release(self.id, &self.durable, context);
                }
                Write::Mark(mark, announcement) if context.features.are_on => {
                    if let Err(error) = life.snapshot_marked(mark, announcement, context) {
                        return self.fail(&error, context);
                    }
                }
                Write::Mark(mark, announcement) => {
                    context.trace.log(self.id, || format!("has a snapshot at {}", mark.index));
                    life.core.handle_snapshot_ready(mark, announcement);
                    if let Err(error) = self.compact() {
                        return self.fail(&error, context);
                    }
                }
            }
        }
        self.pump(context);
    }

    /// Releases superseded entries and snapshots in one step. Runs with all features use `compaction.rs` instead.
    fn compact(&mut self) -> Result<(), String> {
        let Some(life) = &mut self.life else { return Ok(()) };
        let index = life.core.superseded(None);
        let upto = life.core.handle_compact(index).map_err(|error| error.to_string())?;
        // The model first: if the log fails, it may have released a part already.
        self.durable.release(upto + 1).map_err(|error| error.to_string())?;
        life.store.release(upto + 1).map_err(|error| error.to_string())?;
        life.snapshots.purge(upto).map_err(|error| error.to_string())
    }

    /// Does the next job of the apply loop.
    pub(super) fn apply(&mut self, context: &mut StepContext<'_>) {
        let Some(life) = &mut self.life else { return };
        let Some(job) = life.jobs.pop_front() else { return };
        let done = match job {
            Job::Entry(entry) => life.apply_batch(self.id, entry, &self.durable, context),
            Job::Restore(restore) => {
                let index = restore.mark.index;
                let restored = life.restore(self.id, restore, context);
                let released = self.durable.release(index + 1).map_err(|error| error.to_string());
                restored.and(released)
            }
            Job::Notice(notice) => {
                life.compaction.take_notice(notice);
                Ok(())
            }
            Job::Snapshot if context.features.are_on => {
                life.compaction.is_wanted = true;
                Ok(())
            }
            Job::Snapshot => match life.replica.take_snapshot(&*life.snapshots) {
                Ok(taken) => {
                    let taken = taken.filter(|(mark, _)| life.core.takes_mark(mark.index));
                    let write = taken.map(|(mark, announcement)| Write::Mark(mark, announcement));
                    life.writes.extend(write);
                    Ok(())
                }
                Err(_) if self.may_lack_snapshot() => Ok(()), // another one is written later
                Err(error) => Err(error),
            },
        };
        let Some(life) = &mut self.life else { return };
        let done = done.and_then(|()| life.snapshot_if_due(context));
        self.finish_step(done, context);
    }

    /// Does what follows from a step, or ends the member if the step has failed.
    pub(super) fn finish_step(&mut self, done: Result<(), String>, context: &mut StepContext<'_>) {
        match done {
            Ok(()) => self.pump(context),
            Err(error) => self.fail(&error, context),
        }
    }

    /// Gives the core the result of a read of the log that it has asked for.
    pub(super) fn fetched(&mut self, fetch: Fetch, found: Found, context: &mut StepContext<'_>) {
        let Some(life) = &mut self.life else { return };
        match life.core.handle_fetched(fetch, found) {
            Ok(()) => self.pump(context),
            Err(error) => self.fail(&error, context),
        }
    }

    /// Does the node thread's work between two inputs.
    pub(super) fn pump(&mut self, context: &mut StepContext<'_>) {
        let Some(life) = &mut self.life else { return };
        if let Err(error) = life.pump(self.id, &self.durable, context) {
            self.fail(&error, context);
        }
    }

    /// Handles a packet. For a snapshot, returns whether the member has accepted it.
    pub(super) fn receive(
        &mut self,
        packet: Packet,
        context: &mut StepContext<'_>,
    ) -> Option<bool> {
        let is_snapshot = packet.content.is_some();
        let outcome = self.life.as_mut()?.receive(packet, context);
        let taken = match outcome {
            Ok(taken) => taken,
            Err(_) if is_snapshot && self.may_lack_snapshot() => Some(false), // it is sent again
            Err(error) => {
                self.fail(&error, context);
                return Some(false);
            }
        };
        self.pump(context);
        taken
    }
}

/// Adds a synced write to the model, and shows it to the witness.
fn note(
    id: u64,
    durable: &mut MemStore,
    write: &Write,
    witness: &mut Witness,
) -> Result<(), LogError> {
    if let Write::Stage { persist, .. } = write {
        if let Some(hard_state) = &persist.hard_state {
            witness.hard_state(id, &durable.state()?.hard_state, hard_state);
        }
        if let Some(first) = persist.entries.first() {
            let installed = persist.install.as_ref().map(|mark| mark.term);
            let before = installed.or_else(|| durable.term(first.index - 1).ok());
            witness.entries(id, before.filter(|term| *term != 0), &persist.entries);
        }
    }
    append(durable, write)?;
    durable.sync()
}
