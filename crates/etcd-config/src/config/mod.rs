//! The server's configuration: checked flags, with all defaults.

use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::Duration,
};

use oarlock_membership::{Levels, parse_initial_cluster, same_urls};

use crate::{
    cli::{DEFAULT_BUMP, PlanFlags, ServeFlags, TailChoice, gates, go, logs::Format},
    data_dir,
    error::{ConfigError, invalid},
};

mod addresses;

mod certificates;
pub use certificates::Certificates;

mod discovery;
pub use discovery::Discovery;

mod invitations;
pub use invitations::Invitations;

mod unlisted;
pub use unlisted::ListCheck;

mod ports;
mod resolver;
mod self_signed;

mod spelling;
pub use spelling::respell;

mod urls;
pub use urls::{ListenAddress, ListenUrl};
use urls::{Side, advertised, check_tls, dialable, hosts, listen, secure, urls};

mod users;
pub use users::{TokenKind, UsersConfig};

mod warnings;

mod wildcard;
use wildcard::{DEFAULT_CLIENT_URL, DEFAULT_PEER_URL, Origin};

/// etcd's default for `--initial-cluster`, which files of variables often spell out.
pub(crate) const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";

/// The default number of entries kept behind a snapshot, as in etcd.
const DEFAULT_CATCHUP_ENTRIES: u64 = 5_000;
/// The default limit for keys and values in bytes, as in etcd.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// As in etcd.
const DEFAULT_SLOW_REQUEST: Duration = Duration::from_millis(300);
/// The default interval of progress notifications, as in etcd.
const DEFAULT_PROGRESS: Duration = Duration::from_mins(10);

/// The largest request that fits a segment of the log, of 64 MiB, beside the segment's list of members.
const LARGEST_REQUEST_BYTES: usize = (64 << 20) - (64 << 10);

/// The shortest interval of progress notifications, as in etcd.
const SHORTEST_PROGRESS: Duration = Duration::from_millis(100);

/// The upper limit of the election timeout in milliseconds, as in etcd.
const MAX_ELECTION_TIMEOUT_MS: u64 = 50_000;

/// Whether to bootstrap a cluster or to join one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialState {
    /// Bootstrap the cluster of `--initial-cluster`.
    New,
    /// Join a running cluster that has added this member.
    Existing,
}

/// The order to turn this member into a one-member cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForceNew {
    /// What to do with entries that are not known to be committed.
    pub tail: TailChoice,
    /// Whether the cluster keeps its id.
    pub keep_cluster_id: bool,
    /// How many revisions the state skips.
    pub bump_revision: u64,
    /// Whether the plan is only shown.
    pub dry_run: bool,
}

impl From<&PlanFlags> for ForceNew {
    fn from(flags: &PlanFlags) -> Self {
        Self {
            tail: flags.uncommitted_tail.unwrap_or(TailChoice::Keep),
            keep_cluster_id: flags.keep_cluster_id,
            bump_revision: flags.bump_revision.unwrap_or(DEFAULT_BUMP),
            dry_run: flags.dry_run,
        }
    }
}

/// How much history automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// The default: an hour, and more or less by the space that this quota in bytes leaves.
    WithinQuota(u64),
    /// Everything, until a client compacts.
    All,
    /// The history of this period.
    Time(Duration),
    /// This number of revisions before the latest.
    Revisions(i64),
}

