//! Members of services on real files and sockets.

mod backups;
mod commands;
mod comparison;
mod differing;
mod directories;
mod first_program;
mod maps;
mod members;
mod nesting;
mod own_data;
mod processes;
mod removed_migrations;
mod renames;
mod replays;
mod reports;
mod rescue;
mod shared_clones;
mod simulation;
mod snapshot_faults;
mod snapshots;
mod start;
mod strangers;
mod support;
#[cfg(feature = "tls")]
mod tls;
mod upgrade_warnings;
mod upgrades;
mod versions;
mod waits;
