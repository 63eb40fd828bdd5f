//! The program `oarlock`, as clients and operators use it.

mod answers;
mod backup;
mod checkpoints;
mod configuration;
#[cfg(target_os = "linux")]
mod costs;
mod crowd;
mod earlier_data;
mod embedded;
mod etcdctl;
mod exits;
mod founders;
mod incidents;
mod kubernetes;
mod last_copy;
mod limits;
mod memory;
mod metrics;
mod no_room;
#[cfg(target_os = "linux")]
mod ports;
mod rescue;
mod revisions;
mod serving;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod surroundings;
mod sysexits;
#[cfg(target_os = "linux")]
mod systemd;
#[cfg(target_os = "linux")]
mod terminal;
mod tls;
#[cfg(target_os = "linux")]
mod unit_file;
mod urls;
mod users;
mod wal_dir;
mod wal_repair;
mod wal_tools;