/// The checked configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's name.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory of the log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Where etcd would keep its data with these flags, if no directory was given.
    pub etcd_default_dir: Option<PathBuf>,
    /// Where the other members are served.
    pub listen_peer: Vec<ListenUrl>,
    /// Where clients are served.
    pub listen_client: Vec<ListenUrl>,
    /// Where HTTP is served. If there are any, `listen_client` serves only gRPC.
    pub listen_client_http: Vec<ListenUrl>,
    /// Where only health and metrics are served.
    pub listen_metrics: Vec<ListenUrl>,
    /// The URLs at which the other members reach this one.
    pub advertise_peer: Vec<String>,
    /// Where the peer URLs come from.
    pub(crate) peer_origin: Origin,
    /// The peer URLs that were given explicitly. A default or derived one says nothing about the identity of this
    /// member.
    pub claimed_peer: Vec<String>,
    /// The URLs at which clients reach this member.
    pub advertise_client: Vec<String>,
    /// Where the client URLs come from.
    pub(crate) client_origin: Origin,
    /// The name and the peer URLs of each founder. Empty until `discovery` has looked them up.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// Where the founders are looked up, if they are not listed.
    pub discovery: Option<Discovery>,
    /// The name or id, and the new peer URLs, of each member that has moved.
    pub moved_members: Vec<(String, Vec<String>)>,
    /// How long a founder listens for a cluster that knows it; `None` for the usual time.
    pub founding_delay: Option<Duration>,
    /// Whether a founder goes ahead although other founders are silent.
    pub bootstraps_with_majority: bool,
    /// What a member without data does.
    pub initial_state: InitialState,
    /// Part of the ids of a new cluster and its members.
    pub token: String,
    /// The time between heartbeats.
    pub heartbeat: Duration,
    /// The election timeout, in heartbeats.
    pub election_ticks: u32,
    /// Whether a part of the first election timeout is skipped.
    pub initial_tick_advance: bool,
    /// Whether a member checks that it could win before it starts an election.
    pub pre_vote: bool,
    /// The applied entries between two snapshots.
    pub snapshot_count: u64,
    /// The entries that are kept behind a snapshot for slow members.
    pub snapshot_catchup: u64,
    /// The highest levels that this member reads.
    pub max_levels: Levels,
    /// How many learners there may be after an addition.
    pub max_learners: u64,
    /// The largest request, in bytes.
    pub max_request_bytes: usize,
    /// The value of `--max-request-bytes`, which may be more than the log takes.
    pub(crate) given_request_bytes: usize,
    /// The most open requests of one connection; `None` for the server's own limit.
    pub max_streams: Option<u32>,
    /// Whether this member records the remaining time of leases while it leads.
    pub lease_checkpoints: bool,
    /// Whether the metrics have the latency of each gRPC method.
    pub extensive_metrics: bool,
    /// Whether the log is JSON. Nothing else may be printed then.
    pub is_log_json: bool,
    /// The longest list of operations in a transaction.
    pub max_txn_ops: usize,
    /// The size of the state from which puts are refused; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// Whether to refuse changes of the membership that would endanger the quorum.
    pub strict_reconfig_check: bool,
    /// The interval of progress notifications for idle watches that ask for them.
    pub watch_progress_interval: Duration,
    /// A unary request that takes longer is logged as a warning.
    pub slow_request: Duration,
    /// The shortest lease that is granted.
    pub min_lease_ttl_secs: i64,
    /// How long a request may wait for a leader.
    pub request_timeout: Duration,
    /// How much history is kept.
    pub retention: Retention,
    /// The interval at which the members' states are compared. Zero means never.
    pub corrupt_check: Duration,
    /// Whether the API is served as JSON, too.
    pub json_gateway: bool,
    /// The origins whose pages may send requests; `*` stands for all.
    pub cors_origins: Vec<String>,
    /// The host names to which HTTP answers; `*` stands for all.
    pub host_whitelist: Vec<String>,
    /// The order for a rescue, if there is one.
    pub force_new: Option<ForceNew>,
    /// The value of `--bump-revision`, if it was given.
    pub given_bump: Option<u64>,
    /// Whether a rescue asks no other member first.
    pub skip_rescue_check: bool,
    /// Whether this member repairs itself, and replaces others that ask for it.
    pub self_repair: bool,
    /// Whether writes are acknowledged without waiting for the disk.
    pub unsafe_no_fsync: bool,
    /// The certificates of the ports for clients and metrics.
    pub client_certificates: Option<Certificates>,
    /// The certificates for connections between members.
    pub peer_certificates: Option<Certificates>,
    /// Passwords and tokens.
    pub users: UsersConfig,
}

