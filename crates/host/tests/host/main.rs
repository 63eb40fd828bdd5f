//! Hosts with their threads, on real files and TCP.

mod golden;
mod groups;
mod guards;
mod history;
mod isolation;
mod kill;
mod maintenance;
mod moves;
mod outsiders;
mod rescue;
mod sleep;
mod splits;
mod support;
