//! The configuration of a node, with a reason for every default.

use std::time::Duration;

use oarlock_logstore::LogBatch;
use oarlock_membership::Levels;
use oarlock_wire::Payload;
use oarlock_wire::levels::FLOOR;
use raft::eraftpb::Entry;

use crate::LogView;

mod changes;

mod error;
pub use error::ConfigError;

mod settings;
pub use settings::Settings;

/// The ticks by which a member's election timeout may fall short of its nominal length: the tick in progress, a late
/// tick, one catch-up tick, and two catch-up ticks after a snapshot (O17).
pub(crate) const LEASE_SLACK: u32 = 5;

/// Which thread writes the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum WriteMode {
    /// The node thread writes while this node is the only member. That saves a switch between threads, and there is no
    /// member that needs heartbeats. When another member is added, a writer thread takes over for good, because
    /// heartbeats must not wait for a disk.
    #[default]
    Auto,
    /// A separate thread writes from the start, so that ticks and requests never wait for the disk.
    Pipelined,
}

/// The configuration of a node. [`Config::new`] has etcd's defaults. Each method changes one setting, and gives the
/// reason for its default.
///
/// [The guide](https://github.com/oarlock-rs/oarlock/blob/main/docs/guide/node.md#limits) lists the limits in bytes and
/// counts, with what happens at each.
///
/// ```
/// use std::time::Duration;
/// let config = oarlock_raftnode::Config::new().heartbeat_interval(Duration::from_millis(20)).pre_vote(true);
/// assert_eq!(config.election_timeout(), Duration::from_millis(200));
/// assert!(config.validate().is_ok());
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Config(pub(crate) Settings);

impl Default for Config {
    fn default() -> Self {
        Self::new()
    }
}

impl Config {
    /// etcd's defaults, plus budgets in bytes.
    pub const fn new() -> Self {
        Self(Settings {
            heartbeat_interval: Duration::from_millis(100),
            election_ticks: 10,
            pre_vote: true,
            check_quorum: true,
            initial_tick_advance: true,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 512,
            max_inflight_bytes: 32 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_apply_bytes: 4 << 20,
            max_apply_backlog: 64 << 20,
            max_unsynced_bytes: 64 << 20,
            max_waiting_proposals: 16_384,
            max_request_bytes: 8 << 20,
            tail_cache_bytes: LogView::DEFAULT_BUDGET,
            snapshot_count: 10_000,
            snapshot_bytes: 32 << 20,
            small_state_bytes: 64 << 20,
            snapshot_catchup_entries: 5_000,
            snapshot_catchup_bytes: 16 << 20,
            restore_log_bytes: 1 << 30,
            shared_passes: false,
            defer_commit_notices: false,
            is_hosted: false,
            sync_commits_of: None,
            frees_space: None,
            min_machine_level: 0,
            holds_library_level: false,
            founding_delay: Self::DEFAULT_FOUNDING_DELAY,
            request_timeout: None,
            stop_timeout: Duration::from_secs(10),
            write_mode: WriteMode::Auto,
            seed: None,
            lease_drift: None,
            max_levels: None,
            max_learners: None,
            comparison_interval: Duration::ZERO,
        })
    }

    /// Time between two heartbeats of a leader, which is also the length of a tick. Defaults to 100 ms, as in etcd:
    /// longer than most round trips between members, and rare enough to cost nothing. Zero stops the ticker, for tests:
    /// then no timeout that is counted in ticks passes by itself.
    pub const fn heartbeat_interval(mut self, interval: Duration) -> Self {
        self.0.heartbeat_interval = interval;
        self
    }

    /// The election timeout, in ticks. A follower that hears from no leader campaigns after a random time between one
    /// and two of these. Defaults to 10, as in etcd: with the default heartbeat that is a second, which a few lost
    /// messages or a slow sync do not use up, and a dead leader is replaced in about two. At least 5.
    pub const fn election_ticks(mut self, ticks: u32) -> Self {
        self.0.election_ticks = ticks;
        self
    }

    /// Whether a candidate first asks if it could win, before it raises its term. On by default, as in etcd since 3.5:
    /// a member that was cut off does not depose a working leader when it returns (Raft thesis, section 9.6).
    pub const fn pre_vote(mut self, on: bool) -> Self {
        self.0.pre_vote = on;
        self
    }

