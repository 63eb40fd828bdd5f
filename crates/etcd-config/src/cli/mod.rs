//! The flags and subcommands, named as in etcd.

use std::{path::PathBuf, time::Duration};

use clap::{ArgAction::Set, Args, Parser, Subcommand, ValueEnum, builder::PossibleValue};
use oarlock_membership::Levels;

use crate::levels::parse_max_levels;

mod demand;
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
pub(crate) use logs::LogFlags;
pub use manual::ManualTool;
pub use parse::{CliError, Parsed, parse};
pub use snapshot::{ExportFlags, Form, RestoreFlags, SaveFlags, SnapshotTool, StatusFlags};
pub(crate) use tls::TlsFlags;
pub(crate) use users::UsersFlags;
pub use wal::{DumpFlags, LogLocation, Payload, RepairFlags, VerifyFlags, WalTool};

/// The subcommand that takes the flags of the server.
const CHECK_CONFIG: &str = "check-config";

/// The revisions that a restore or a rescue skips. It is a constant, because all restored members need the same.
pub(crate) const DEFAULT_BUMP: u64 = 1_000_000_000;

// The headings of the help, which follow etcd's. They appear in the order of their first flags.
const MEMBER: &str = "Member";
const CLUSTERING: &str = "Clustering";
const STORAGE: &str = "Storage";
const CLIENTS: &str = "Client requests";
const FEATURES: &str = "Features";
const MONITORING: &str = "Monitoring";
const LOGGING: &str = "Logging";
const AUTH: &str = "Auth";
const SECURITY: &str = "Security";
const UNSAFE: &str = "Unsafe (can lose data or weaken security)";

