//! Several cores without threads, wired by hand. Each test chooses every step, so every run is the same.

#[path = "../support/mod.rs"]
mod support;

mod admission;
mod apply_stall;
mod basics;
mod campaign;
mod chosen_commands;
mod fetch;
mod histories;
mod inflight;
mod leadership;
mod lease;
mod proposals;
mod reads;
mod removals;
mod schedules;
mod snapshots;
mod synchronous;
mod terms;