    /// Whether a leader steps down when it has not heard from a majority for an election timeout. On by default, so
    /// that clients of an isolated leader get an error. etcd always does this.
    pub const fn check_quorum(mut self, on: bool) -> Self {
        self.0.check_quorum = on;
        self
    }

    /// Whether a starting member skips all but two ticks of its first election timeout once a majority is connected
    /// (etcd's `--initial-election-tick-advance`). On by default: a cluster that starts has a leader sooner. Turn it
    /// off where a heartbeat may take longer than two ticks to arrive, or a restart may depose the leader (etcd #9333).
    pub const fn initial_tick_advance(mut self, on: bool) -> Self {
        self.0.initial_tick_advance = on;
        self
    }

    /// Bytes of entries in one append message; a larger entry goes alone. Defaults to 1 MiB, as in etcd: large enough
    /// that the cost per message does not count, small enough that one takes only milliseconds to send.
    pub const fn max_size_per_msg(mut self, bytes: u64) -> Self {
        self.0.max_size_per_msg = bytes;
        self
    }

    /// Append messages that may be in flight to one follower, sent and not answered. Defaults to 512, as in etcd:
    /// enough small messages to fill a round trip. For large ones [`max_inflight_bytes`](Self::max_inflight_bytes) is
    /// reached first. More than 2^20 count as that, because raft-rs reserves memory for each.
    pub const fn max_inflight_msgs(mut self, messages: usize) -> Self {
        const MOST: usize = 1 << 20;
        self.0.max_inflight_msgs = if messages < MOST { messages } else { MOST };
        self
    }

    /// Bytes of append messages that may be in flight to one follower before it has to answer; each entry counts its
    /// data and 64 bytes. As in etcd, whose name this is, the last message may overshoot the limit. So one slow
    /// follower holds at most this and one message, which is [`max_size_per_msg`](Self::max_size_per_msg) or a single
    /// larger entry.
    ///
    /// Defaults to 32 MiB: 10 Gbit/s at a round trip of 25 ms, and half of what `TcpTransport` queues for a lane, so
    /// that none of it has to be dropped and sent again. etcd's server sets no limit. At least `max_size_per_msg`.
    pub const fn max_inflight_bytes(mut self, bytes: u64) -> Self {
        self.0.max_inflight_bytes = bytes;
        self
    }

    /// Bytes that a leader may have appended beyond its commit index before it answers `Busy`. Every node applies the
    /// same limit to its local proposals that have no result yet. Defaults to 64 MiB: these entries are held in memory,
    /// which a cluster that lost its majority would otherwise fill. At least `max_size_per_msg`.
    pub const fn max_uncommitted_bytes(mut self, bytes: u64) -> Self {
        self.0.max_uncommitted_bytes = bytes;
        self
    }

    /// Bytes of committed entries handed to the apply thread, and read for it, at a time. Defaults to 4 MiB: enough to
    /// make the handoff cheap, and little enough that reads, which wait for the end of a batch, do not wait long.
    pub const fn max_apply_bytes(mut self, bytes: u64) -> Self {
        self.0.max_apply_bytes = bytes;
        self
    }

    /// Bytes that may wait for the apply thread. Beyond that, a leader answers proposals with `Busy`, and committed
    /// entries stay in the log until there is room. So memory holds at most this limit and one batch of
    /// [`max_apply_bytes`](Self::max_apply_bytes), even if a member starts with a long log. A follower keeps writing
    /// its leader's entries until its unapplied entries reach 16 times this limit; then it drops new appends. Defaults
    /// to 64 MiB, so that a short pause of the state machine goes unnoticed. etcd counts 5000 entries instead, whatever
    /// their size.
    pub const fn max_apply_backlog(mut self, bytes: u64) -> Self {
        self.0.max_apply_backlog = bytes;
        self
    }

    /// Bytes handed to the disk and not yet synced, with the messages that wait for them. Beyond that, proposals get
    /// `Busy` and a follower drops its leader's appends, which are sent again. Defaults to 64 MiB, as much as the
    /// writer takes into one sync: more would only wait longer.
    pub const fn max_unsynced_bytes(mut self, bytes: u64) -> Self {
        self.0.max_unsynced_bytes = bytes;
        self
    }

