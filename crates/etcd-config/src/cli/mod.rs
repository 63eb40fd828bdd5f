//! The flags and subcommands, named as in etcd.

use std::{path::PathBuf, time::Duration};

use clap::{ArgAction::Set, Args, Parser, Subcommand, ValueEnum};
use oarlock_membership::Levels;

mod etcd_flags;
mod file;
pub(crate) mod gates;
pub(crate) mod go;
pub(crate) mod logs;
mod manual;
mod parse;
pub(crate) mod settings;
mod snapshot;
mod tls;
mod users;
mod wal;
pub use logs::LogFlags;
pub use manual::ManualTool;
pub use parse::{CliError, Parsed, parse};
pub use snapshot::{ExportFlags, Form, RestoreFlags, SaveFlags, SnapshotTool, StatusFlags};
pub use tls::TlsFlags;
pub use users::UsersFlags;
pub use wal::{DumpFlags, LogLocation, Payload, RepairFlags, VerifyFlags, WalTool};

/// The subcommand that takes the flags of the server.
const CHECK_CONFIG: &str = "check-config";

/// Oarlock: a durable replicated key-value store that etcd v3 clients can use.
///
/// Without a subcommand it serves. Every flag of the server can be given as an environment variable too: --data-dir is
/// ETCD_DATA_DIR. A flag and its variable at once are an error. Flags of etcd's that are missing here are refused, or
/// named in a warning, if a server without them would do something else than the operator wants: `oarlock
/// etcd-flags` lists them.
#[derive(Debug, Parser)]
#[command(
    name = "oarlock",
    version,
    args_conflicts_with_subcommands = true,
    args_override_self = true
)]
pub struct Cli {
    /// The flags of the server.
    #[command(flatten)]
    pub serve: ServeFlags,
    /// The subcommand, which runs in place of the server.
    #[command(subcommand)]
    pub tool: Option<Tool>,
}

/// The subcommands of `oarlock`.
#[derive(Debug, Subcommand)]
pub enum Tool {
    /// Turn the only survivor into a one-member cluster, even if that was done before, and exit.
    Rescue(RescueFlags),
    /// Save, check and restore backups, from and for oarlock and etcd.
    #[command(subcommand)]
    Snapshot(SnapshotTool),
    /// Inspect a log, and repair it on request.
    #[command(subcommand)]
    Wal(WalTool),
    /// Print what the server's flags, variables and file come to, check its certificates and keys, and exit.
    CheckConfig,
    /// Texts about the program.
    #[command(flatten)]
    Manual(ManualTool),
}

/// The flags of `oarlock rescue`.
#[derive(Debug, Args)]
pub struct RescueFlags {
    /// The survivor's data directory.
    #[arg(long, value_name = "DIR", default_value = "default.oarlock")]
    pub data_dir: PathBuf,
    /// How a rescue is made.
    #[command(flatten)]
    pub plan: PlanFlags,
}

/// The flags for a rescue.
#[derive(Clone, Debug, Args)]
pub struct PlanFlags {
    /// What to do with entries in the log that are not known to be committed.
    ///
    /// The commit index on disk may be outdated, so acknowledged writes can be among them, and so can writes that were
    /// never acknowledged. If there are several survivors, use the one with the highest last term and index.
    #[arg(long, value_enum, value_name = "WHAT")]
    pub uncommitted_tail: Option<TailChoice>,
    /// Keep the cluster's id. Old members that come back can then still talk to the rescued one, so destroy them first.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "false")]
    pub keep_cluster_id: bool,
    /// Show the plan, as text and as JSON, and exit without carrying it out.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "false")]
    pub dry_run: bool,
}

/// See [`PlanFlags::uncommitted_tail`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TailChoice {
    /// Keep all of them (the default).
    Keep,
    /// Discard all of them.
    Discard,
}