impl Config {
    /// Checks `flags`.
    ///
    /// # Errors
    /// A flag is not valid, or contradicts another. The message names it.
    pub fn new(flags: &ServeFlags) -> Result<Self, ConfigError> {
        let config = Self::on_machine(flags, wildcard::default_route_address)?;

        // With a list that a template has left empty, each machine would bootstrap a cluster of its own.
        let is_list_empty = flags.initial_cluster.as_deref() == Some("");
        if is_list_empty && config.discovery.is_none() && !config.may_have_data() {
            return Err(invalid("--initial-cluster is empty, and this member has no data").help(
                "list the members as name=url,..., or leave the flag out for a cluster of one",
            ));
        }
        Ok(config)
    }

    /// `address` finds the address of the machine.
    fn on_machine(
        flags: &ServeFlags,
        address: fn() -> Option<Ipv4Addr>,
    ) -> Result<Self, ConfigError> {
        check_basics(flags)?;

        let users = UsersConfig::new(flags)?;
        let data_dir = flags
            .data_dir
            .clone()
            .unwrap_or_else(|| data_dir::default_dir(&flags.name, flags.wal_dir.as_deref()));

        let advertise_peer = advertised(
            "--initial-advertise-peer-urls",
            &flags.initial_advertise_peer_urls,
            Side::Members,
        )?;
        dialable("--initial-advertise-peer-urls", &advertise_peer)?;
        let discovery = Discovery::new(flags)?;
        let list = if discovery.is_some() { None } else { given_list(flags, &advertise_peer)? };

        let listen_peer = listen("--listen-peer-urls", &flags.listen_peer_urls, Side::Members)?;
        let listen_client =
            listen("--listen-client-urls", &flags.listen_client_urls, Side::Clients)?;
        let listen_client_http =
            listen_if_any("--listen-client-http-urls", &flags.listen_client_http_urls)?;
        let listen_metrics = listen_if_any("--listen-metrics-urls", &flags.listen_metrics_urls)?;

        ports::check_distinct(&[
            ("--listen-peer-urls", &listen_peer),
            ("--listen-client-urls", &listen_client),
            ("--listen-client-http-urls", &listen_client_http),
            ("--listen-metrics-urls", &listen_metrics),
        ])?;

        let peer_origin = Origin::of(&advertise_peer, DEFAULT_PEER_URL, &listen_peer, address);
        let mut entries = list.iter().flatten();
        let is_listed_so =
            entries.any(|(name, urls)| *name == flags.name && same_urls(urls, &advertise_peer));
        // Unlike in etcd, a member that is listed with the default URL keeps it.
        let keeps_flag = peer_origin == Origin::Flag || is_listed_so;
        let is_claimed = keeps_flag && flags.is_given("initial-advertise-peer-urls");
        let given_peer = advertise_peer.clone();
        let advertise_peer =
            peer_origin.derived(&listen_peer).filter(|_| !keeps_flag).unwrap_or(advertise_peer);

        let has_list = list.is_some() || discovery.is_some();
        let founding_delay = founding_delay(flags, has_list, &listen_peer);
        let initial_cluster = match list {
            Some(list) => list,
            None if discovery.is_some() => Vec::new(),
            None => vec![(flags.name.clone(), advertise_peer.clone())],
        };

        let for_clients = [&listen_client[..], &listen_client_http, &listen_metrics].concat();
        let client_urls = match flags.advertise_client_urls.as_str() {
            "" => DEFAULT_CLIENT_URL,
            urls => urls,
        };
        let advertise_client = advertised("--advertise-client-urls", client_urls, Side::Clients)?;
        let client_origin =
            Origin::of(&advertise_client, DEFAULT_CLIENT_URL, &listen_client, address);
        let given_client = advertise_client.clone();
        let advertise_client = client_origin.derived(&listen_client).unwrap_or(advertise_client);
        let client_hosts = hosts(&for_clients, &[&advertise_client[..], &given_client].concat());
        let client_certificates = Certificates::for_clients(&flags.tls, &data_dir, client_hosts)?;

        let peer_hosts = hosts(&listen_peer, &[&advertise_peer[..], &given_peer].concat());
        let dialled_at = hosts([], &secure(&advertise_peer));
        let peer_certificates =
            Certificates::for_members(&flags.tls, &data_dir, peer_hosts, dialled_at)?;

        check_tls(&listen_peer, peer_certificates.as_ref(), "--peer-cert-file, --peer-key-file")?;
        check_tls(&for_clients, client_certificates.as_ref(), "--cert-file, --key-file")?;
        check_demand(flags, listen_client.iter().chain(&listen_client_http))?;

        Ok(Self {
            listen_peer,
            listen_client,
            listen_client_http,
            listen_metrics,
            advertise_client,
            client_origin,
            claimed_peer: if is_claimed { advertise_peer.clone() } else { Vec::new() },
            advertise_peer,
            peer_origin,
            initial_cluster,
            discovery,
            founding_delay,
            bootstraps_with_majority: flags.bootstrap_with_majority,
            moved_members: moved_members(flags, peer_certificates.is_some())?,
            initial_state: initial_state(flags)?,
            token: flags.initial_cluster_token.clone(),
            heartbeat: Duration::from_millis(flags.heartbeat_interval),
            // The result fits, because it is at most LONGEST_ELECTION.
            election_ticks: u32::try_from(flags.election_timeout / flags.heartbeat_interval)
                .unwrap_or(u32::MAX),
            initial_tick_advance: flags.initial_election_tick_advance,
            pre_vote: flags.pre_vote,
            snapshot_count: flags.snapshot_count,
            snapshot_catchup: flags
                .snapshot_catchup_entries
                .unwrap_or(DEFAULT_CATCHUP_ENTRIES.min(flags.snapshot_count)),
            max_levels: flags.max_levels.unwrap_or(Levels::ALL),
            max_learners: flags.max_learners,
            max_streams: Some(flags.max_concurrent_streams).filter(|streams| *streams > 0),
            lease_checkpoints: flags.enable_lease_checkpoint
                || flags.enable_lease_checkpoint_persist
                || gates::has_checkpoints(&flags.feature_gates),
            is_log_json: flags.log.format() == Format::Json,
            extensive_metrics: flags.metrics == "extensive",
            max_request_bytes: flags.max_request_bytes.min(LARGEST_REQUEST_BYTES),
            given_request_bytes: flags.max_request_bytes,
            max_txn_ops: flags.max_txn_ops,
            quota_bytes: quota(flags),
            strict_reconfig_check: flags.strict_reconfig_check,

            slow_request: match flags.warning_unary_request_duration {
                Duration::ZERO => DEFAULT_SLOW_REQUEST,
                limit => limit,
            },
            watch_progress_interval: match flags.watch_progress_notify_interval {
                Duration::ZERO => DEFAULT_PROGRESS,
                interval => interval.max(SHORTEST_PROGRESS),
            },
            min_lease_ttl_secs: min_lease_ttl_secs(
                flags.heartbeat_interval,
                flags.election_timeout,
            ),
            request_timeout: Duration::from_millis(5000 + 2 * flags.election_timeout),
            retention: retention(flags)?,
            corrupt_check: flags.corrupt_check_time,
            json_gateway: flags.enable_grpc_gateway,
            cors_origins: cors_origins(&flags.cors)?,
            host_whitelist: host_whitelist(&flags.host_whitelist),
            force_new: force_new(flags)?,
            given_bump: flags.plan.bump_revision,
            skip_rescue_check: flags.skip_rescue_check,
            self_repair: flags.self_repair,
            unsafe_no_fsync: flags.unsafe_no_fsync,
            etcd_default_dir: match flags.data_dir {
                Some(_) => None,
                None => Some(format!("{}.etcd", flags.name).into()),
            },
            name: flags.name.clone(),
            data_dir,
            wal_dir: flags.wal_dir.clone(),
            client_certificates,
            peer_certificates,
            users,
        })
    }

