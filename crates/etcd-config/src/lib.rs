//! The command line of the server `oarlock`: etcd's flags, environment variables and configuration file, and
//! the subcommands.
//!
//! [`parse`] reads them, and [`Config::new`] checks them against each other and fills in the defaults. [`etcd_data`],
//! [`wal_dir`], [`ownership`] and [`data_files`] check the directories that they name.
//!
//! This crate does not know how a member starts and stops, or exit codes. It promises no stable API.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

#[allow(
    rustdoc::invalid_html_tags,
    reason = "the comments are the text of --help, with <name> in it"
)]
mod cli;
pub use cli::{
    Cli, CliError, DumpFlags, ExportFlags, Form, LogLocation, ManualTool, Parsed, Payload,
    PlanFlags, RepairFlags, RescueFlags, RestoreFlags, SaveFlags, ServeFlags, SnapshotTool,
    StatusFlags, TailChoice, Tool, VerifyFlags, WalTool, parse,
};

mod check;

mod config;
pub use config::{
    Certificates, Config, Discovery, ForceNew, InitialState, Invitations, ListCheck, ListenAddress,
    ListenUrl, Retention, TokenKind, UsersConfig, member_dir, respell,
};

mod data_dir;
pub use data_dir::create_data_dir;

pub mod data_files;

mod error;
pub use error::{ConfigError, ErrorKind, LOOK_AT_DISK, file_advice};

pub mod etcd_data;

mod logs;
pub use logs::{Logger, print_stderr};

pub mod memory_limit;

mod overruled;

pub mod ownership;

mod shell;
pub use shell::shell_word;

pub mod wal_dir;

mod levels;
pub use levels::FLOOR;
