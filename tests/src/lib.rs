//! Whole clusters, for tests: real `oarlock` processes on loopback with their data on a real disk, a client of our
//! own, and the loop that kills servers under load and counts what was lost.
//!
//! Every wait has a deadline, and every process is killed on drop. A failed test prints the ends of the logs, and keeps
//! the data directories.
//!
//! ```no_run
//! use oarlock_tests::{Cluster, scenario};
//!
//! scenario("a write reaches everybody", |scratch| {
//!     let cluster = Cluster::start(scratch, 3)?;
//!     cluster.client(0)?.put("k", "v")?;
//!     assert_eq!(cluster.client(2)?.get("k")?.expect("written").value, "v");
//!     Ok(())
//! });
//! ```
//! # Tools
//! A test that needs a program which may not be installed asks [`require()`] for it, and returns early without it.
#![forbid(unsafe_code)]
#![expect(clippy::print_stderr, reason = "failures are printed with the test output")]

mod background;

mod certificates;

mod churn;
pub use churn::Churn;

mod client;
pub use client::{
    Client, Credentials, KeyRange, KeyValue, ListedMember, MemberStatus, Page, UserChange,
    is_denial,
};

mod cluster;
pub use cluster::{Cluster, Member};

mod crash;
pub use crash::{CrashOptions, CrashReport, crash_loop, short_crash_loop};

mod drivers;
pub use drivers::{
    Connections, PatroniPrograms, ProcedureOptions, SoakOptions, docker, kubernetes, patroni,
    power_cuts, procedures, prometheus, soak,
};

mod failure;
pub use failure::{Failure, Outcome};

mod golden;
pub use golden::unpack;

mod guest;
pub use guest::{assert_nothing_remains, in_own_process};

mod http;
pub use http::{HttpAnswer, http_get};

mod ledger;
pub use ledger::Ledger;

mod locks;
pub use locks::{Hold, LockUsers};

mod partition;
pub use partition::Network;

mod pb;

pub use oarlock_ports::{free_port, require_addresses, require_proc, require_that, seeds, skip};

mod process;
pub use process::Process;

mod requests;
pub use requests::{RandomRequest, random_request};

mod require;
pub use require::{etcdctl, require};

mod scratch;
pub use scratch::{Scratch, scenario};

pub mod script;

mod server;
pub use server::{Accepts, ClientTls, Flags, PeerTls, failpoint_binary, server_binary};

mod sharers;
pub use sharers::Sharers;

mod upgrade;
pub use upgrade::{
    UpgradeOptions, UpgradeReport, Version, upgrade, upgrade_during_splits, upgrade_library,
    upgrade_with_expired_ca,
};

mod users;
pub use users::Administrator;

mod wait;
pub use wait::eventually;

mod watchers;
pub use watchers::{Watched, Watchers};

mod writers;
pub use writers::Writers;

/// The example of the README, compiled and run with the doctests.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub struct Readme;

/// The examples of the guide to services, compiled with the doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/service.md")]
pub struct ServiceGuide;

/// The example of the guide to many groups, compiled with the doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/many-groups.md")]
pub struct ManyGroupsGuide;
