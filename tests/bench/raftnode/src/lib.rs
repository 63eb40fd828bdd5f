//! `cargo xtask bench raftnode`: oarlock-raftnode beside openraft, bare raft-rs, a synchronous loop and the disk.
//!
//! Two programs share this: the bench itself, and one that counts every allocation, which would slow the bench down.

mod bare;
mod direct;
mod disk;
mod looped;
mod machine;
mod medium;
mod memory;
mod nodes;
mod open;
mod processes;
mod service;
mod stepped;
mod tasks;
mod watched;
mod work;

pub use work::BENCH;