    /// The election timeout, rounded down to whole heartbeats.
    pub fn election_timeout(&self) -> Duration {
        self.heartbeat * self.election_ticks
    }

    /// The directory of log and snapshots, as in etcd.
    pub fn member_dir(&self) -> PathBuf {
        member_dir(&self.data_dir)
    }

    /// The client URLs for the list of members. etcd sorts them.
    pub fn published_client_urls(&self) -> Vec<String> {
        let mut urls = self.advertise_client.clone();
        urls.sort_unstable();
        urls
    }

    /// Checks that this member can dial the URLs of the initial cluster. A start needs that, but a restore does not.
    ///
    /// # Errors
    /// A URL needs a certificate that this member lacks.
    pub fn check_can_dial(&self) -> Result<(), ConfigError> {
        let urls = self.initial_cluster.iter().flat_map(|(_, urls)| urls);
        if let Some(url) = urls.into_iter().find(|url| url.starts_with("https://"))
            && self.peer_certificates.is_none()
        {
            return Err(invalid(format!(
                "--initial-cluster has {url}, which nobody can dial without --peer-cert-file and --peer-key-file"
            )));
        }
        Ok(())
    }

    /// The warnings to log at the start.
    pub fn warnings(&self) -> Vec<String> {
        warnings::warnings(self)
    }

