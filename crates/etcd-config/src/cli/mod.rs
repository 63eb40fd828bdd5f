//! The command line and environment variables, named as in etcd.

use std::{path::PathBuf, time::Duration};

use clap::{
    ArgAction::Set, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand,
    ValueEnum, parser::ValueSource,
};
use oarlock_membership::Levels;

mod etcd_flags;
pub(crate) mod go;
mod snapshot;
mod tls;
mod users;
mod wal;
pub use snapshot::{Form, RestoreFlags, SaveFlags, SnapshotTool, StatusFlags};
pub use tls::TlsFlags;
pub use users::UsersFlags;
pub use wal::{DumpFlags, LogLocation, Payload, RepairFlags, VerifyFlags, WalTool};

/// The prefix of the environment variables for flags, as in etcd.
const ENV_PREFIX: &str = "ETCD_";
/// Variables of etcd with this prefix that belong to no flag.
const NO_FLAGS: [&str; 2] = ["ETCD_VERSION", "ETCD_UNSUPPORTED_ARCH"];

/// Oarlock: a durable replicated key-value store that etcd v3 clients can use.
///
/// Without a subcommand it serves. Every flag of the server can be given as an environment variable too: --data-dir is
/// ETCD_DATA_DIR. A flag and its variable at once are an error. Flags of etcd's that are missing here are refused, or
/// named in a warning, if a server without them would do something else than the operator wants.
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
    /// The highest levels that this member reads. While one member has such a limit, the cluster's data stays at these
    /// levels, so that all members can go back to an earlier version. A new cluster begins at 1.1, or at this limit if
    /// it is lower [default: all that this version reads].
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
    /// Turn this member into a one-member cluster, because the majority is lost for good. This happens once: the next
    /// start ignores the flag.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(default_missing_value = "true", default_value = "false")]
    pub force_new_cluster: bool,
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
    /// Passwords and tokens.
    #[command(flatten)]
    pub users: UsersFlags,
    /// The certificates of both ports.
    #[command(flatten)]
    pub tls: TlsFlags,
    /// The flags that were given, on the command line or in the environment.
    #[arg(skip)]
    pub given: Vec<String>,
}

/// Why the command line is not valid.
#[derive(Debug)]
pub enum CliError {
    /// An error of clap, or a request for help.
    Clap(clap::Error),
    /// A flag that is given on the command line and in the environment.
    Shadowed {
        /// The name of the variable.
        variable: String,
    },
    /// A boolean whose value is a separate word.
    ValueApart {
        /// The name of the flag, without dashes.
        flag: String,
    },
    /// A flag of etcd's, or its variable, that must not be ignored.
    NotServed {
        /// The flag or variable, as it was spelled.
        flag: String,
        /// What the operator can do instead.
        reason: &'static str,
    },
}

/// A parsed command line, and warnings about it and the environment.
#[derive(Debug)]
pub struct Parsed {
    /// The flags, with those from the environment.
    pub cli: Cli,
    /// Warnings about flags and variables that have no effect, although the operator may rely on them.
    pub warnings: Vec<String>,
}

