//! [`Runtime`]: where a node gets its time, its randomness and its threads.

use std::sync::Arc;
use std::time::Instant;
use std::{io, thread};

use oarlock_membership::{Cluster, Configuration};

use super::question_link::QuestionLink;
use super::shared_backoff::SharedBackoff;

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

    /// For a runtime that watches the hosts of the node's peers: takes the node's state as `input`, and returns what
    /// the runtime knows of those peers. The node then campaigns only when it is told to, and sleeps without ticks
    /// while it has no work. Make a pass whenever the answer would change.
    ///
    /// It is called before each tick, after a change of the term or the leader, and in each pass of a node that sleeps
    /// or has no leader. A wrong answer can delay or cause an election, and does no other harm. The default returns
    /// `None`: the node ticks, and campaigns by its own timeouts.
    fn liveness(&self, input: &LivenessInput<'_>) -> Option<Liveness> {
        let _ = input;
        None
    }

    /// Whether [`liveness`](Self::liveness) may answer otherwise than at the last call of this method, for the same
    /// input. A node that postpones its ticks while entries keep coming asks this in each pass. Defaults to `true`,
    /// which costs a call of `liveness`.
    fn has_liveness_changed(&self) -> bool {
        true
    }

    /// For a runtime whose nodes share connections: how many bytes of entries a leader may send to this follower in the
    /// pass that begins. The last message may exceed that. With 0, the follower gets heartbeats, but no appends. The
    /// default sets no limit.
    fn append_allowance(&self, follower: u64) -> u64 {
        let _ = follower;
        u64::MAX
    }

    /// Learns after each pass which followers have appends to come. Those to the `paused` followers wait for an
    /// [allowance](Self::append_allowance): make a pass when there is one. Those to the `reading` followers have an
    /// allowance, and need it again in the pass after their entries are read from the log.
    fn pending_appends(&self, paused: &[u64], reading: &[u64]) {
        let _ = (paused, reading);
    }

    /// Whether the leader may take a snapshot for this follower now. If not, it asks again when the follower answers.
    /// Defaults to `true`.
    fn may_take_snapshot_for(&self, follower: u64) -> bool {
        let _ = follower;
        true
    }

    /// The lowest index of a snapshot for a member that joins by one, at most the
    /// applied index. If the newest is older, the leader takes another. Defaults to 0.
    fn min_join_index(&self) -> u64 {
        0
    }

    /// For nodes that share their connections: the backoff of all forwards to the host of `leader`.
    #[doc(hidden)]
    fn forward_backoff(&self, leader: u64) -> Option<Arc<SharedBackoff>> {
        let _ = leader;
        None
    }

    /// For nodes that share their connections: the link to the host of `peer`. By default, a node shares nothing.
    #[doc(hidden)]
    fn question_link(&self, peer: u64) -> Option<Arc<QuestionLink>> {
        let _ = peer;
        None
    }
}

/// A node's place in its cluster, for [`Runtime::liveness`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LivenessInput<'a> {
    /// The node's term.
    pub term: u64,
    /// The leader of that term, which may be this node; 0 if it knows none, or takes no part.
    pub leader: u64,
    /// The members as applied.
    pub cluster: &'a Cluster,
    /// Raft's configuration as applied.
    pub configuration: &'a Configuration,
    /// Whether a change of both is committed and not applied, so that the node cannot campaign.
    pub has_unapplied_change: bool,
    /// Whether proposals or reads wait.
    pub has_callers: bool,
    /// Until when the node's disk counts as slow, if it has given up its leadership for that.
    pub slow_until: Option<Instant>,
}

/// What a runtime knows of a node's peers.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Liveness {
    /// The peers that are alive, and have said that they lead this node or follow it in its term. They count as heard
    /// until they are no longer listed.
    pub supporters: Vec<u64>,
    /// The peers whose hosts have not been heard for an election timeout.
    pub silent: Vec<u64>,
    /// Whether the node, which has no leader, is to campaign now.
    pub must_campaign: bool,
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
        oarlock_core::util::ids::random_id()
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