    /// How many revisions the import of a directory that etcd has restored skips.
    #[must_use]
    pub fn import_bump(&self) -> u64 {
        self.given_bump.unwrap_or(DEFAULT_BUMP)
    }

    /// Whether clients that are given no endpoint find the server.
    pub fn has_default_client_url(&self) -> bool {
        let default = ListenAddress::Tcp(([127, 0, 0, 1], 2379).into());
        self.listen_client.iter().any(|listen| listen.address == default)
    }

    /// Whether only holders of a certificate of the trusted CA reach the peer ports.
    pub fn checks_peers(&self) -> bool {
        let has_ca = self
            .peer_certificates
            .as_ref()
            .is_some_and(|certificates| !certificates.is_self_signed());
        has_ca && self.listen_peer.iter().all(|listen| listen.url.starts_with("https://"))
    }

    /// The peer URLs of the other founders.
    pub fn other_peer_urls(&self) -> Vec<String> {
        let others = self.initial_cluster.iter().filter(|(name, _)| *name != self.name);
        others.flat_map(|(_, urls)| urls.clone()).collect()
    }
}

/// The directory of log and snapshots within a data directory.
pub fn member_dir(data_dir: &Path) -> PathBuf {
    data_dir::member_dir(data_dir)
}

/// Checks the name, the times and the sizes, and that client URLs are advertised.
fn check_basics(flags: &ServeFlags) -> Result<(), ConfigError> {
    if flags.name.is_empty() {
        return Err(invalid("--name must not be empty"));
    }

    // With a file, etcd keeps the default.
    if flags.is_given("listen-client-urls")
        && !flags.is_given("advertise-client-urls")
        && !flags.is_given("config-file")
    {
        return Err(invalid(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ));
    }

    check_times(flags.heartbeat_interval, flags.election_timeout)?;
    if flags.snapshot_count == 0 {
        return Err(invalid("--snapshot-count must be more than 0"));
    }
    if flags.max_request_bytes == 0 {
        return Err(invalid("--max-request-bytes must be more than 0"));
    }
    Ok(())
}

/// Refuses a demand for client certificates that no URL for clients enforces (C11).
fn check_demand<'a>(
    flags: &ServeFlags,
    mut for_clients: impl Iterator<Item = &'a ListenUrl>,
) -> Result<(), ConfigError> {
    let Some(demand) = &flags.demand else { return Ok(()) };
    let has_ca = flags.tls.trusted_ca_file.as_deref().is_some_and(|file| !file.is_empty());
    let has_tls = for_clients.any(|url| url.is_secure);
    if has_ca && has_tls {
        return Ok(());
    }

    let help = if has_ca {
        "let a URL in --listen-client-urls begin with https"
    } else {
        "in the configuration file, put cert-file, key-file and trusted-ca-file below client-transport-security, and \
         let a URL in listen-client-urls begin with https"
    };
    Err(invalid(format!(
        "{demand} demands client certificates, but every client would be served without one"
    ))
    .help(format!("{help}; to serve all clients, take that setting out")))
}

