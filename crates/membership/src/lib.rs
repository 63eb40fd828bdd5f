//! The members of a Raft cluster as a value, and the rules for adding, promoting and removing them. The crate also
//! plans a *rescue*, the forced restart of one member as a cluster of its own, like etcd's `--force-new-cluster`.
//!
//! All functions are pure: they use no files, sockets, threads or clocks (time is an argument), and no Raft library. So
//! they work in an apply loop, where every member must get the same result, and in a recovery tool, which has no apply
//! loop.
//!
//! ```
//! use oarlock_membership::{Change, ChangeError, Cluster, Member};
//!
//! let mut cluster = Cluster::from_initial(
//!     "etcd-cluster-1",
//!     &[("infra1", ["http://127.0.0.1:12380"]), ("infra2", ["http://127.0.0.1:22380"])],
//! )?;
//! let infra1 = cluster.member_by_name("infra1").expect("just listed").id;
//! assert_eq!(infra1, 0x8211f1d0f64f3269); // the id that etcd derives from the same flags
//!
//! let joiner = Member::joining(["http://127.0.0.1:32380"], 1_700_000_000);
//! cluster.apply(&Change::AddLearner(joiner.clone()))?;
//! cluster.apply(&Change::Promote(joiner.id))?;
//! cluster.apply(&Change::Remove(infra1))?;
//! assert!(matches!(cluster.apply(&Change::Remove(infra1)), Err(ChangeError::Removed { .. })));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Guarantees
//! - The same changes in the same order give the same [`Cluster`] and the same refusals on every member.
//! - A removed id stays removed. Only a [rescue](StandalonePlan) can bring it back.
//! - [`Configuration`] accepts and refuses the same changes as raft-rs, joint ones included.
//! - Invalid bytes, such as an unknown number or the context of another program, are a typed error, never a default
//!   value or a panic.
//!
//! # What it does not do
//! This crate sends, stores and proposes nothing. It does not know which members are alive:
//! [`Cluster::ready_to_remove`] and similar methods take a predicate. It does not resolve host names.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

pub mod quorum;
pub mod record;

mod debug;

mod id;
pub use id::{ProposalId, cluster_id, member_id, rescued_cluster_id};

mod member;
pub use member::{DEFAULT_MAX_LEARNERS, Member};

mod entry;
pub use entry::{EntryKind, EntryView, PlannedEntry, UnknownEntryKind};

mod change;
#[doc(alias = "getIDs")]
pub use change::ids_from;
pub use change::{Change, ChangeContext, ChangeEntry, ReadFault, StepContext, UnreadableChange};

mod configuration;
pub use configuration::{Configuration, ConfigurationError};

mod cluster;
pub use cluster::{
    Applied, AppliedEntry, ChangeError, ChangeRequest, Cluster, Disagreement, HeadError, History,
    InitialError, JoinError, Levels, NotReady, ParseLevelsError, Profile, RescueProof, match_peers,
    parse_initial_cluster,
};

mod url;
pub use url::{UrlFault, UrlParts, check_peer_url, is_unspecified, same_url, same_urls};

mod standalone;
pub use standalone::{HardState, LogSpan, PlanError, StandalonePlan, Survivor, UncommittedTail};

/// The examples of the README, compiled and run.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
