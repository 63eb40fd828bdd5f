#![doc = include_str!("../README.md")]
//!
//! # Modules
//!
//! The modules are for further subjects. [`status`] and [`error`] have what a node reports. To replace the log or the
//! transport, prepare a log with [`bootstrap`], and start the node with [`NodeBuilder`].
//!
//! # Threads and callbacks
//!
//! [`NodeHandle`] can be used from any thread; its methods do not block, except those that say so. [`StateMachine`] is
//! called on the apply thread, and each method of [`status::Observer`] on the thread that its documentation
//! names. Queries are answered on the transport's threads.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))] // docs.rs builds with nightly, and then says which items need a feature

// Modules log through `use crate::log;`, so that each line names the host and the group for which its thread works.
use oarlock_logstore::log_scope::macros as log;

#[cfg(feature = "wal")]
pub use oarlock_wal as wal;
#[cfg(feature = "metrics")]
pub use prometheus;
pub use {
    bytes::Bytes, oarlock_membership as membership, oarlock_transport as transport, raft, slog,
};

mod driver;
#[doc(alias("raftNode", "newRaftNode"))]
pub use driver::NodeBuilder;
pub use driver::{Backup, BackupFile, NodeHandle, SavedBackup};

mod waiter;
pub use waiter::Pending;

pub mod sessions;

// Shared with the crates above. No stable API.
#[doc(hidden)]
pub use oarlock_logstore::chain;

#[cfg(feature = "wal")]
mod setup;
#[cfg(feature = "wal")]
pub use {
    oarlock_admission::setup::SetupError,
    setup::{NodeSetup, StartMode},
};

// The crates below, by name: a glob would also publish the seams between them.

#[doc(alias = "raftNodeConfig")]
pub use oarlock_core::Config;
pub use oarlock_core::{
    Applied, ApplyError, Committed, NodeEnd, ProposeError, ReadError, RestoreError, SnapshotView,
    StateMachine,
};
pub use oarlock_logstore::SnapshotId;
pub use oarlock_membership::Levels;
pub use oarlock_wire::levels;

/// Why a request or a start has failed. The errors of proposals and reads are at the crate's root.
pub mod error {
    pub use oarlock_core::{
        AskError, Busy, ChangeMembersError, ConfigError, HeldBack, LevelError, NodeError,
        StartError, TransferError, Unknown, WaitError,
    };

    #[cfg(feature = "wal")]
    pub use oarlock_admission::setup::NoRepair;

    pub use crate::driver::OperationError;
    pub use crate::waiter::Abandoned;
}

/// What a node reports about itself: its status, events, counters and metrics.
pub mod status {
    #[doc(alias("raftReadyHandler", "TimeoutDetector"))]
    pub use oarlock_core::Observer;
    pub use oarlock_core::{
        Comparison, Difference, LevelStatus, LinkStatus, NoObserver, NodeEvent, PeerState,
        PeerStatus, Quarantine, RefusalStatus, Role, Stalled, Stats, Status, Subscription, Vitals,
        raft_logger,
    };

    #[cfg(feature = "metrics")]
    pub use crate::driver::Metrics;
}

/// Where a node keeps its log and its snapshots: the traits for a store of your own, and the stores of this crate.
pub mod storage {
    pub use oarlock_core::WriteMode;
    pub use oarlock_logstore::{
        HeaderError, LogBatch, LogError, LogReader, LogState, LogStore, SnapshotError,
        SnapshotMark, SnapshotSink, SnapshotSource, SnapshotStore, Space, convert, encoding,
    };
    #[cfg(feature = "testing")]
    pub use oarlock_logstore::{MemSnapshots, MemStore};
    #[cfg(feature = "wal")]
    pub use oarlock_logstore::{SnapshotFiles, WalOptions, WalStore, WalStoreError, WalView};
    pub use oarlock_wire::{SnapshotHead, SnapshotHeadError};
}

/// An apply loop of your own, in place of a [`StateMachine`], and the fingerprint of a state.
pub mod apply {
    pub use oarlock_core::Fingerprint;
    pub use oarlock_core::driver::apply::{Command, Step};

