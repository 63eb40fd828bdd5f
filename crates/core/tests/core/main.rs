//! Boots, and several cores without threads, wired by hand. Each test chooses every step, so every run is the same.

mod support;

mod admission;
mod apply_stall;
mod basics;
mod bootstrap;
mod bounds;
mod campaign;
mod chosen_commands;
mod copies;
mod early_copies;
mod fetch;
mod forward_checks;
mod forward_retries;
mod group_commit;
mod histories;
mod inflight;
mod leadership;
mod lease;
mod members;
mod priorities;
mod proposals;
mod read_rounds;
mod reads;
mod ready_loop;
mod removals;
mod restores;
mod schedules;
mod snapshots;
mod synchronous;
mod terms;
mod transfers;
