//! [`Runtime`]: where a node gets its time, its randomness and its threads.

use std::time::Instant;
use std::{io, thread};

/// Supplies a [node without threads](crate::hosted) with time, randomness and background jobs, and learns when it has
/// work.
///
/// Any thread may call these methods, also with locks of the node held. So they must neither block nor call the node.
pub trait Runtime: Send + Sync + 'static {
    /// The present time, which never goes back. Deadlines that callers give are compared with it.
    fn now(&self) -> Instant;

    /// A random number. Starts of one member must not get the same ones, also after its disk was rolled back.
    fn random(&self) -> u64;

    /// The node has this work. Make a call for it that begins after this one; one is enough for many wakes.
    fn wake(&self, work: Work);

    /// Runs `job` later, on a thread that may block. A job may be dropped only once the node has ended.
    ///
    /// # Errors
    /// The job was dropped. A failed [read](JobKind::Read) ends the node; other jobs are given up or tried again.
    fn spawn(&self, kind: JobKind, job: Job) -> io::Result<()>;

    /// Learns in each pass how much memory the node holds, and returns how much it may hold. Beyond that, the node
    /// shrinks its cache, refuses proposals as `Busy`, and drops its leader's entries. The limits of its
    /// [`Config`](crate::Config) hold too. The default sets no limit.
    fn budget(&self, held: Memory) -> Memory {
        let _ = held;
        Memory::UNLIMITED
    }
}

/// The call of [`Hosted`](crate::hosted::Hosted) that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// [`pass`](crate::hosted::Hosted::pass).
    Pass,
    /// [`write`](crate::hosted::Hosted::write), and then [`sync`](crate::hosted::Hosted::sync).
    Write,
    /// [`apply`](crate::hosted::Hosted::apply).
    Apply,
}

/// Background work of a node. It reports its outcome itself, also a panic of the state machine.
pub type Job = Box<dyn FnOnce() + Send>;

/// What a [`Job`] does, so that long ones can be kept from short ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobKind {
    /// Reads entries that are no longer in memory. A follower or the state machine waits for them.
    Read,
    /// Writes a snapshot, which may take minutes.
    Snapshot,
    /// Removes older snapshots.
    Purge,
    /// Computes the fingerprint of the state, which may take as long as a snapshot.
    Fingerprint,
    /// Passes other members' questions to the service.
    Question,
}

/// Bytes of memory for one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Memory {
    /// The newest entries, kept for followers and for the state machine.
    pub cache: u64,
    /// Proposals without a result, entries that wait for a sync, and entries that wait for the state machine. A limit
    /// holds for each of the three, and one proposal or batch may exceed it.
    pub backlog: u64,
}

impl Memory {
    /// No limit.
    pub const UNLIMITED: Self = Self::new(u64::MAX, u64::MAX);

    /// These numbers of bytes.
    #[must_use]
    pub const fn new(cache: u64, backlog: u64) -> Self {
        Self { cache, backlog }
    }
}

impl std::fmt::Debug for dyn Runtime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Runtime")
    }
}

/// The runtime of a node with threads of its own.
pub(crate) struct OwnThreads;

impl Runtime for OwnThreads {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn random(&self) -> u64 {
        fastrand::u64(..)
    }

    fn wake(&self, _: Work) {} // each thread waits on its own queue

    fn spawn(&self, kind: JobKind, job: Job) -> io::Result<()> {
        let name = match kind {
            JobKind::Read => "oarlock-reader",
            JobKind::Snapshot => "oarlock-snapshot",
            JobKind::Purge => "oarlock-purge",
            JobKind::Fingerprint => "oarlock-compare",
            JobKind::Question => "oarlock-answers",
        };
        thread::Builder::new().name(name.into()).spawn(job).map(drop)
    }
}