    /// The limit for each of these queues: requests that wait for the node thread, proposals that wait for a leader,
    /// and reads and transfers that wait for their answers. A full queue answers `Busy`. Defaults to 16,384: many times
    /// the proposals that fill one sync of a fast disk, at a few hundred bytes each. Their data is bounded by
    /// [`max_uncommitted_bytes`](Self::max_uncommitted_bytes).
    pub const fn max_waiting_proposals(mut self, proposals: usize) -> Self {
        self.0.max_waiting_proposals = proposals;
        self
    }

    /// The largest proposal; a larger one is refused as `TooLarge`. Defaults to 8 MiB, half of a TCP frame
    /// ([`TcpOptions::max_frame`](oarlock_transport::TcpOptions::max_frame)). etcd's 1.5 MiB is a better limit for
    /// frequent proposals, because all other entries wait behind a large one. The limit must fit every member's frame
    /// and log; a starting node checks only its own.
    pub const fn max_request_bytes(mut self, bytes: usize) -> Self {
        self.0.max_request_bytes = bytes;
        self
    }

    /// Memory for the newest entries: their data, and about 200 bytes for each. Followers that keep up are served from
    /// this cache, without reading the log. Defaults to 64 MiB, which at 50 MB/s lets them lag by a second. A leader
    /// frees the entries that it has applied and that every member holds.
    pub const fn tail_cache_bytes(mut self, bytes: u64) -> Self {
        self.0.tail_cache_bytes = bytes;
        self
    }

    /// Applied entries after which a snapshot is taken, unless [`snapshot_bytes`](Self::snapshot_bytes) is reached
    /// first. Defaults to 10,000, as in etcd since 3.6: fewer would rewrite the state more often, more would make the
    /// log larger and a restart replay longer.
    ///
    /// A state of more than [`small_state_bytes`](Self::small_state_bytes) also waits until the log has grown by about
    /// the size of the last snapshot. So snapshots at most double the bytes written, or triple them while the state
    /// grows. For a state of more than eight times [`snapshot_bytes`](Self::snapshot_bytes), the log has to grow by
    /// eight times `snapshot_bytes` or by half the state, whichever is more. Such a state is written up to twice as
    /// often, and takes about three times its size on the disk. After a start, the snapshot waits until the committed
    /// entries of the log are applied.
    pub const fn snapshot_count(mut self, entries: u64) -> Self {
        self.0.snapshot_count = entries;
        self
    }

    /// The size up to which a state counts as small. The snapshot of a small state does not wait for the log to grow by
    /// the state's size; see [`snapshot_count`](Self::snapshot_count). Defaults to 64 MiB. Lower it if `snapshot_count`
    /// entries arrive within a few seconds, or snapshots are written all the time.
    pub const fn small_state_bytes(mut self, bytes: u64) -> Self {
        self.0.small_state_bytes = bytes;
        self
    }

    /// Caller-runs: your threads too run the node's event loop when they hand a little work to an idle node, instead of
    /// waking the node thread. A single read or proposal in a cluster then wakes fewer threads. Defaults to `false`,
    /// with which only the log's writer and the readers of the TCP transport do that.
    ///
    /// Such threads are those of any other transport, and the callers of `propose_many`, `read_index`, `read_lease` and
    /// `confirm_leadership`. They never wait for the log or a peer, but they may call the logger, the
    /// [`Observer`](crate::Observer), `Results`, wakers and the methods of the
    /// [`Transport`](oarlock_transport::Transport). So hold no lock that these callbacks need while you call those
    /// methods, or while your transport delivers a message: that can deadlock.
    #[doc(alias = "caller_runs")]
    pub const fn shared_passes(mut self, shared: bool) -> Self {
        self.0.shared_passes = shared;
        self
    }

    /// Delays the new commit index until the next append or heartbeat, for proposals that were made on the leader.
    /// Followers then apply them up to a tick later, and a single write takes a third fewer messages. The commit index
    /// is still sent at once for forwarded proposals, followers' reads and membership changes. Defaults to `false`,
    /// with which only the commit index of a burst of writes is delayed, by at most 5 ms.
    #[doc(hidden)]
    pub const fn defer_commit_notices(mut self, on: bool) -> Self {
        self.0.defer_commit_notices = on;
        self
    }

