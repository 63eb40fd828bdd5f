//! Members of services on real files and sockets.

mod backups;
mod commands;
mod first_program;
mod members;
mod nesting;
mod processes;
mod simulation;
mod snapshots;
mod support;
#[cfg(feature = "tls")]
mod tls;
mod versions;