/// Parses `args` (beginning with the program's name) and the variables of `env` that begin with `ETCD_`.
///
/// # Errors
/// Any error of clap; etcd's error for a flag that is given both on the command line and in the environment; and flags
/// of etcd's that a server without them must not ignore.
pub fn parse(
    args: impl IntoIterator<Item = String>,
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<Parsed, CliError> {
    let words = go::words(&Cli::command(), args)
        .map_err(|go::ValueApart { flag }| CliError::ValueApart { flag })?;
    let mut args = words.own;
    let alone = Cli::command().try_get_matches_from(&args).map_err(CliError::Clap)?;
    let mut warnings = Vec::new();
    let mut judge = |flag: &go::Foreign, spelled: String| match etcd_flags::judge(flag, &spelled) {
        Ok(warning) => {
            warnings.extend(warning);
            Ok(())
        }
        Err(reason) => Err(CliError::NotServed { flag: spelled, reason }),
    };
    for flag in &words.foreign {
        judge(flag, format!("--{}", flag.name))?;
    }
    let (mut unknown, mut quoted) = (Vec::new(), Vec::new());
    let variables = env.into_iter().filter(|_| alone.subcommand_name().is_none());
    for (variable, value) in variables {
        let Some(name) = variable.strip_prefix(ENV_PREFIX) else { continue };
        let flag = name.to_lowercase().replace('_', "-");
        if value.is_empty() || NO_FLAGS.contains(&variable.as_str()) {
            // Ignored, as in etcd.
        } else if let Some(id) = own_flag(&flag) {
            if on_command_line(&alone, &id) {
                return Err(CliError::Shadowed { variable });
            }
            if is_quoted(&value) {
                quoted.push(variable);
            }
            args.push(format!("--{flag}={value}"));
        } else if etcd_flags::is_boolean(&flag).is_some() {
            judge(&go::Foreign { name: flag, value }, variable)?;
        } else {
            unknown.push(variable);
        }
    }
    warnings.extend(unknown.into_iter().map(|variable| {
        format!("the environment variable {variable} looks like a flag and stands for none; it has no effect")
    }));
    warnings.extend(quoted.into_iter().map(|variable| {
        format!(
            "the quotes around the value of {variable} are part of it: `docker --env-file` keeps them, a shell and \
             systemd do not"
        )
    }));
    let matches = Cli::command().try_get_matches_from(&args).map_err(CliError::Clap)?;
    let mut cli = Cli::from_arg_matches(&matches).map_err(CliError::Clap)?;
    cli.serve.given = Cli::command()
        .get_arguments()
        .map(|arg| arg.get_id().as_str())
        .filter(|id| on_command_line(&matches, id))
        .map(|id| id.replace('_', "-"))
        .collect();
    Ok(Parsed { cli, warnings })
}

/// Whether a value begins and ends with the same quote.
fn is_quoted(value: &str) -> bool {
    let inner = |quote| value.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote));
    inner('"').or_else(|| inner('\'')).is_some()
}

/// clap's id of a flag of the server, by its name or an alias.
fn own_flag(name: &str) -> Option<String> {
    let has_name = |arg: &&clap::Arg| {
        let aliases = arg.get_all_aliases().unwrap_or_default();
        arg.get_long().into_iter().chain(aliases).any(|known| known == name)
    };
    Cli::command().get_arguments().find(has_name).map(|arg| arg.get_id().to_string())
}