    /// Switches on the rules that the splits of a multi-Raft host need. Set it on all members or on none.
    ///
    /// - A member with an empty log begins with a snapshot, also if its leader has all entries. It then applies no
    ///   command from before its addition.
    /// - A learner applies an entry only after a leader has applied it, up to a tick later. So a command's side effects
    ///   happen on a voter first.
    /// - A member applies those of its entries that a leader's snapshot contains, before it installs the snapshot.
    /// - A leader applies a change of members before it appends further commands.
    #[doc(hidden)]
    pub const fn hosted(mut self) -> Self {
        self.0.is_hosted = true;
        self
    }

    /// Selects commands whose commit index is synced before they are applied, answered or announced, as for a
    /// membership change. A member that has applied such a command applies it again at every restart, even after a
    /// power loss and without a leader. That suits changes of access rights, and costs a second sync for each.
    /// `is_chosen` is called for every command in the event loop, so keep it short. Defaults to no commands.
    #[doc(hidden)]
    pub const fn sync_commits_of(mut self, is_chosen: fn(&[u8]) -> bool) -> Self {
        self.0.sync_commits_of = Some(is_chosen);
        self
    }

    /// Chooses commands that a member accepts although its disk is nearly full, because they make the state smaller.
    /// They use the log's reserve, so choose only short ones. Defaults to no commands.
    #[doc(hidden)]
    pub const fn frees_space(mut self, is_chosen: fn(&[u8]) -> bool) -> Self {
        self.0.frees_space = Some(is_chosen);
        self
    }

    /// The lowest machine level at which this program runs beside others. Defaults to 0.
    #[doc(hidden)]
    pub const fn min_machine_level(mut self, level: u32) -> Self {
        self.0.min_machine_level = level;
        self
    }

    /// The levels that every running member reads (L10).
    #[doc(hidden)]
    #[must_use]
    pub const fn floor(&self) -> Levels {
        Levels::new(FLOOR, self.0.min_machine_level)
    }

    #[doc(hidden)]
    pub const DEFAULT_FOUNDING_DELAY: Duration = Duration::from_millis(2500);

    /// How long a sole founder listens before its first election. If it has lost its directory, it does not know the
    /// members that were added later, but those dial it. It then ends with
    /// [`NodeError::Unwelcome`](crate::NodeError::Unwelcome), before it has answered any request. It listens at each
    /// start until its log shows an election, and requests wait meanwhile.
    ///
    /// Defaults to 2.5 s, since the TCP transport dials a lost peer at least every two seconds. Raise it for a
    /// transport that pauses longer. Zero skips the guard, for tests and for a founder that has run a `Survey`.
    /// `NodeSetup` listens for this time before it writes anything. Hosts have a guard of their own, and a
    /// [`Core`](crate::Core) has none.
    pub const fn founding_delay(mut self, delay: Duration) -> Self {
        self.0.founding_delay = delay;
        self
    }

    /// Bytes of applied entries after which a snapshot is taken, however few entries they are. Defaults to 32 MiB, half
    /// a segment of the log: compaction gives back whole segments. Without it, 10,000 values of 1 MB over a single key
    /// would leave a log of 10 GB behind a state of 1 MB.
    pub const fn snapshot_bytes(mut self, bytes: u64) -> Self {
        self.0.snapshot_bytes = bytes;
        self
    }

    /// Entries that are kept although a snapshot covers them, so that followers that are a little behind need no
    /// snapshot, up to [`snapshot_catchup_bytes`](Self::snapshot_catchup_bytes). Defaults to 5,000, as in etcd: half of
    /// the entries between two snapshots.
    pub const fn snapshot_catchup_entries(mut self, entries: u64) -> Self {
        self.0.snapshot_catchup_entries = entries;
        self
    }

    /// Bytes of the entries that are kept for lagging followers, although a snapshot covers them. Defaults to 16 MiB,
    /// half of the bytes between two snapshots. For a larger snapshot, the limit rises to the log growth that triggers
    /// the next snapshot (see [`snapshot_count`](Self::snapshot_count)): a follower that lacks more catches up about as
    /// fast from the snapshot. For a large state, the entries after the snapshot count too.
    pub const fn snapshot_catchup_bytes(mut self, bytes: u64) -> Self {
        self.0.snapshot_catchup_bytes = bytes;
        self
    }

