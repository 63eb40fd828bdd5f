#![doc = include_str!("../README.md")]
//!
//! # Where to start
//!
//! [`StateMachine`] is what you implement, and [`Config`] what you tune. `NodeSetup` starts a node on disk and TCP, and
//! [`NodeBuilder`] starts one on any [`LogStore`] that [`bootstrap::boot`] has prepared. You then hold a
//! [`NodeHandle`]. [`core`] is the ready loop itself, for simulators and for drivers of your own.
//!
//! # Threads and callbacks
//!
//! [`NodeHandle`] can be used from any thread; its methods do not block, except those that say so. [`StateMachine`] is
//! called on the apply thread, and each method of [`Observer`] on the thread that its documentation names. Queries are
//! answered on the transport's threads.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))] // docs.rs builds with nightly, and then says which items need a feature

// So that each `log::warn!` of this crate names the host and the group for which its thread works.
extern crate self as log;
use oarlock_logstore::log_scope::macros::*;

#[cfg(feature = "wal")]
pub use oarlock_wal as wal;
#[cfg(feature = "metrics")]
pub use prometheus;
pub use {
    bytes::Bytes, oarlock_membership as membership, oarlock_transport as transport, raft, slog,
};

mod driver;
#[cfg(feature = "metrics")]
pub use driver::Metrics;
pub use driver::{Apply, ApplyQueue, Backup, NodeBuilder, NodeHandle, Question, Reply, Results};

mod waiter;
pub use waiter::{Abandoned, Pending};

pub mod sessions;

#[cfg(feature = "wal")]
mod setup;
#[cfg(feature = "wal")]
pub use {
    oarlock_admission::setup::SetupError,
    setup::{NodeSetup, StartMode},
};

// The crates below, by name: a glob would also publish the seams between them.

pub use oarlock_core::driver::apply::{Command, Step};
pub use oarlock_core::{
    Applied, ApplyError, AskError, Busy, ChangeMembersError, Committed, Comparison, Config,
    ConfigError, Difference, Fetch, Fingerprint, HeldBack, LevelError, LevelStatus, LinkStatus,
    LogView, NoObserver, NodeEnd, NodeError, NodeEvent, Observer, PeerState, PeerStatus,
    ProposalTimes, ProposeError, Quarantine, ReadError, RefusalStatus, RestoreError, Role,
    SnapshotView, SnapshotWish, Stalled, StartError, StateMachine, Stats, Status, Subscription,
    TransferError, Unknown, Vitals, WaitError, WriteMode, raft_logger,
};
pub use oarlock_logstore::convert;
pub use oarlock_logstore::{
    HeaderError, LogBatch, LogError, LogReader, LogState, LogStore, SnapshotError, SnapshotId,
    SnapshotMark, SnapshotSink, SnapshotSource, SnapshotStore, Space, encoding,
};
#[cfg(feature = "testing")]
pub use oarlock_logstore::{MemSnapshots, MemStore};
#[cfg(feature = "wal")]
pub use oarlock_logstore::{SnapshotFiles, WalOptions, WalStore, WalStoreError, WalView};
pub use oarlock_membership::Levels;
pub use oarlock_wire::{
    AttributeUpdate, ComparisonStep, Payload, SnapshotHead, SnapshotHeadError, Verdict, Window,
    WindowError, levels,
};

/// Prepares a log so that a node can start from it.
///
/// Call [`boot`](bootstrap::boot) once, before raft-rs sees the log. It writes everything that a new member needs in
/// one synced batch, so a crash at any time leaves a log that can be booted. It also checks everything on which raft-rs
/// would panic. Each fault is a [`BootError`](bootstrap::BootError) that says what to do.
///
/// Before a member bootstraps with an empty log, let a [`Survey`](bootstrap::Survey) ask its peers whether it has run
/// before.
pub mod bootstrap {
    pub use oarlock_admission::{Survey, SurveyError, ask_members, ask_members_with};
    #[doc(hidden)]
    pub use oarlock_core::bootstrap::stored_verdict;
    pub use oarlock_core::bootstrap::{
        Admission, Answer, Boot, BootError, Decision, FieldChanged, Metadata, MetadataError, Place,
        Recovered, Remedy, Standalone, Unwelcome, Verdict, boot, boot_or_restart,
        check_not_bootstrapped, check_welcome, forget_promises, found_from_backup,
        found_from_state, is_initialised, plan_standalone, plan_standalone_with_data,
        record_own_data, record_verdict,
    };
    pub use oarlock_core::driver::replay::{ReplayError, Replayed, replay};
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
pub mod hosted {
    pub use oarlock_core::util::ids::{random_id, with_seeded_ids};
    pub use oarlock_logstore::log_scope::LogScope;

    pub use crate::driver::hosted::Hosted;
    pub use crate::driver::runtime::{Job, JobKind, Liveness, Memory, Runtime, Standing, Work};
    pub use crate::waiter::{Resolver, pending};
}

/// A node's decisions without threads, clocks, files or sockets, for simulators and for loops of your own.
///
/// [`Core`](core::Core) owns raft-rs's `RawNode`. It takes everything that arrives, and returns the work to do as
/// [`Effects`](core::Effects), in stages whose order a driver must keep. The same calls in the same order, with the
/// same seed, give the same results.
pub mod core {
    pub use oarlock_core::{
        AfterPersist, ApplyStage, Core, Effects, Event, Held, MembersApplied, Now, Persist,
        ReadsConfirmed, Restore, RoleChange, StepError, must_persist_before_apply, prune_messages,
        should_wait_wal_sync,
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
    pub use oarlock_wire::{
        Abilities, AnswerFrame, Forward, ForwardKind, ForwardRefusal, ForwardReply, Hello, Inbound,
        MAX_ENTRIES, MAX_HEAD, QuestionFrame, QuestionId, Refused, Route, Unanswered, View, Way,
        WireError, check_conf_state, decode, decode_snapshot, encode, encode_answer,
        encode_forward, encode_forward_reply, encode_question, encode_snapshot, promise, route,
        set_promise, validate,
    };
}

/// Conformance suites for stores and state machines, a checker of histories, and with feature `wal` a simulated
/// cluster.
///
/// Call a suite from a `#[test]`: [`log_store`](testing::log_store()), [`snapshot_store`](testing::snapshot_store()) or
/// [`state_machine`](testing::state_machine()). Each takes a fixture, which makes an instance, crashes it, and reads
/// its state; [`LogFixture`](testing::LogFixture) has an example.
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
}