/// The name and the peer URLs of each member.
type List = Vec<(String, Vec<String>)>;

/// Reads `--initial-cluster`. etcd's default counts as not given, unless it describes this member.
fn given_list(flags: &ServeFlags, advertise_peer: &[String]) -> Result<Option<List>, ConfigError> {
    let Some(list) = &flags.initial_cluster else { return Ok(None) };
    let is_default_member =
        flags.name == "default" && same_urls(advertise_peer, &[DEFAULT_PEER_URL]);
    if list.is_empty() || (list == DEFAULT_CLUSTER && !is_default_member) {
        return Ok(None);
    }

    let founders = parse_initial_cluster(list)
        .map_err(|error| invalid(format!("--initial-cluster: {error}")))?;
    for (_, urls) in &founders {
        dialable("--initial-cluster", urls)?;
    }
    Ok(Some(founders))
}

/// Reads a list of further URLs to listen on for clients, which may be empty.
fn listen_if_any(flag: &str, list: &str) -> Result<Vec<ListenUrl>, ConfigError> {
    if list.is_empty() { Ok(Vec::new()) } else { listen(flag, list, Side::Clients) }
}

fn founding_delay(
    flags: &ServeFlags,
    has_list: bool,
    listen_peer: &[ListenUrl],
) -> Option<Duration> {
    // With the default addresses, a member is for a first try, and no other machine could have joined it (M9).
    let may_have_grown = has_list
        || flags.is_given("initial-advertise-peer-urls")
        || listen_peer.iter().any(ListenUrl::is_public);
    let default = if may_have_grown { None } else { Some(Duration::ZERO) };
    flags.founding_delay.or(default)
}

fn initial_state(flags: &ServeFlags) -> Result<InitialState, ConfigError> {
    match flags.initial_cluster_state.as_str() {
        "new" => Ok(InitialState::New),
        "existing" => Ok(InitialState::Existing),
        other => {
            Err(invalid(format!("unexpected --initial-cluster-state {other:?}: new or existing")))
        }
    }
}

/// Reads `--moved-members`. A URL that cannot be dialled would make the transport refuse the listed ones with it.
fn moved_members(
    flags: &ServeFlags,
    has_tls: bool,
) -> Result<Vec<(String, Vec<String>)>, ConfigError> {
    const FLAG: &str = "--moved-members";
    let Some(list) = &flags.moved_members else { return Ok(Vec::new()) };
    let moved = parse_initial_cluster(list)
        .map_err(|_| invalid(format!("{FLAG}: {list:?} is not of the form name=url,...")))?;
    for (_, listed) in &moved {
        dialable(FLAG, &urls(FLAG, &listed.join(","))?)?;
        if !has_tls && listed.iter().any(|url| url.starts_with("https://")) {
            return Err(invalid(format!(
                "{FLAG}: https needs --peer-cert-file and --peer-key-file"
            )));
        }
    }
    Ok(moved)
}

/// The shortest lease in seconds: one and a half election timeouts in whole heartbeats, as in etcd. A lease that is
/// kept alive then outlives an election.
fn min_lease_ttl_secs(heartbeat: u64, election: u64) -> i64 {
    let ticks = 3 * (election / heartbeat) / 2;
    i64::try_from((ticks * heartbeat).div_ceil(1000)).unwrap_or(i64::MAX)
}