    /// Bytes of entries that a leader keeps for a member to which it has sent a snapshot, so that the member can go on
    /// from the log however long its restore takes. A member that falls further behind, or can no longer be reached,
    /// needs another snapshot. Defaults to 1 GiB: 100 seconds of writes at 10 MB/s. A snapshot of more than eight times
    /// [`snapshot_bytes`](Self::snapshot_bytes) raises the limit to its own size.
    ///
    /// The restoring member first writes up to 16 times [`max_apply_backlog`](Self::max_apply_backlog) to its own log.
    /// If the state machine keeps its own data, the leader also keeps this much for every active follower that lags.
    pub const fn restore_log_bytes(mut self, bytes: u64) -> Self {
        self.0.restore_log_bytes = bytes;
        self
    }

    /// How long a request may take that has no deadline of its own. Defaults to 5 s plus two election timeouts, as in
    /// etcd: long enough for a leader to be lost and another found.
    pub const fn request_timeout(mut self, timeout: Duration) -> Self {
        self.0.request_timeout = Some(timeout);
        self
    }

    /// How long `shutdown` waits for a thread that hangs, in a system call for example, before it abandons the thread.
    /// Defaults to 10 s: longer than a healthy disk ever takes, and well within the time that service managers allow
    /// before they kill a process.
    pub const fn stop_timeout(mut self, timeout: Duration) -> Self {
        self.0.stop_timeout = timeout;
        self
    }

    /// Which thread writes the log. Defaults to [`WriteMode::Auto`].
    #[doc(hidden)]
    pub const fn write_mode(mut self, mode: WriteMode) -> Self {
        self.0.write_mode = mode;
        self
    }

    /// The seed for the core's random election timeouts. By default it is derived from the id of the data directory and
    /// the number of starts, so that members differ.
    pub const fn seed(mut self, seed: u64) -> Self {
        self.0.seed = Some(seed);
        self
    }

    /// Caps the [levels](oarlock_wire::levels) that this member reports as readable.
    ///
    /// A cluster's levels are upgraded once every member reports that it reads the next ones. After that, the previous
    /// version can no longer start on the data. Capping one member at the levels in force lets you roll back the
    /// whole cluster. In a new cluster, cap every founder, because the others do not wait for one that has never run. A
    /// cap below the levels in the member's log has no effect, and one below [library level 7](FLOOR) is refused.
    ///
    /// Defaults to [`Levels::ALL`], because below library level 8 only TLS keeps outsiders from the peer port. A member
    /// that reads less than the cluster's levels is refused: both sides log a warning, and
    /// [`Status::links`](crate::Status::links) shows the refusal.
    pub const fn max_levels(mut self, levels: Levels) -> Self {
        self.0.max_levels = Some(levels);
        self
    }

    /// Caps the library level at that of the member's log at its start, unless the member is new.
    #[doc(hidden)]
    pub const fn hold_library_level(mut self) -> Self {
        self.0.holds_library_level = true;
        self
    }

    /// How many learners there may be after an addition or a demotion that is requested on this node. Defaults to
    /// [the cluster's limit](oarlock_membership::Cluster::max_learners), which is 1, as in etcd: each learner that
    /// catches up takes a snapshot's worth of the leader's disk and network.
    ///
    /// The entry carries the limit, so members with different values still agree on its result.
    pub const fn max_learners(mut self, learners: u64) -> Self {
        self.0.max_learners = Some(learners);
        self
    }

    /// How often a leader has the states of all members compared at one entry of the log. A member whose state differs
    /// is reported to [`Observer::states_differ`](crate::Observer::states_differ), and in
    /// `NodeHandle::comparison`. A group that sleeps on a host is compared when it next has work.
    ///
    /// Needs a [`StateMachine::fingerprint`](crate::StateMachine::fingerprint). Defaults to zero, which means never.
    /// Give all members the same value, because each of them may lead.
    pub const fn comparison_interval(mut self, interval: Duration) -> Self {
        self.0.comparison_interval = interval;
        self
    }

