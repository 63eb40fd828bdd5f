//! Levels: how members with different versions work together.
//!
//! A cluster has two level numbers ([`Levels`](oarlock_membership::Levels)). They say which kinds of entries and
//! snapshot heads the library writes, and which commands and snapshots the state machine writes. Both begin at 0. The
//! leader raises them by an entry in the log, when every member is connected and has said in its hello that it reads
//! the next level. `Config::wait_for_founders` can exempt a minority of founders that have never run.
//!
//! | library level | adds |
//! |---|---|
//! | 0 | commands, conf changes, members' attributes, and heads of snapshots (version 1) |
//! | 1 | the entry that raises levels (payload of kind 3), and heads of snapshots with levels in them (version 2) |
//! | 2 | entries by which members compare their states (payload of kind 4) |
//! | 3 | profiles of members, conditions on changes, awaited promotions, demotions, heads without content |
//! | 4 | changes of the members that carry their limit of learners |
//! | 5 | the history id, in the entry that raises the levels, in heads of snapshots, and in every Raft message |
//! | 6 | the migrations of `oarlock-service`, and snapshots that record them |
//! | 7 | snapshots of `oarlock-service` that tell `Some(None)` from `None` |
//!
//! When a build can reach a level, the level is final. Later additions need the next one.

mod gate;
#[doc(hidden)]
pub use gate::{LevelGate, NotReadable};

mod level_upgrades;
#[doc(hidden)]
pub use level_upgrades::LevelUpgrades;

/// The highest library level that this version reads and writes.
pub const LIBRARY: u32 = 7;

/// The library level from which the log may hold a [`Profile`](oarlock_membership::Profile), or a
/// [`ChangeRequest`](oarlock_membership::ChangeRequest) that is not plain.
pub const MEMBER_REQUESTS: u32 = 3;

/// The library level from which a state machine that keeps its own data has
/// snapshots without content.
pub const BARE_HEADS: u32 = 3;

/// The library level from which a change of the members
/// [carries its limit of learners](oarlock_membership::ChangeRequest::with_max_learners).
pub const LEARNER_LIMITS: u32 = 4;

/// The library level from which a cluster has a [`History`](oarlock_membership::History).
pub const HISTORY: u32 = 5;

/// The library level from which a service of `oarlock-service` runs its migrations.
pub const SERVICE_MIGRATIONS: u32 = 6;

/// The library level from which a snapshot of `oarlock-service` tells `Some(None)` from `None`.
pub const SERVICE_NESTED_OPTIONS: u32 = 7;
