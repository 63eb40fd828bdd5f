#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod messages;

#[doc(hidden)]
pub mod members;
pub use members::host_of;

#[doc(hidden)]
pub mod origin;

#[doc(hidden)]
pub mod proof;

#[doc(hidden)]
pub mod rescue;

mod rescue_plan;
pub use rescue_plan::{GroupRescue, Obstacle, RescuePlan};
