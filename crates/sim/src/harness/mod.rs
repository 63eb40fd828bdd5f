//! Members that take one step at a time, under the [`Witness`](crate::witness::Witness). Not a stable API.
//!
//! A [`Node`] does the work of the threads of `oarlock-raftnode`, with the same core, boot, ready loop, order of
//! applying and compaction. A front end chooses the order of the steps, and carries the packets. There are four: the
//! seeded simulator, the simulation of an operator's mistakes, the interpreter of `tests/scenarios`, and the tests of
//! the core. Each implements [`Process`].

mod admission;
mod apply;
mod cluster;
mod compaction;
mod memory;
mod model;
mod node;
mod packet;
mod process;
mod ready;
mod recipients;
mod requests;
mod writes;

pub use admission::Admission;
pub use apply::Job;
pub use cluster::{Cluster, Loss, Member, founders, new_member};
pub use compaction::Task;
pub use memory::{MemDisk, Words};
pub use node::{Node, Options, is_accepted};
pub use packet::{Packet, Transmission};
pub use process::{Activity, Context, CrashPoint, Error, Process};
pub use requests::Proposal;
pub use writes::Write;