fn check_times(heartbeat: u64, election: u64) -> Result<(), ConfigError> {
    if heartbeat == 0 {
        Err(invalid("--heartbeat-interval must be more than 0 ms"))
    } else if election > MAX_ELECTION_TIMEOUT_MS {
        Err(invalid(format!(
            "--election-timeout[{election}ms] is too long, and should be set to at most {MAX_ELECTION_TIMEOUT_MS}ms"
        )))
    } else if election < heartbeat.saturating_mul(5) {
        Err(invalid(format!(
            "--election-timeout[{election}ms] should be at least 5 times as long as --heartbeat-interval[{heartbeat}ms]"
        )))
    } else {
        Ok(())
    }
}

/// The quota in bytes; `None` for no limit.
fn quota(flags: &ServeFlags) -> Option<u64> {
    match flags.quota_backend_bytes {
        0 => Some(DEFAULT_QUOTA_BYTES),
        bytes => u64::try_from(bytes).ok(),
    }
}

/// How much history is kept. As in etcd, a number alone means hours, or revisions in the mode `revision`.
fn retention(flags: &ServeFlags) -> Result<Retention, ConfigError> {
    let by_revision = match flags.auto_compaction_mode.as_str() {
        "" | "periodic" => false,
        "revision" => true,
        other => {
            return Err(invalid(format!(
                "unexpected --auto-compaction-mode {other:?}: periodic or revision"
            )));
        }
    };

    let Some(kept) = flags.auto_compaction_retention.as_deref().filter(|kept| !kept.is_empty())
    else {
        return Ok(Retention::WithinQuota(quota(flags).unwrap_or(DEFAULT_QUOTA_BYTES)));
    };

    if by_revision {
        return match kept.parse() {
            Ok(0) => Ok(Retention::All),
            Ok(revisions @ 1..) => Ok(Retention::Revisions(revisions)),
            _ => Err(bad_retention(kept, "a number of revisions is expected, 0 or more")),
        };
    }

    let time = match kept.parse::<u32>() {
        Ok(hours) => Duration::from_secs(3600 * u64::from(hours)),
        Err(_) => go::duration(kept).map_err(|error| bad_retention(kept, error))?,
    };
    Ok(if time.is_zero() { Retention::All } else { Retention::Time(time) })
}

fn bad_retention(kept: &str, reason: impl std::fmt::Display) -> ConfigError {
    invalid(format!("--auto-compaction-retention={kept}: {reason}"))
}

/// Reads names that are separated by commas.
fn names(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|name| !name.is_empty())
}

/// Reads `--host-whitelist`. As in etcd, an empty list allows all names.
fn host_whitelist(list: &str) -> Vec<String> {
    let hosts: Vec<_> = names(list).map(str::to_owned).collect();
    if hosts.is_empty() { vec!["*".to_owned()] } else { hosts }
}

/// Reads `--cors`. A browser sends `https://example.com`, with a scheme and without a slash at the end.
fn cors_origins(list: &str) -> Result<Vec<String>, ConfigError> {
    let origins: Vec<_> = names(list).map(|name| name.trim_end_matches('/').to_owned()).collect();
    if let Some(name) = origins.iter().find(|name| *name != "*" && !is_origin(name)) {
        return Err(invalid(format!(
            "--cors: {name:?} is not an origin such as https://example.com"
        )));
    }
    Ok(origins)
}

fn is_origin(name: &str) -> bool {
    name.starts_with("http://") || name.starts_with("https://")
}

fn force_new(flags: &ServeFlags) -> Result<Option<ForceNew>, ConfigError> {
    let plan = &flags.plan;
    if !flags.force_new_cluster {
        let stray = [
            ("--uncommitted-tail", plan.uncommitted_tail.is_some()),
            ("--keep-cluster-id", plan.keep_cluster_id),
            ("--dry-run", plan.dry_run),
            ("--skip-rescue-check", flags.skip_rescue_check),
        ];
        return match stray.iter().find(|(_, set)| *set) {
            Some((flag, _)) => {
                Err(invalid(format!("{flag} has a meaning only together with --force-new-cluster")))
            }
            None => Ok(None),
        };
    }
    Ok(Some(plan.into()))
}

#[cfg(test)]
mod tests;
