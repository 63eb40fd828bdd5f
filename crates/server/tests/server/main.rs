//! The program `oarlock`, as clients and operators use it.

mod answers;
mod backup;
mod checkpoints;
mod configuration;
#[cfg(target_os = "linux")]
mod costs;
mod crowd;
mod earlier_data;
mod etcdctl;
mod exits;
mod kubernetes;
mod level_0;
mod memory;
mod metrics;
mod no_room;
mod rescue;
mod serving;
mod sysexits;
mod tls;
#[cfg(target_os = "linux")]
mod unit_file;
mod users;
mod wal_tools;
