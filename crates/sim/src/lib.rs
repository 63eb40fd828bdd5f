#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))] // docs.rs builds with nightly, and then says which items need a feature

#[doc(hidden)]
#[expect(missing_debug_implementations, reason = "the types of a front end need not have one")]
pub mod harness;

#[doc(hidden)]
pub mod seeds;

#[cfg(feature = "wal")]
pub mod sim;

mod state_machine;
pub use state_machine::{MachineFixture, state_machine, state_machine_checks};

pub mod witness;
