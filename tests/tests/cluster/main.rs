//! Tests of the real binary, one file for each topic.
#![expect(clippy::print_stderr, reason = "tests print their progress")]

mod bootstrap;
mod corruption;
mod crash;
mod damage;
mod deploy;
mod distance;
#[cfg(target_os = "linux")]
mod guests;
mod histories;
mod locks;
mod members;
mod mistakes;
mod moves;
mod obstacles;
mod one;
mod one_way;
mod operations;
mod partitions;
mod peer_port;
mod probes;
mod random_requests;
mod refusals;
mod repair;
mod request_limits;
mod rescue;
mod secret;
mod snapshots;
mod stops;
mod sync_before_answer;
mod three;
mod upgrade;
mod users;
mod util;
mod volumes;
