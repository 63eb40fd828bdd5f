//! Group commit: a leader holds its callers' commands back, so that they share one append and one sync on each member
//! (O35).
//!
//! Most callers propose again when they are answered. The first of them would find the disks idle and be synced alone,
//! and the others would follow in groups, each of which costs a sync on every member. So commands wait while the leader
//! syncs a batch, and then until that batch's callers are back. PostgreSQL's `commit_delay` is a fixed time with the
//! same purpose.
//!
//! Callers are not back in time if the followers are distant, or if their calls do not depend on answers. A wait in
//! vain therefore suspends group commit, and commands are appended as they arrive.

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

/// The most batches for which a wait in vain suspends group commit. Attempts are then too rare to show in the 99th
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
    /// The length of the last suspension, in batches. Waits that succeed reduce it.
    suspension: usize,
    /// The batches that are left of the suspension.
    suspended_for: usize,
    /// How many commands of a batch seem to have callers that do not come back, such as a job in the background.
    absent: usize,
    /// The waits that are left until `absent` is forgotten.
    absent_for: u32,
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
            Phase::Syncing(_) | Phase::Gathering { .. } => {}
        }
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

    fn decide(&mut self, proposals: &Proposals, durable: u64, now: Duration) -> Option<Hold> {
        if let Phase::Syncing(batch) = self.phase
            && batch.last_index <= durable
        {
            self.phase = self.after_sync(batch, proposals.waiting.len(), now);
        }

        match self.phase {
            Phase::Syncing(batch) if self.suspended_for == 0 => {
                self.wait_for_sync(batch, Waiting::of(proposals, self.max_bytes()), now)
            }
            Phase::Gathering { expected, until } => self.wait_for_callers(
                expected,
                until,
                Waiting::of(proposals, self.max_bytes()),
                now,
            ),
            Phase::Syncing(_) | Phase::Idle => None,
        }
    }

    fn wait_for_sync(&mut self, batch: Batch, waiting: Waiting, now: Duration) -> Option<Hold> {
        let is_lone = batch.commands == 1 && waiting.count == 0;
        if is_lone || batch.is_overdue {
            return None;
        }

        let until = batch.appended_at + MIN_SYNC_WAIT.max(2 * self.usual_sync);
        let Some(hold) = waiting.hold(MAX_HELD, until) else {
            self.suspend();
            return None;
        };

        let is_overdue = now >= until;
        self.phase = Phase::Syncing(Batch { is_timed: true, is_overdue, ..batch });
        (!is_overdue).then_some(hold)
    }

    /// The phase after the sync of `batch`, during which `behind` more commands have arrived.
    fn after_sync(&mut self, batch: Batch, behind: usize, now: Duration) -> Phase {
        let took = now.saturating_sub(batch.appended_at);
        if batch.is_timed {
            self.usual_sync = took.min(self.last_sync.unwrap_or(took));
            self.last_sync = Some(took);
        }

        if self.suspended_for > 0 {
            self.suspended_for -= 1;
            return Phase::Idle;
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
            self.suspension -= waiting.count.min(self.suspension.div_ceil(2));
            self.note_absent(expected.saturating_sub(waiting.count));
        } else if waiting.count > 0 {
            self.suspend();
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

    fn suspend(&mut self) {
        self.suspension = MAX_SUSPENSION.min(4 * self.suspension + 3);
        self.suspended_for = self.suspension;
    }
}

impl Core {
    /// Switches group commit on or off (O35). A driver that switches it on has to [set the time](Self::set_time), to
    /// report a write at once while the core [awaits it](Self::awaits_own_write), and to poll when a
    /// [hold](Self::hold) ends.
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
        self.group_commit.hold = self.group_commit.decide(&self.proposals, durable, self.now);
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