    /// Lets a leader answer lease reads without asking other members, for nearly half
    /// an election timeout after each confirmed round of reads. Off by default, as in etcd: it saves a round trip, but
    /// rests on an assumption about clocks, which only the operators of the machines can make.
    ///
    /// **The assumption.** The monotonic clocks of any two members differ in speed by at most `max_drift_percent`, and
    /// none stands still while its machine runs. Real clocks differ by far less than one percent. But when a virtual
    /// machine is paused, migrated or restored, or a laptop sleeps, its clock may have stood still while the others
    /// elected another leader; then a lease read can be stale. If that can happen, leave this off.
    ///
    /// **Followers.** For an election timeout after a follower has heard from its leader, or has started, it votes for
    /// no other member. Nor does it start an election early: [`initial_tick_advance`](Self::initial_tick_advance) does
    /// nothing during that time.
    ///
    /// **Mixed clusters are safe.** Every member should have this option and the same election timeout, but correctness
    /// does not rest on it. With each answer a member says for how long it withholds its vote
    /// ([`promise`](Self::promise)), and a leader has a lease only if a majority of the voters, itself included,
    /// promises at least as much as it does itself. Until then (while the option is rolled out, beside an older version
    /// or a shorter election timeout) reads take a round, and [`Status`](crate::Status) and the log say whose promise
    /// is too short. Promises are durable: a member that is restarted without the option, or with a shorter timeout,
    /// first keeps the longest promise that its log records. Once it has run for that long it forgets it, and later
    /// starts keep only the shorter one.
    ///
    /// Each read chooses whether to use the lease, because what a stale answer costs depends on what is read: see
    /// `NodeHandle::read_lease`.
    pub const fn lease_reads(mut self, max_drift_percent: u32) -> Self {
        self.0.lease_drift = Some(max_drift_percent);
        self
    }

    /// How long, by its own clock, this member votes for no other member after it heard from its leader. A follower
    /// promises this time to its leader, and a leader needs the same promise from others for a lease. Zero without
    /// [`lease_reads`](Self::lease_reads). Otherwise it is an election timeout minus five ticks, the possible error in
    /// counting ticks; by default that is half an election timeout.
    #[must_use]
    pub fn promise(&self) -> Duration {
        if self.0.lease_drift.is_none() {
            return Duration::ZERO;
        }
        self.0.heartbeat_interval.saturating_mul(self.0.election_ticks.saturating_sub(LEASE_SLACK))
    }

    /// How long a lease lasts, counted from the start of the round of reads that it rests on: a
    /// [`promise`](Self::promise), shortened by the drift allowed between two clocks. Zero without
    /// [`lease_reads`](Self::lease_reads).
    #[must_use]
    pub fn lease(&self) -> Duration {
        let drift = self.0.lease_drift.unwrap_or(0);
        self.promise().saturating_mul(100) / 100_u32.saturating_add(drift)
    }

    /// The shortest time without a leader after which a follower campaigns: `election_ticks` heartbeat intervals.
    #[must_use]
    pub const fn election_timeout(&self) -> Duration {
        self.0.heartbeat_interval.saturating_mul(self.0.election_ticks)
    }

    /// How long a request without a deadline of its own may take.
    #[must_use]
    pub fn effective_request_timeout(&self) -> Duration {
        self.0.request_timeout.unwrap_or_else(|| {
            self.election_timeout().saturating_mul(2).saturating_add(Duration::from_secs(5))
        })
    }

