//! Scripted schedules of several cores in one thread.
//!
//! A scenario is a file of commands, each followed by its output (the format is described in
//! `tests/scenarios/README.md`). The nodes are those of `oarlock_sim::harness`, on stores in memory. A script says
//! which node writes, syncs, reports, applies, sends and crashes, and when.
//!
//! Whatever a script does, the same invariants are checked after each of its commands: one leader per term, log
//! matching, committed entries are on a majority of disks and never change, no message is sent before the state that it
//! promises is on disk, nothing is applied before it is committed and durable, members are a fold of the log, reads are
//! not stale, and every answer is true.
//!
//! ```
//! use oarlock_tests::script::Script;
//! let mut script = Script::new();
//! script.run("nodes 1 2 3")?;
//! script.run("elect 1")?;
//! script.run("propose 1 hello")?;
//! assert_eq!(script.run("settle")?, "1: \"hello\" applied at 2/5\n");
//! # Ok::<(), String>(())
//! ```

mod net;
mod node;
mod steps;
mod trace;
mod twin;
mod world;

mod arguments;
mod show;

mod run;
pub use run::Script;

mod file;
pub use file::check_file;

mod differential;
pub use differential::compare_with_twins;
pub use twin::Comparisons;