    #[doc(alias("toApply", "notifyc"))]
    pub use crate::driver::Apply;
    #[doc(alias = "applyc")]
    pub use crate::driver::ApplyQueue;
}

/// The receiving ends of [`NodeHandle::ask_leader`] and [`NodeHandle::propose_many`].
pub mod requests {
    pub use crate::driver::{Question, Reply, Results};
}

#[cfg(feature = "metrics")]
#[doc(hidden)]
pub use driver::MetricsPage;

/// Prepares a log so that a node can start from it.
///
/// Call [`boot`](bootstrap::boot) once, before raft-rs sees the log. It writes everything that a new member needs in
/// one synced batch, so a crash at any time leaves a log that can be booted. It also checks everything on which raft-rs
/// would panic. Each fault is a [`BootError`](bootstrap::BootError) that says what to do.
///
/// Before a member bootstraps with an empty log, let a [`Survey`](bootstrap::Survey) ask its peers whether it has run
/// before.
pub mod bootstrap {
    #[cfg(feature = "wal")]
    #[doc(hidden)]
    pub use oarlock_admission::setup::NoState;
    pub use oarlock_admission::{Admission, Answer, Decision};
    #[doc(hidden)]
    pub use oarlock_admission::{MemberIdentity, check_membership};
    #[doc(hidden)]
    pub use oarlock_admission::{ReplayError, Replayed, replay, rescue_into_snapshot};
    pub use oarlock_admission::{Survey, SurveyError, ask_members_with};
    #[doc(alias("startNode", "restartNode"))]
    pub use oarlock_core::bootstrap::Boot;
    #[doc(alias("bootstrap", "readWAL"))]
    pub use oarlock_core::bootstrap::boot;
    #[doc(alias("restartAsStandaloneNode", "createConfigChangeEnts", "force_new_cluster"))]
    pub use oarlock_core::bootstrap::plan_standalone;
    pub use oarlock_core::bootstrap::{
        BootError, BootState, DirectoryVerdict, Metadata, MetadataError, Recovered, Remedy,
        Standalone, Unwelcome, boot_or_restart, bootstrap_from_backup, bootstrap_from_state,
        forget_promises, is_initialised, record_own_data,
    };
    #[doc(hidden)]
    pub use oarlock_core::bootstrap::{bootstrap_as_admitted, record_verdict, stored_verdict};
}

/// What `oarlock-service` gives to [`NodeBuilder::for_service`].
#[doc(hidden)]
pub mod service {
    pub use oarlock_core::driver::Hashes;

    pub use crate::driver::BackupKind;
    #[cfg(feature = "wal")]
    pub use crate::driver::place_outside;
    pub use crate::driver::state::service::{Hashing, ServiceState, SteadinessTest};
}

/// A node without threads, for multi-Raft programs that run many nodes, such as `oarlock-host`.
///
/// [`NodeBuilder::start_hosted`] returns the usual [`NodeHandle`], and a [`Hosted`](hosted::Hosted) that does the
/// node's work when you call it. Your [`Runtime`](hosted::Runtime) is told which call is due. These calls run the same
/// code as the threads of an ordinary node, so all the same guarantees hold.
///
/// | work | may block | so run it on |
/// |---|---|---|
/// | [`pass`](hosted::Hosted::pass) | never | one thread for each core |
/// | [`write`](hosted::Hosted::write), [`sync`](hosted::Hosted::sync) | on the disk | one thread for each log |
/// | [`apply`](hosted::Hosted::apply) | as the state machine does | a pool |
/// | [jobs](hosted::Job) | on the disk, and as the state machine does | a pool |
///
/// One thread can do all of it, as in a simulation. Do not call the handle's blocking methods on that thread.
#[doc(hidden)]
pub mod hosted {
    pub use oarlock_core::util::ids::{random_id, with_seeded_ids};
    pub use oarlock_logstore::log_scope::LogScope;

