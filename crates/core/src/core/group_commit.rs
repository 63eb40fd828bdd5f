//! Group commit: a leader holds its callers' commands back, so that they share one append and one sync on each member
//! (O35).
//!
//! Most callers propose again when they are answered. The first of them would find the disks idle and be synced alone,
//! and the others would follow in groups, each of which costs a sync on every member. So commands wait while the leader
//! syncs a batch, and then until that batch's callers are back. PostgreSQL's `commit_delay` is a fixed time with the
//! same purpose.
//!
//! Callers are not back in time if the followers are distant, or if their calls do not depend on answers. A wait in
//! vain therefore suspends the wait for callers.
//!
//! Commands that arrive at random still gain from sharing a short sync, because the members' syncs and messages queue
//! behind each other. So they go on waiting for the leader's sync, and then briefly for its commit. With slow syncs, or
//! beside other proposals, commands are appended as they arrive.

use std::time::Duration;

use super::Core;
use super::proposals::Proposals;

/// The most commands that wait. A larger batch saves little, and keeps the disks idle while it is built.
pub(super) const MAX_HELD: usize = 1024;
/// The limit for their bytes, for each millisecond that a sync takes.
const HELD_BYTES_PER_MILLISECOND: usize = 256 << 10;
/// The limit for their bytes on any disk.
const MAX_HELD_BYTES: usize = 16 << 20;

/// Commands wait for a sync twice as long as syncs usually take, but at least this long. After that the disk may hang,
/// and the followers can commit without it (O12).
const MIN_SYNC_WAIT: Duration = Duration::from_millis(20);

/// The wait for callers lasts two syncs, but at most this long.
const SHORT_WAIT: Duration = Duration::from_millis(1);
/// On a slow disk it lasts a sync's duration divided by this, if that is longer.
const SLOW_SYNC_DIVISOR: u32 = 8;
/// The limit on any disk: callers do not take longer to come back because the disk is slower.
const LONGEST_WAIT: Duration = Duration::from_millis(20);

/// Independent commands wait only if the disk can sync in less than this. On a slower one, rare writes lose a tenth.
const MAX_SHARED_SYNC: Duration = Duration::from_micros(500);
/// What the shortest sync gains with each batch, so that it is forgotten on a disk that has become slower.
const SYNC_AGING: Duration = Duration::from_micros(2);
/// After the leader's sync, they wait this long for the commit, which followers in the same network bring sooner.
const COMMIT_WAIT: Duration = Duration::from_micros(300);
/// So many waits for a commit have to fail in a row before that wait is suspended, since single ones fail by chance.
const MAX_MISSED_COMMITS: u32 = 4;

/// The most batches for which a wait in vain suspends that kind of wait. Attempts are then too rare to show in the 99th
/// percentile of the latency.
const MAX_SUSPENSION: usize = 255;

/// The number of waits for which commands that did not come are not expected again.
const ABSENCE_WAITS: u32 = 64;

/// How long a leader goes on holding commands back. Whichever limit is reached first ends the hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The number of further commands.
    pub commands: usize,
    /// The bytes of further commands.
    pub bytes: usize,
    /// The [time](Core::set_time).
    pub until: Duration,
}

#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    is_on: bool,
    phase: Phase,
    /// The last decision.
    hold: Option<Hold>,
    last_sync: Option<Duration>,
    /// The shorter of the last two syncs, so that a single slow one after the first does not count.
    usual_sync: Duration,
    /// The shortest recent sync. It tells a slow disk from a fast one whose syncs queue, as they do without sharing.
    shortest_sync: Option<Duration>,
    callers: Callers,
    /// The suspension of the wait for callers, which also suspends the wait for the sync unless they are independent.
    without_callers: Suspension,
    /// The suspension of the wait for a commit.
    without_commits: Suspension,
    /// How many waits for a commit have failed in a row.
    missed_commits: u32,
    /// How many commands of a batch seem to have callers that do not come back, such as a job in the background.
    absent: usize,
    /// The waits that are left until `absent` is forgotten.
    absent_for: u32,
}

