//! The one sequence by which a member with a log on disk starts.
//!
//! A program states its [`Intent`]. A [`Start`] inspects the directory, lets the pure function in `plan.rs` choose the
//! next step, and carries that out, until the member can run or is refused. The [`JoinHandler`] of a running member
//! answers its queries. The server, `NodeSetup` and the simulation of mistakes all run this code.

pub use oarlock_core::driver::handshake::supported_levels;

mod intent;
pub use intent::{Application, Goal, Intent, MemberList, Recheck, Rescue, RescueGuard};

mod directory;
pub use directory::{DataDir, Disk, SET_ASIDE};

mod plan;
pub use plan::DataFault;

mod program;
pub use program::{Cause, Damage, Program, Refused, Started, Watcher};

mod sequence;
pub use sequence::Start;

mod error;
pub use error::{NoRepair, SetupError};

mod alone;
mod bootstrap;
mod join;
mod log_end;
mod peers;
mod repair;
mod rescue;
mod restored;
mod spelling;
mod survivors;
mod waits;

mod handler;
pub use handler::{AdmittingNode, JoinHandler, JoinRules, Replacement};

mod replay;
pub use replay::NoState;

use crate::rounds::LOG_TARGET;
