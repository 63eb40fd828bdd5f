#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

// Modules log through `use crate::log;`, so that each line names the host and the group for which its thread works.
use oarlock_logstore::log_scope::macros as log;

pub use oarlock_logstore::raft_logger;
pub use {
    oarlock_logstore as logstore, oarlock_membership as membership, oarlock_wire as wire, raft,
};

mod core;
pub use core::{Core, StepError, must_persist_before_apply, should_wait_wal_sync};

mod effects;
pub use effects::{
    AfterPersist, ApplyStage, Effects, Event, Held, MembersApplied, Now, Persist, ReadsConfirmed,
    Restore, RoleChange, prune_messages,
};

pub mod bootstrap;

mod config;
pub use config::{Config, ConfigError, WriteMode};

mod state_machine;
pub use state_machine::{
    Applied, ApplyError, Committed, Fingerprint, RestoreError, SnapshotView, StateMachine,
};

mod watched;

mod error;
pub use error::{
    AskError, Busy, ChangeMembersError, HeldBack, LevelError, NodeEnd, NodeError, ProposeError,
    ReadError, StartError, TransferError, Unknown, WaitError,
};

mod report;
pub use report::comparison::{Comparison, Difference};
pub use report::observer::{NoObserver, Observer, Stalled, Stats};
pub use report::status::{
    LevelStatus, LinkStatus, PeerState, PeerStatus, Quarantine, RefusalStatus, Role, Status, Vitals,
};
pub use report::subscription::{NodeEvent, Subscription};

mod log_view;
pub use log_view::{Fetch, LogView, WantedSnapshot};

#[doc(hidden)]
pub mod driver;

#[doc(hidden)]
pub mod util;