    #[doc(hidden)]
    pub use crate::driver::panic_message;
    pub use oarlock_wire::last_covered;

    pub use crate::driver::hosted::Hosted;
    pub use crate::driver::question_link::QuestionLink;
    pub use crate::driver::runtime::{
        Job, JobKind, Liveness, LivenessInput, Memory, Runtime, Work,
    };
    pub use crate::driver::shared_backoff::SharedBackoff;
    pub use crate::driver::unix_seconds;
    pub use crate::waiter::{Resolver, pending, spawn};
}

/// A node's decisions without threads, clocks, files or sockets, for simulators and for loops of your own.
///
/// [`Core`](core::Core) owns raft-rs's `RawNode`. It takes everything that arrives, and returns the work to do as
/// [`Effects`](core::Effects), in stages whose order a driver must keep. The same calls in the same order, with the
/// same seed, give the same results.
///
/// The node's own loop around these calls is private. So a loop of your own has to schedule ticks, snapshots and
/// compactions itself, check its peers' handshakes, raise the levels, and drop repeated proposals before it applies
/// them. The example `own_core` shows a small one.
pub mod core {
    #[doc(alias = "shouldWaitWALSync")]
    pub use oarlock_core::must_persist_before_apply;
    #[doc(alias = "processMessages")]
    pub use oarlock_core::prune_messages;
    pub use oarlock_core::{
        AfterPersist, ApplyStage, Core, Effects, Event, Fetch, Held, LogView, MembersApplied, Now,
        Persist, ReadsConfirmed, Restore, RoleChange, StepError, WantedSnapshot,
    };
}

/// The messages between nodes, and their validation before they reach raft-rs.
///
/// Bytes from peers are decoded by prost and by checked conversions, never by raft-rs's own codec. A Raft message is
/// split into a small head and the data of its entries, which is sent and received without a copy.
/// [`route`](wire::route) says which lane (connection) a message takes, and which messages a full queue drops first.
///
/// Decoding checks that bytes are well-formed. [`validate`](wire::validate) checks that a message is valid in the
/// node's present state, because raft-rs panics on some that are not.
pub mod wire {
    #[doc(hidden)]
    pub use oarlock_wire::{
        AnswerFrame, Hello, QuestionFrame, QuestionId, Unanswered, encode_answer, encode_question,
    };
    pub use oarlock_wire::{
        AttributeUpdate, Channel, ComparisonStep, Forward, ForwardKind, ForwardRefusal,
        ForwardReply, Inbound, MAX_ENTRIES, MAX_HEAD, Payload, Refused, Route, Verdict, View,
        Window, WindowError, WireError, check_conf_state, decode, decode_snapshot, encode,
        encode_forward, encode_forward_reply, encode_snapshot, promise, route, set_promise,
        validate,
    };
}

/// Conformance suites for stores and state machines, a checker of histories, and with feature `wal` a simulated
/// cluster.
///
/// Call a suite from a `#[test]`: [`log_store`](testing::log_store()), [`snapshot_store`](testing::snapshot_store()),
/// [`state_machine`](testing::state_machine()) or [`session_store`](testing::session_store()). Each takes a fixture,
/// which makes an instance, crashes it, and reads its state; [`LogFixture`](testing::LogFixture) has an example.
///
/// [`linearizability`](testing::linearizability) checks what the clients of a whole cluster were told. `sim` runs a
/// cluster of a [`StateMachine`] in one thread, under faults.
#[cfg(feature = "testing")]
pub mod testing {
    #[doc(inline)]
    pub use oarlock_linearizability as linearizability;
    pub use oarlock_logstore::testing::{
        Check, LogFixture, SnapshotFixture, entries, entry, hard_state, log_store,
        log_store_checks, mark, snapshot_store, snapshot_store_checks,
    };
    #[cfg(feature = "wal")]
    pub use oarlock_sim::sim;
    pub use oarlock_sim::{MachineFixture, state_machine, state_machine_checks, witness};

    pub use crate::sessions::conformance::{session_store, session_store_checks};
}