fn on_command_line(matches: &ArgMatches, id: &str) -> bool {
    matches.try_contains_id(id).is_ok()
        && matches.value_source(id) == Some(ValueSource::CommandLine)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn parse(line: &str, env: &[(&str, &str)]) -> Result<Parsed, CliError> {
        let args = std::iter::once("oarlock").chain(line.split_whitespace()).map(String::from);
        super::parse(
            args,
            env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        )
    }

    #[test]
    fn quotes_that_are_part_of_a_value_are_named() {
        let warnings = |value| parse("", &[("ETCD_DATA_DIR", value)]).expect("valid").warnings;
        for quoted in ["\"/data\"", "'/data'"] {
            assert!(warnings(quoted)[0].contains("quotes around the value of ETCD_DATA_DIR"));
        }
        for plain in ["/data", "/o'clock", "\"", "'x'y"] {
            assert_eq!(warnings(plain), [""; 0], "{plain}");
        }
    }

    #[test]
    fn variables_stand_for_flags() {
        let env =
            [("ETCD_NAME", "a"), ("ETCD_PRE_VOTE", "false"), ("ETCD_DATA_DIR", ""), ("HOME", "x")];
        let parsed = parse("--snapshot-count 7", &env).expect("valid");
        let flags = parsed.cli.serve;
        assert_eq!((flags.name.as_str(), flags.pre_vote, flags.snapshot_count), ("a", false, 7));
        assert_eq!(flags.data_dir, None, "an empty variable is none");
        assert!(
            flags.given.contains(&"name".to_owned())
                && !flags.given.contains(&"data-dir".to_owned())
        );
        assert_eq!(parsed.warnings, <[String; 0]>::default());
    }

    #[test]
    fn a_flag_and_its_variable_at_once_are_refused() {
        let error = parse("--name a", &[("ETCD_NAME", "b")]).expect_err("conflict");
        assert!(matches!(error, CliError::Shadowed { variable } if variable == "ETCD_NAME"));
    }

    #[test]
    fn unknown_variables_are_told_but_not_refused() {
        let env = [
            ("ETCD_NO_SUCH", "1"),
            ("ETCDCTL_API", "3"),
            ("ETCD_GIVEN", "x"),
            ("ETCD_VERSION", "3"),
            ("ETCD_EMPTY", ""),
        ];
        let parsed = parse("", &env).expect("valid");
        assert_eq!(parsed.warnings.len(), 2, "{:?}", parsed.warnings);
        assert!(parsed.warnings[0].contains("ETCD_NO_SUCH"), "{:?}", parsed.warnings);
        assert!(parsed.warnings[1].contains("ETCD_GIVEN"), "{:?}", parsed.warnings);
    }

    /// A server that ignored these flags would be another member.
    #[test]
    fn what_must_not_be_ignored_is_refused_in_both_places() {
        for (line, variable, flag) in [
            ("--discovery http://d", None, "--discovery"),
            ("", Some(("ETCD_DISCOVERY", "http://d")), "ETCD_DISCOVERY"),
            ("", Some(("ETCD_CONFIG_FILE", "/etc/etcd.yml")), "ETCD_CONFIG_FILE"),
            ("-enable-v2", None, "--enable-v2"),
        ] {
            let error = parse(line, variable.as_slice()).expect_err(flag);
            assert!(matches!(error, CliError::NotServed { flag: named, .. } if named == flag));
        }
        let parsed = parse("--enable-v2=false --max-wals 5 --feature-gates A=true", &[]);
        let warnings = parsed.expect("harmless").warnings;
        assert!(
            matches!(&warnings[..], [one] if one.starts_with("--feature-gates")),
            "{warnings:?}"
        );
    }

    #[test]
    fn the_last_of_several_counts() {
        let flags = parse("--name a --name=b --pre-vote=false --pre-vote", &[]).expect("valid");
        assert_eq!((flags.cli.serve.name.as_str(), flags.cli.serve.pre_vote), ("b", true));
    }

    #[test]
    fn a_flag_with_an_older_name_is_the_same() {
        let older = "ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES";
        let entries = |line: &str, env: &[_]| {
            parse(line, env).expect("valid").cli.serve.snapshot_catchup_entries
        };
        assert_eq!(entries("--experimental-snapshot-catchup-entries 7", &[]), Some(7));
        assert_eq!(entries("", &[(older, "1_000")]), Some(1000));
        assert!(parse("--snapshot-catchup-entries 7", &[(older, "8")]).is_err());
    }

    #[test]
    fn booleans_are_spelled_as_in_go() {
        for (line, expected) in [
            ("", true),
            ("--pre-vote", true),
            ("--pre-vote=true", true),
            ("--pre-vote=false", false),
            ("-pre-vote=F", false),
            ("--pre-vote=True", true),
        ] {
            assert_eq!(parse(line, &[]).expect(line).cli.serve.pre_vote, expected, "{line:?}");
        }
    }

    #[test]
    fn subcommands_take_their_own_flags() {
        for (line, dir) in [
            ("wal dump --from 5", "default.oarlock"),
            ("wal dump --start-index 5 d", "d"),
            ("wal dump --data-dir d --from 5", "d"),
        ] {
            let parsed = parse(line, &[("ETCD_NAME", "b")]).expect(line);
            let Some(Tool::Wal(WalTool::Dump(flags))) = parsed.cli.tool else {
                panic!("another tool")
            };
            assert_eq!((flags.location.dir(), flags.from), (Path::new(dir), Some(5)), "{line}");
        }
        assert!(parse("--name a rescue", &[]).is_err());
    }
}