/// The flags of the server. [`Config`](crate::Config) fills in defaults that depend on other flags.
#[derive(Clone, Debug, Args)]
pub struct ServeFlags {
    /// A YAML file with etcd's keys. Other flags and variables are then ignored.
    #[arg(long, value_name = "FILE")]
    pub config_file: Option<String>,
    /// Human-readable name of this member.
    #[arg(long, default_value = "default")]
    pub name: String,
    /// The data directory [default: <name>.oarlock].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// A directory for the log alone, as on a disk of its own [default: member/wal in the data directory].
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    /// URLs to listen on for the other members.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    pub listen_peer_urls: String,
    /// URLs to listen on for clients: http, https, unix or unixs. Port 0 takes a free one.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2379")]
    pub listen_client_urls: String,
    /// URLs to listen on for HTTP: JSON, health and metrics. --listen-client-urls then serves only gRPC.
    #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
    pub listen_client_http_urls: String,
    /// More URLs to listen on, which only have /metrics, /health, /livez and /readyz.
    #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
    pub listen_metrics_urls: String,
    /// URLs at which the other members reach this one.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    pub initial_advertise_peer_urls: String,
    /// URLs at which clients reach this member.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2379")]
    pub advertise_client_urls: String,
    /// The founding members: name=url,... [default: <name>=<initial-advertise-peer-urls>].
    #[arg(long, value_name = "MEMBERS")]
    pub initial_cluster: Option<String>,
    /// In place of --initial-cluster: the domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp name the
    /// members. Only a member without data looks them up.
    #[arg(long, value_name = "DOMAIN", default_value = "", hide_default_value = true)]
    pub discovery_srv: String,
    /// A suffix for these records, as in _etcd-server-SUFFIX._tcp, for several clusters in one domain.
    #[arg(long, value_name = "SUFFIX", default_value = "", hide_default_value = true)]
    pub discovery_srv_name: String,
    /// Found a cluster ("new") or join one ("existing"). Ignored if the member has data.
    #[arg(long, value_name = "STATE", default_value = "new")]
    pub initial_cluster_state: String,
    /// Part of the ids of cluster and members, so that clusters founded with equal flags differ.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// Where members are now whose peer URLs in the cluster are outdated: name=url,... or id=url,... For a start after
    /// most members have moved, until `etcdctl member update` has told the cluster.
    #[arg(long, value_name = "MEMBERS")]
    pub moved_members: Option<String>,
    /// How long a founder of a new cluster first listens for members that know it, in case it has lost its data.
    /// --force-new-cluster listens as long.
    /// Defaults to 2.5s with --initial-cluster or --initial-advertise-peer-urls, and otherwise to 0.
    #[arg(long, value_parser = go::duration, value_name = "TIME")]
    pub founding_delay: Option<Duration>,
    /// Milliseconds between heartbeats.
    #[arg(long, value_parser = go::number::<u64>, value_name = "MS", default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Milliseconds without a heartbeat after which an election begins.
    #[arg(long, value_parser = go::number::<u64>, value_name = "MS", default_value_t = 1000)]
    pub election_timeout: u64,
    /// Skip a part of the first election timeout, for a faster start.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "true")]
    pub initial_election_tick_advance: bool,
    /// Check whether this member could win an election before it starts one, so that a member that cannot win does not
    /// disturb the others.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "true")]
    pub pre_vote: bool,
    /// Take a snapshot after this many applied entries.
    #[arg(long, value_parser = go::number::<u64>, value_name = "N", default_value_t = 10_000)]
    pub snapshot_count: u64,
    /// Entries kept behind a snapshot for slow members [default: 5000, or snapshot-count if that is less].
    #[arg(long, value_parser = go::number::<u64>, value_name = "N", alias = "experimental-snapshot-catchup-entries")]
    pub snapshot_catchup_entries: Option<u64>,
    /// The highest levels that this member reads. While one member (in a new cluster: every founder) has such a limit,
    /// the cluster's data stays at these levels, so that all members can go back to an earlier version. A new cluster
    /// begins at 1.1, or at this limit if it is lower [default: all that this version reads].
    #[arg(long, value_name = "LIBRARY.MACHINE")]
    pub max_levels: Option<Levels>,
    /// Refuse puts when keys, values and their history take this many bytes; 0 means 2 GiB, less means no limit.
    #[arg(long, value_parser = go::number::<i64>, value_name = "BYTES", default_value_t = 0)]
    #[arg(allow_negative_numbers = true)]
    pub quota_backend_bytes: i64,
    /// What --auto-compaction-retention means: a time ("periodic") or a number of revisions ("revision").
    #[arg(long, value_name = "MODE", default_value = "periodic")]
    pub auto_compaction_mode: String,
    /// How much history to keep: a time such as 30m, where a number alone means hours, or a number of revisions. 0
    /// means all [default: an hour, and more while there is room].
    #[arg(long, value_name = "TIME|N")]
    pub auto_compaction_retention: Option<String>,
    /// How often the leader has the states of all members compared, at one entry of the log. The alarm CORRUPT is
    /// raised for a member that differs. 0 means never.
    #[arg(long, value_parser = go::duration, value_name = "TIME", default_value = "0s")]
    #[arg(alias = "experimental-corrupt-check-time")]
    pub corrupt_check_time: Duration,
    /// The largest request, in bytes.
    #[arg(long, value_parser = go::number::<usize>, value_name = "BYTES", default_value_t = 1_572_864)]
    pub max_request_bytes: usize,
    /// The largest number of operations in a transaction.
    #[arg(long, value_parser = go::number::<usize>, value_name = "N", default_value_t = 128)]
    pub max_txn_ops: usize,
    /// The most requests that one connection may have open; 0 and more than 10000 mean 10000.
    #[arg(long, value_parser = go::number::<u32>, value_name = "N", default_value_t = 0)]
    pub max_concurrent_streams: u32,
    /// Record the remaining time of leases while this member leads, so that a restart or a new leader prolongs none by
    /// more than 30 s.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "false")]
    #[arg(alias = "experimental-enable-lease-checkpoint")]
    pub enable_lease_checkpoint: bool,
    /// The same as --enable-lease-checkpoint, whose records are always durable.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "false")]
    #[arg(alias = "experimental-enable-lease-checkpoint-persist")]
    pub enable_lease_checkpoint_persist: bool,
    /// etcd's gates, separated by commas. LeaseCheckpoint=true and LeaseCheckpointPersist=true mean
    /// --enable-lease-checkpoint; the others have no effect.
    #[arg(long, value_name = "GATES")]
    pub feature_gates: Vec<String>,
    /// With "extensive", /metrics has the latency of each gRPC method.
    #[arg(long, value_parser = ["basic", "extensive"], value_name = "DETAIL", default_value = "basic")]
    pub metrics: String,
    /// How many learners there may be after an addition that this member is asked for. Another value than 1 needs
    /// library level 4.
    #[arg(long, value_parser = go::number::<u64>, value_name = "N", default_value_t = 1)]
    #[arg(alias = "experimental-max-learners")]
    pub max_learners: u64,
    /// Refuse changes of the membership that would endanger the quorum.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "true")]
    pub strict_reconfig_check: bool,
    /// The interval of progress notifications for idle watches that ask for them; 0 means 10 minutes.
    #[arg(long, value_parser = go::duration, value_name = "TIME", default_value = "0s")]
    #[arg(alias = "experimental-watch-progress-notify-interval")]
    pub watch_progress_notify_interval: Duration,
    /// Serve the API as JSON too, below /v3/.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "true")]
    pub enable_grpc_gateway: bool,
    /// The origins whose web pages may read answers over HTTP, separated by commas; * means all.
    #[arg(long, value_name = "ORIGINS", default_value = "*")]
    pub cors: String,
    /// The host names to which HTTP answers, separated by commas; * means all. Web sites that give this server's
    /// address a name of their own cannot use it then.
    #[arg(long, value_name = "HOSTS", default_value = "*")]
    pub host_whitelist: String,
    /// If this member's data is lost, damaged or an old copy, set it aside, and join again as a new member. Give it to
    /// all members. A new cluster then begins only when all its founders run.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "false")]
    pub self_repair: bool,
    /// Turn this member into a one-member cluster, because the majority is lost for good. It is refused while a
    /// majority answers. After that, or a rescue, the flag is ignored until the member has started without it.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "false")]
    pub force_new_cluster: bool,
    /// With --force-new-cluster, ask no other member first. Those that run are ended by the rescue.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "false")]
    pub skip_rescue_check: bool,
    /// How a rescue is made.
    #[command(flatten)]
    pub plan: PlanFlags,
    /// Never wait for the disk. A power failure then loses acknowledged writes. For experiments.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "false")]
    pub unsafe_no_fsync: bool,
    /// debug, info, warn, error, or a filter such as "info,raft=info". raft-rs logs a lot at info, and the node logs
    /// what matters of it.
    #[arg(long, value_name = "FILTER", default_value = "info,raft=warn")]
    pub log_level: String,
    /// The form of the log, and where it goes.
    #[command(flatten)]
    pub log: LogFlags,
    /// Passwords and tokens.
    #[command(flatten)]
    pub users: UsersFlags,
    /// The certificates of both ports.
    #[command(flatten)]
    pub tls: TlsFlags,
    /// The flags that were given, on the command line, in the environment or in the file.
    #[arg(skip)]
    pub given: Vec<String>,
}