/// Oarlock: a durable replicated key-value store that etcd v3 clients can use.
///
/// Without a subcommand it serves. Every flag of the server can be given as an environment variable too: --data-dir is
/// ETCD_DATA_DIR. A flag and its variable at once are an error.
///
/// `oarlock etcd-flags` lists etcd's other flags. Those that cannot safely be ignored are refused, or cause a warning.
#[derive(Debug, Parser)]
#[command(
    name = "oarlock",
    version,
    max_term_width = 100,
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
    /// Turn a stopped member into a one-member cluster, after the majority is lost.
    ///
    /// Unlike --force-new-cluster, it also acts on a member that has just been rescued.
    Rescue(RescueFlags),
    /// Save, check and restore backups in etcd's format.
    #[command(subcommand)]
    Snapshot(SnapshotTool),
    /// Inspect a log, and repair it on request.
    #[command(subcommand)]
    Wal(WalTool),
    /// Check the server's flags, certificates and keys, and print the effective settings.
    ///
    /// It takes the server's flags, variables and configuration file, which `oarlock --help` lists.
    #[command(override_usage = "oarlock check-config [OPTIONS]")]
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
    /// What a rescue does with log entries that are not known to be committed.
    ///
    /// The commit index on disk may be outdated, so acknowledged writes can be among them, and so can writes that were
    /// never acknowledged. If there are several survivors, use the one with the highest last term and index.
    #[arg(long, value_enum, value_name = "ACTION", help_heading = UNSAFE)]
    pub uncommitted_tail: Option<TailChoice>,
    /// Keep the cluster's id in a rescue. Old members that come back can then still talk to the rescued one, so destroy
    /// them first.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = UNSAFE)]
    pub keep_cluster_id: bool,
    /// Let a rescue, or the import of a directory of etcdutl, add this number to the revision, and count all earlier
    /// ones as compacted. With 0, revisions that clients have seen may be given out again [default: 1000000000].
    #[arg(long, value_name = "N", value_parser = go::number::<u64>, help_heading = UNSAFE)]
    pub(crate) bump_revision: Option<u64>,
    /// Show the plan of a rescue, as text and as JSON, and exit without carrying it out.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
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
    #[arg(help_heading = MEMBER)]
    pub(crate) config_file: Option<String>,
    /// Human-readable name of this member.
    #[arg(long, default_value = "default")]
    #[arg(help_heading = MEMBER)]
    pub(crate) name: String,
    /// The data directory [default: <name>.oarlock].
    #[arg(long, value_name = "DIR")]
    #[arg(help_heading = MEMBER)]
    pub data_dir: Option<PathBuf>,
    /// A dedicated directory for the write-ahead log [default: member/wal in the data directory].
    #[arg(long, value_name = "DIR", value_parser = go::path)]
    #[arg(help_heading = MEMBER)]
    pub wal_dir: Option<PathBuf>,
    /// URLs to listen on for the other members.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    #[arg(help_heading = MEMBER)]
    pub listen_peer_urls: String,
    /// URLs to listen on for clients: http, https, unix or unixs. Port 0 takes a free one.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2379")]
    #[arg(help_heading = MEMBER)]
    pub listen_client_urls: String,
    /// URLs to listen on for HTTP: JSON, health and metrics. --listen-client-urls then serves only gRPC.
    #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
    #[arg(help_heading = MEMBER)]
    pub(crate) listen_client_http_urls: String,
    /// URLs at which the other members reach this one. Beside a listener on 0.0.0.0, the default becomes the machine's
    /// address.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    #[arg(help_heading = CLUSTERING)]
    pub initial_advertise_peer_urls: String,
    /// URLs at which clients reach this member. Beside a listener on 0.0.0.0, the default becomes the machine's
    /// address.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2379")]
    #[arg(help_heading = CLUSTERING)]
    pub advertise_client_urls: String,
    /// The initial members: name=url,... [default: <name>=<initial-advertise-peer-urls>].
    #[arg(long, value_name = "MEMBERS")]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) initial_cluster: Option<String>,
    /// In place of --initial-cluster: the domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp name the
    /// members. Only a member without data looks them up.
    #[arg(long, value_name = "DOMAIN", default_value = "", hide_default_value = true)]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) discovery_srv: String,
    /// A suffix for these records, as in _etcd-server-SUFFIX._tcp, for several clusters in one domain.
    #[arg(long, value_name = "SUFFIX", default_value = "", hide_default_value = true)]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) discovery_srv_name: String,
    /// Bootstrap a cluster ("new") or join one ("existing"). Ignored if the member has data.
    #[arg(long, value_name = "STATE", default_value = "new")]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) initial_cluster_state: String,
    /// Part of the ids of cluster and members, so that clusters bootstrapped with equal flags differ.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) initial_cluster_token: String,
    /// The new peer URLs of members that have moved: name=url,... or id=url,... Use it to start after most members have
    /// moved, until `etcdctl member update` has told the cluster.
    #[arg(long, value_name = "MEMBERS")]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) moved_members: Option<String>,
    /// How long to listen for members that know this one before it bootstraps a cluster, in case it has lost its data.
    /// --force-new-cluster listens as long [default: 2.5s with --initial-cluster, --initial-advertise-peer-urls or a
    /// listener for peers beyond loopback, otherwise 0].
    #[arg(long, value_parser = go::duration, value_name = "TIME")]
    #[arg(help_heading = CLUSTERING)]
    pub founding_delay: Option<Duration>,
    /// Milliseconds between heartbeats.
    #[arg(long, value_parser = go::number::<u64>, value_name = "MS", default_value_t = 100)]
    #[arg(help_heading = MEMBER)]
    pub(crate) heartbeat_interval: u64,
    /// Milliseconds without a heartbeat after which an election begins.
    #[arg(long, value_parser = go::number::<u64>, value_name = "MS", default_value_t = 1000)]
    #[arg(help_heading = MEMBER)]
    pub(crate) election_timeout: u64,
    /// Skip a part of the first election timeout, for a faster start.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "true")]
    #[arg(help_heading = MEMBER)]
    pub(crate) initial_election_tick_advance: bool,
    /// Check whether this member could win an election before it starts one, so that a member that cannot win does not
    /// disturb the others.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "true")]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) pre_vote: bool,
    /// Take a snapshot after this many applied entries.
    #[arg(long, value_parser = go::number::<u64>, value_name = "N", default_value_t = 10_000)]
    #[arg(help_heading = STORAGE)]
    pub(crate) snapshot_count: u64,
    /// Entries kept behind a snapshot for slow members [default: 5000, or snapshot-count if that is less].
    #[arg(long, value_parser = go::number::<u64>, value_name = "N", alias = "experimental-snapshot-catchup-entries")]
    #[arg(help_heading = STORAGE)]
    pub(crate) snapshot_catchup_entries: Option<u64>,
    /// The highest levels that this member reads. While one member (in a new cluster: every member) has such a limit,
    /// the cluster's data stays at these levels, so that all members can go back to an earlier version. The lowest
    /// limit is 7.1 [default: all that this version reads].
    #[arg(long, value_name = "LIBRARY.MACHINE", value_parser = parse_max_levels)]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) max_levels: Option<Levels>,
    /// Refuse puts when keys, values and their history take this many bytes; 0 means 2 GiB, and a negative value
    /// means no limit.
    #[arg(long, value_parser = go::number::<i64>, value_name = "BYTES", default_value_t = 0)]
    #[arg(allow_negative_numbers = true)]
    #[arg(help_heading = STORAGE)]
    pub quota_backend_bytes: i64,
    /// What --auto-compaction-retention means: a time ("periodic") or a number of revisions ("revision").
    #[arg(long, value_name = "MODE", default_value = "periodic")]
    #[arg(help_heading = STORAGE)]
    pub(crate) auto_compaction_mode: String,
    /// How much history to keep: a time such as 30m, where a number alone means hours, or a number of revisions. 0
    /// means all [default: an hour, and more while there is room].
    #[arg(long, value_name = "TIME|N")]
    #[arg(help_heading = STORAGE)]
    pub(crate) auto_compaction_retention: Option<String>,
    /// How often the leader has the states of all members compared, at one entry of the log. The alarm CORRUPT is
    /// raised for a member that differs. 0 means never.
    #[arg(long, value_parser = go::duration, value_name = "TIME", default_value = "0s")]
    #[arg(alias = "experimental-corrupt-check-time")]
    #[arg(help_heading = STORAGE)]
    pub(crate) corrupt_check_time: Duration,
    /// The largest request, in bytes; more than 67043328 (almost 64 MiB) means that much.
    #[arg(long, value_parser = go::number::<usize>, value_name = "BYTES", default_value_t = 1_572_864)]
    #[arg(help_heading = CLIENTS)]
    pub(crate) max_request_bytes: usize,
    /// The largest number of operations in a transaction.
    #[arg(long, value_parser = go::number::<usize>, value_name = "N", default_value_t = 128)]
    #[arg(help_heading = CLIENTS)]
    pub(crate) max_txn_ops: usize,
    /// The most requests that one connection may have open; 0 and more than 10000 mean 10000.
    #[arg(long, value_parser = go::number::<u32>, value_name = "N", default_value_t = 0)]
    #[arg(help_heading = CLIENTS)]
    pub(crate) max_concurrent_streams: u32,
    /// Record the remaining time of leases while this member leads, so that a restart or a new leader prolongs none by
    /// more than 30 s.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(alias = "experimental-enable-lease-checkpoint")]
    #[arg(help_heading = FEATURES)]
    pub(crate) enable_lease_checkpoint: bool,
    /// The same as --enable-lease-checkpoint, whose records are always durable.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(alias = "experimental-enable-lease-checkpoint-persist")]
    #[arg(help_heading = FEATURES)]
    pub(crate) enable_lease_checkpoint_persist: bool,
    /// etcd's gates, separated by commas. LeaseCheckpoint=true and LeaseCheckpointPersist=true mean
    /// --enable-lease-checkpoint; the others have no effect.
    #[arg(long, value_name = "GATES")]
    #[arg(help_heading = FEATURES)]
    pub(crate) feature_gates: Vec<String>,
    /// More URLs to listen on, which only have /metrics, /health, /livez and /readyz.
    #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
    #[arg(help_heading = MONITORING)]
    pub(crate) listen_metrics_urls: String,
    /// With "extensive", /metrics has the latency of each gRPC method.
    #[arg(long, value_name = "DETAIL", default_value = "basic")]
    #[arg(value_parser = ["basic".into(), "extensive".into(), PossibleValue::new("").hide(true)])]
    #[arg(help_heading = MONITORING)]
    pub(crate) metrics: String,
    /// The largest number of learners, checked when this member is asked to add one.
    #[arg(long, value_parser = go::number::<u64>, value_name = "N", default_value_t = 1)]
    #[arg(alias = "experimental-max-learners")]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) max_learners: u64,
    /// Refuse changes of the membership that would endanger the quorum.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "true")]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) strict_reconfig_check: bool,
    /// The interval of progress notifications for idle watches that ask for them; 0 means 10 minutes.
    #[arg(long, value_parser = go::duration, value_name = "TIME", default_value = "0s")]
    #[arg(alias = "experimental-watch-progress-notify-interval")]
    #[arg(help_heading = CLIENTS)]
    pub(crate) watch_progress_notify_interval: Duration,
    /// Warn of unary requests that take longer; 0 means 300 ms.
    #[arg(long, value_parser = go::duration, value_name = "TIME", default_value = "300ms")]
    #[arg(alias = "experimental-warning-unary-request-duration")]
    #[arg(help_heading = CLIENTS)]
    pub(crate) warning_unary_request_duration: Duration,
    /// Serve the API as JSON too, below /v3/.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "true")]
    #[arg(help_heading = CLIENTS)]
    pub(crate) enable_grpc_gateway: bool,
    /// The origins whose web pages may send requests, separated by commas; * means all. Such a page can use all keys
    /// that need no login [default: none].
    #[arg(long, value_name = "ORIGINS", default_value = "", hide_default_value = true)]
    #[arg(help_heading = CLIENTS)]
    pub(crate) cors: String,
    /// The host names to which HTTP answers, separated by commas; * means all. A list protects against DNS rebinding.
    #[arg(long, value_name = "HOSTS", default_value = "*")]
    #[arg(help_heading = CLIENTS)]
    pub(crate) host_whitelist: String,
    /// If this member's data is lost, damaged or an old copy, set it aside, and join again as a new member. Give it to
    /// all members.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = CLUSTERING)]
    pub(crate) self_repair: bool,
    /// debug, info, warn, error, or a filter such as "info,raft=info". At info, raft-rs is verbose.
    #[arg(long, value_name = "FILTER", default_value = "info,raft=warn")]
    #[arg(help_heading = LOGGING, next_line_help = true)]
    pub(crate) log_level: String,
    /// The form of the log, and where it goes.
    #[command(flatten)]
    pub(crate) log: LogFlags,
    /// Passwords and tokens.
    #[command(flatten)]
    pub(crate) users: UsersFlags,
    /// The certificates of both ports.
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    /// Bootstrap a new cluster without waiting for all its initial members. Take it out afterwards: a majority that has
    /// lost its data would serve an empty store while the others are down.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = UNSAFE)]
    pub(crate) bootstrap_with_majority: bool,
    /// Turn this member into a one-member cluster, because the majority is lost for good. It is refused while a
    /// majority answers. After that, or a rescue, the flag is ignored until the member has started without it.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = UNSAFE)]
    pub(crate) force_new_cluster: bool,
    /// With --force-new-cluster, ask no other member first. Those that run are ended by the rescue.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = UNSAFE)]
    pub(crate) skip_rescue_check: bool,
    /// How a rescue is made.
    #[command(flatten, next_help_heading = UNSAFE)]
    pub plan: PlanFlags,
    /// Disable fsync. A power failure then loses acknowledged writes. For experiments.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = UNSAFE)]
    pub(crate) unsafe_no_fsync: bool,
    /// The flags that were given, on the command line, in the environment or in the file.
    #[arg(skip)]
    pub given: Vec<String>,
    /// Where client certificates are demanded, whether or not that has an effect.
    #[arg(skip)]
    pub(crate) demand: Option<String>,
    /// The settings that say where a member's data is, whether or not they have an effect.
    #[arg(skip)]
    pub(crate) places: Vec<settings::Setting>,
}

impl ServeFlags {
    /// Whether `flag`, which has no dashes in front, is among the [given](Self::given) ones.
    pub(crate) fn is_given(&self, flag: &str) -> bool {
        self.given.iter().any(|given| given == flag)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory};

    use super::*;

    fn check_help(command: &mut Command) {
        for help in [command.render_help(), command.render_long_help()] {
            for line in help.to_string().lines() {
                // A line with a variable shows its value, which may be one long word.
                assert!(line.chars().count() <= 80 || line.contains("ETCDCTL_"), "{line}");
                assert!(!line.contains("[=<") || line.contains("[=<BOOL>]"), "{line}");
            }
        }
        for subcommand in command.get_subcommands_mut() {
            check_help(subcommand);
        }
    }

    #[test]
    fn every_help_fits_80_columns_and_names_booleans_plainly() {
        let mut command = Cli::command().term_width(80);
        command.build();
        check_help(&mut command);
    }

    #[test]
    fn every_flag_of_the_server_has_a_heading() {
        for flag in Cli::command().get_arguments() {
            assert!(flag.get_help_heading().is_some(), "{}", flag.get_id());
        }
    }
}
