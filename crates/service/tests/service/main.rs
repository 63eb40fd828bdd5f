//! Members of services on real files and sockets, in one process.

mod backups;
mod commands;
mod first_program;
mod members;
mod simulation;
mod snapshots;
mod support;
#[cfg(feature = "tls")]
mod tls;
mod versions;