    /// The largest message that raft can make, of one large request or many small ones, in bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn largest_message(&self) -> u64 {
        /// An upper bound for the overhead of an append with one entry, in bytes.
        const HEAD: u64 = 1 << 10;
        let request = self.0.max_request_bytes.saturating_add(Payload::MAX_OVERHEAD) as u64;
        self.0.max_size_per_msg.max(request).saturating_add(HEAD)
    }

    /// Checks that the largest request fits a log that takes `max_batch` bytes at once.
    #[doc(hidden)]
    pub fn validate_log(&self, max_batch: u64) -> Result<(), ConfigError> {
        let request = self.max_request_bytes;
        let overhead = Payload::MAX_OVERHEAD as u64 + LogBatch::cost(&Entry::default());
        if (request as u64).saturating_add(overhead) > max_batch {
            return Err(ConfigError::RequestBeyondLog { request, log: max_batch });
        }
        Ok(())
    }

    /// Checks that the largest message that raft can make fits the frame.
    #[doc(hidden)]
    pub fn validate_frame(&self, frame: usize) -> Result<(), ConfigError> {
        let message = self.largest_message();
        let frame = frame as u64;
        if message > frame {
            return Err(ConfigError::MessageBeyondFrame { message, frame });
        }
        Ok(())
    }

    /// Checks that the settings fit together. Starting a node does the same.
    ///
    /// # Errors
    /// The first setting that cannot work.
    pub const fn validate(&self) -> Result<(), ConfigError> {
        if self.0.election_ticks < 5 {
            return Err(ConfigError::ElectionTicks { ticks: self.0.election_ticks });
        }
        if self.election_timeout().as_secs() > 24 * 3600 {
            return Err(ConfigError::ElectionTimeout);
        }

        if let Some(cap) = self.0.max_levels
            && !cap.covers(self.floor())
        {
            return Err(ConfigError::BelowFloor { cap, floor: self.floor() });
        }

        if self.0.max_waiting_proposals == 0 {
            return Err(ConfigError::NoRequests);
        }
        if self.0.max_size_per_msg == 0 || self.0.max_inflight_msgs == 0 {
            return Err(ConfigError::NoMessages);
        }
        if self.0.max_uncommitted_bytes < self.0.max_size_per_msg {
            return Err(ConfigError::Uncommitted {
                uncommitted: self.0.max_uncommitted_bytes,
                message: self.0.max_size_per_msg,
            });
        }
        if self.0.max_inflight_bytes < self.0.max_size_per_msg {
            return Err(ConfigError::Inflight {
                inflight: self.0.max_inflight_bytes,
                message: self.0.max_size_per_msg,
            });
        }

        if self.0.snapshot_count == 0 || self.0.snapshot_bytes == 0 {
            return Err(ConfigError::SnapshotCount);
        }

        if self.0.lease_drift.is_some() && !self.0.check_quorum {
            return Err(ConfigError::LeaseWithoutCheckQuorum);
        }
        if self.0.lease_drift.is_some() && self.0.election_ticks <= LEASE_SLACK {
            return Err(ConfigError::LeaseWithoutTime {
                ticks: self.0.election_ticks,
                slack: LEASE_SLACK,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid() {
        assert_eq!(Config::new().validate(), Ok(()));
        assert_eq!(Config::new().effective_request_timeout(), Duration::from_secs(7));
    }

    #[test]
    fn messages_without_a_limit_get_one_that_fits_into_memory() {
        assert_eq!(Config::new().max_inflight_msgs(usize::MAX).max_inflight_msgs, 1 << 20);
    }

    #[test]
    fn a_lease_ends_before_the_election_timeout() {
        assert_eq!(Config::new().lease(), Duration::ZERO);
        let config = Config::new().lease_reads(0);
        assert_eq!(config.lease(), Duration::from_millis(500));
        assert_eq!(config.clone().lease_reads(100).lease(), Duration::from_millis(250));
        assert!(config.clone().lease_reads(u32::MAX).lease() < Duration::from_millis(1));
        assert_eq!(config.election_ticks(5).lease(), Duration::ZERO);
    }

    #[test]
    fn what_cannot_work_is_named() {
        let cases = [
            (Config::new().election_ticks(4), ConfigError::ElectionTicks { ticks: 4 }),
            (Config::new().heartbeat_interval(Duration::MAX), ConfigError::ElectionTimeout),
            (Config::new().max_waiting_proposals(0), ConfigError::NoRequests),
            (Config::new().max_size_per_msg(0), ConfigError::NoMessages),
            (Config::new().max_inflight_msgs(0), ConfigError::NoMessages),
            (
                Config::new().max_uncommitted_bytes(1),
                ConfigError::Uncommitted { uncommitted: 1, message: 1 << 20 },
            ),
            (
                Config::new().max_inflight_bytes(1),
                ConfigError::Inflight { inflight: 1, message: 1 << 20 },
            ),
            (Config::new().snapshot_count(0), ConfigError::SnapshotCount),
            (Config::new().snapshot_bytes(0), ConfigError::SnapshotCount),
            (
                Config::new().lease_reads(1).check_quorum(false),
                ConfigError::LeaseWithoutCheckQuorum,
            ),
            (
                Config::new().lease_reads(1).election_ticks(5),
                ConfigError::LeaseWithoutTime { ticks: 5, slack: 5 },
            ),
        ];

        for (config, error) in cases {
            assert_eq!(config.validate(), Err(error));
        }
    }
}