/// What the last wait for callers has shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Callers {
    #[default]
    Unknown,
    /// Enough commands came, which may have been chance. The next sync shows whether more go on arriving.
    Gathered,
    /// Their commands arrive whether or not earlier ones are answered.
    Independent,
}

/// The batches that do without a kind of wait, after such a wait has failed.
#[derive(Debug, Default)]
struct Suspension {
    /// The length of the last suspension, in batches. Waits that succeed reduce it.
    length: usize,
    left: usize,
}

impl Suspension {
    fn begin(&mut self) {
        // Failures in a row suspend the wait for 3, 15, 63 and then 255 batches.
        self.length = MAX_SUSPENSION.min(4 * self.length + 3);
        self.left = self.length;
    }

    /// Counts a batch, and returns whether the suspension covers it.
    const fn count_batch(&mut self) -> bool {
        let is_covered = self.left > 0;
        self.left = self.left.saturating_sub(1);
        is_covered
    }
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Idle,
    Syncing(Batch),
    /// The batch is synced, and the next one waits until it has the `expected` number of commands.
    Gathering {
        expected: usize,
        until: Duration,
    },
    /// The batch is synced, and independent commands wait until its `last_index` is committed.
    Committing {
        last_index: u64,
        until: Duration,
    },
}

/// Appended commands that the leader has not synced yet.
#[derive(Clone, Copy, Debug)]
struct Batch {
    last_index: u64,
    commands: usize,
    appended_at: Duration,
    /// Whether the driver reports the end of the sync at once. That costs a wake, which a lone caller is spared.
    is_timed: bool,
    /// Whether commands have stopped waiting for the sync.
    is_overdue: bool,
}

/// The proposals that are not appended yet.
#[derive(Clone, Copy)]
struct Waiting {
    count: usize,
    /// The bytes that may join them, or `None` if they must be appended now.
    room: Option<usize>,
}

impl Waiting {
    fn of(proposals: &Proposals, max_bytes: usize) -> Self {
        let bytes = Self::bytes_that_may_wait(proposals).filter(|bytes| *bytes < max_bytes);
        Self { count: proposals.waiting.len(), room: bytes.map(|bytes| max_bytes - bytes) }
    }

    fn bytes_that_may_wait(proposals: &Proposals) -> Option<usize> {
        // A full batch, a change of the members, or a forwarded proposal (below) ends the hold.
        if !proposals.changes.is_empty() || proposals.waiting.len() >= MAX_HELD {
            return None;
        }

        let mut bytes = 0;
        for queued in &proposals.waiting {
            if !queued.is_own_command() {
                return None;
            }
            bytes += queued.forward.data.len();
        }
        Some(bytes)
    }

    /// A hold until there are `expected` commands, if these proposals may wait.
    fn hold(self, expected: usize, until: Duration) -> Option<Hold> {
        let bytes = self.room?;
        (self.count < expected).then(|| Hold { commands: expected - self.count, bytes, until })
    }
}

impl GroupCommit {
    /// Notes that `commands` of this member's callers were appended.
    pub(super) fn appended(&mut self, commands: usize, last_index: u64, now: Duration) {
        if !self.is_on || commands == 0 {
            return;
        }

        match &mut self.phase {
            Phase::Idle => {
                let batch = Batch {
                    last_index,
                    commands,
                    appended_at: now,
                    is_timed: false,
                    is_overdue: false,
                };
                self.phase = Phase::Syncing(batch);
            }
            // A batch may take several messages (O21).
            Phase::Syncing(batch) if batch.appended_at == now => {
                batch.last_index = last_index;
                batch.commands += commands;
            }
            Phase::Syncing(_) | Phase::Gathering { .. } | Phase::Committing { .. } => {}
        }
    }

    pub(super) const fn is_on(&self) -> bool {
        self.is_on
    }

    pub(super) const fn is_timing_sync(&self) -> bool {
        matches!(self.phase, Phase::Syncing(Batch { is_timed: true, .. }))
    }

    const fn reset(&mut self) {
        self.phase = Phase::Idle;
        self.hold = None;
    }

    fn max_bytes(&self) -> usize {
        let milliseconds = usize::try_from(self.usual_sync.as_millis()).unwrap_or(usize::MAX);
        MAX_HELD_BYTES.min(HELD_BYTES_PER_MILLISECOND.saturating_mul(milliseconds.max(1)))
    }

