//! The simulated cluster, and the judges of its histories.

mod cluster;
mod judged;
mod linearizability;
mod services;
