//! Levels: how members with different versions work together.
//!
//! A cluster has two level numbers ([`Levels`](oarlock_membership::Levels)). They say which kinds of entries and
//! snapshot heads the library writes, and which commands and snapshots the state machine writes. Both begin at 0. The
//! leader raises them by an entry in the log, when every member is connected and has said in its hello that it reads
//! the next level. It does not wait for a minority of founders that have never run, and takes them to read the
//! [`FLOOR`].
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
//! | 8 | the cluster's secret, in the entry that raises the levels, in heads of snapshots, and in hellos |
//!
//! When a build can reach a level, the level is final. Later additions need the next one.

mod gate;
#[doc(hidden)]
pub use gate::{LevelGate, NotReadable};

mod level_upgrades;
#[doc(hidden)]
pub use level_upgrades::LevelUpgrades;

/// The highest library level that this version reads and writes.
pub const LIBRARY: u32 = 8;

/// The lowest library level that a running member reads. A leader raises older data to it without waiting for anybody.
pub const FLOOR: u32 = 7;

/// The library level from which a state machine that keeps its own data has
/// snapshots without content.
pub const BARE_HEADS: u32 = 3;

/// The library level from which a cluster has a [`History`](oarlock_membership::History).
pub const HISTORY: u32 = 5;

/// The library level from which a cluster has a secret, and demands it from peers without a verified certificate.
pub const SECRET: u32 = 8;