    /// Whether commands share syncs although their callers are not waited for.
    fn shares_syncs(&self) -> bool {
        self.callers == Callers::Independent && self.has_fast_disk()
    }

    fn has_fast_disk(&self) -> bool {
        self.shortest_sync.is_some_and(|shortest| shortest < MAX_SHARED_SYNC)
    }

    fn decide(
        &mut self,
        proposals: &Proposals,
        durable: u64,
        committed: u64,
        now: Duration,
    ) -> Option<Hold> {
        if let Phase::Syncing(batch) = self.phase
            && batch.last_index <= durable
        {
            self.phase = self.after_sync(batch, proposals.waiting.len(), now);
        }

        let max_bytes = self.max_bytes();
        let waiting = || Waiting::of(proposals, max_bytes);
        match self.phase {
            Phase::Syncing(batch) if self.without_callers.left == 0 || self.shares_syncs() => {
                self.wait_for_sync(batch, waiting(), now)
            }
            Phase::Gathering { expected, until } => {
                self.wait_for_callers(expected, until, waiting(), now)
            }
            Phase::Committing { last_index, .. } if last_index <= committed => {
                self.phase = Phase::Idle;
                self.missed_commits = 0;
                self.without_commits.length /= 2;
                None
            }
            Phase::Committing { until, .. } => self.wait_for_commit(until, waiting(), now),
            Phase::Syncing(_) | Phase::Idle => None,
        }
    }

    fn wait_for_sync(&mut self, batch: Batch, waiting: Waiting, now: Duration) -> Option<Hold> {
        // A lone caller has a single command in flight, and must never wait for another caller (O35).
        let is_lone = batch.commands == 1 && waiting.count == 0;
        if is_lone || batch.is_overdue {
            return None;
        }

        let until = batch.appended_at + MIN_SYNC_WAIT.max(2 * self.usual_sync);
        // A full batch or another kind of proposal during the sync suspends all waits. So group commit is mostly off
        // while the followers have callers too.
        let Some(hold) = waiting.hold(MAX_HELD, until) else {
            self.suspend(Callers::Unknown);
            return None;
        };

        let is_overdue = now >= until;
        self.phase = Phase::Syncing(Batch { is_timed: true, is_overdue, ..batch });
        (!is_overdue).then_some(hold)
    }

    /// The phase after the sync of `batch`, during which `behind` more commands have arrived.
    fn after_sync(&mut self, batch: Batch, behind: usize, now: Duration) -> Phase {
        let took = now.saturating_sub(batch.appended_at);
        self.shortest_sync =
            Some(self.shortest_sync.map_or(took, |shortest| took.min(shortest + SYNC_AGING)));
        if batch.is_timed {
            self.usual_sync = took.min(self.last_sync.unwrap_or(took));
            self.last_sync = Some(took);
        }

        // If the batch had gathered all callers, none was left to propose during its sync.
        if self.callers == Callers::Gathered {
            self.callers = Callers::Unknown;
            let was_chance = 4 * behind >= batch.commands && batch.commands < MAX_HELD;
            if was_chance && self.has_fast_disk() {
                self.suspend(Callers::Independent);
            }
        }
        if self.without_callers.count_batch() {
            return self.after_sync_without_callers(batch, now);
        }

        // After an overdue sync, the next one has begun already.
        if !batch.is_timed || batch.is_overdue {
            return Phase::Idle;
        }

        let short_wait = SHORT_WAIT.min(2 * took);
        let slow_disk_wait = LONGEST_WAIT.min(self.usual_sync / SLOW_SYNC_DIVISOR);
        let returning = batch.commands - self.absent.min(batch.commands / 8);
        let expected = MAX_HELD.min(returning + behind);
        Phase::Gathering { expected, until: now + short_wait.max(slow_disk_wait) }
    }

    fn after_sync_without_callers(&mut self, batch: Batch, now: Duration) -> Phase {
        if self.without_commits.count_batch() || !self.shares_syncs() || batch.is_overdue {
            return Phase::Idle;
        }

        // The end of a sync that was not timed may be reported late.
        let synced =
            if batch.is_timed { now } else { now.min(batch.appended_at + self.usual_sync) };
        Phase::Committing { last_index: batch.last_index, until: synced + COMMIT_WAIT }
    }

    fn wait_for_commit(
        &mut self,
        until: Duration,
        waiting: Waiting,
        now: Duration,
    ) -> Option<Hold> {
        if now < until && waiting.count == 0 {
            return None; // no timer is needed yet
        }
        if let Some(hold) = waiting.hold(MAX_HELD, until)
            && now < until
        {
            return Some(hold);
        }

        self.phase = Phase::Idle;
        self.missed_commits = self.missed_commits.saturating_add(1);
        // Commits that keep coming late show distant followers, which gain more from pipelining.
        if self.missed_commits >= MAX_MISSED_COMMITS {
            self.without_commits.begin();
        }
        None
    }

    fn wait_for_callers(
        &mut self,
        expected: usize,
        until: Duration,
        waiting: Waiting,
        now: Duration,
    ) -> Option<Hold> {
        if let Some(hold) = waiting.hold(expected, until)
            && now < until
        {
            return Some(hold);
        }

        self.phase = Phase::Idle;
        let are_most_back = waiting.count >= expected - expected / 8;
        if are_most_back {
            // A few commands may have come by chance, so they count for less than many.
            let length = &mut self.without_callers.length;
            *length -= waiting.count.min(length.div_ceil(2));
            self.callers = Callers::Gathered;
            self.note_absent(expected.saturating_sub(waiting.count));
        } else if waiting.count > 0 {
            self.suspend(if waiting.room.is_some() {
                Callers::Independent
            } else {
                Callers::Unknown
            });
        }
        None
    }

    /// Without this, a few independent commands in each batch would make every wait last to its end.
    const fn note_absent(&mut self, missing: usize) {
        if missing > 0 {
            self.absent = self.absent.saturating_add(missing);
            self.absent_for = ABSENCE_WAITS;
        } else if self.absent_for > 0 {
            self.absent_for -= 1;
        } else {
            self.absent = 0;
        }
    }

    fn suspend(&mut self, callers: Callers) {
        self.without_callers.begin();
        self.callers = callers;
    }
}

impl Core {
    /// Switches group commit on or off (O35). A driver that switches it on has to [set the time](Self::set_time), to
    /// report a write at once while the core [awaits it](Self::awaits_own_write), and to poll when a
    /// [hold](Self::hold) ends, or a [commit notice is due](Self::commit_notice_due).
    #[doc(hidden)]
    pub const fn set_group_commit(&mut self, is_on: bool) {
        self.group_commit.is_on = is_on;
    }

    /// The limits of the wait, if this leader held commands back when it was polled last.
    #[doc(hidden)]
    #[must_use]
    pub fn hold(&self) -> Option<Hold> {
        self.group_commit.hold.filter(|hold| self.now < hold.until)
    }

    /// Begins, continues or ends the hold of the waiting proposals. Returns the hold if they go on waiting.
    pub(super) fn update_hold(&mut self) -> Option<Hold> {
        if !self.group_commit.is_on || self.may_append().is_err() {
            self.group_commit.reset();
            return None;
        }

        let durable = self.pipeline.durable_index();
        let committed = self.raw.raft.raft_log.committed;
        self.group_commit.hold =
            self.group_commit.decide(&self.proposals, durable, committed, self.now);
        self.group_commit.hold
    }

    /// How many proposals may wait in the queue beyond its limit, so that held commands take no room from others.
    pub(super) const fn room_for_held(&self) -> usize {
        if self.group_commit.hold.is_some() { MAX_HELD } else { 0 }
    }

    /// Appends the waiting commands at once, if nothing but group commit could hold them back. It refuses none, and
    /// leaves changes of the members alone: they can all wait for the next leader.
    pub(super) fn end_hold(&mut self) {
        let can_append = self.may_append().is_ok() && !self.full_disk.is_full();
        if self.group_commit.is_on && can_append {
            self.append_waiting();
            self.group_commit.reset();
        }
    }
}
