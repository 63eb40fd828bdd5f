//! Runs the server, from opening the sockets to the end of the process.

mod listen;
mod ports;
mod service_manager;
mod start;

use std::{thread, time::Duration};

use oarlock_etcd_api::{
    AllowList, ApiConfig, BrowserAccess, ClientPorts, CommandResult, EtcdApi, Jwt, RequestLimits,
    Retention, TokenKind, UsersConfig,
};
use oarlock_etcd_config::{self as flags, Config, InitialState};
use oarlock_grpc::{ConnectionSlots, ConnectionThreads};
use oarlock_raftnode::NodeHandle;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};

use crate::{
    exit::{Failure, Kind},
    fault,
};

/// How long calls in progress may take after a stop was requested, before the node stops.
const FINISH: Duration = Duration::from_secs(1);
/// How long open requests may take after the node has stopped. The node has answered all of them by then.
const DRAIN: Duration = Duration::from_secs(2);

/// Serves until a signal requests a stop, or the node ends.
///
/// # Errors
/// What prevented the start, or ended the node; see [`Kind`].
pub(crate) fn run(config: &Config) -> Result<(), Failure> {
    crate::etcd_data::check(config)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name("oarlock-api")
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Kind::Io, format_args!("cannot start threads: {error}")))?;
    let slots = ConnectionSlots::of_this_process()?;
    for warning in config.warnings() {
        log::warn!("{warning}");
    }
    let users = users_config(&config.users)?;
    // Opens the sockets before the log. A second server that is started by mistake then changes nothing.
    let config = &mut config.clone();
    let (peer_listeners, client_ports) = ports::open(config, slots)?;
    // Handles signals from here on, so that a stop also works while a long log is being read.
    let mut signals = runtime.block_on(async { Signals::new() })?;
    let (booted, tokens) = (config.clone(), users.tokens.clone());
    let boot = runtime.spawn_blocking(move || start::start(&booted, tokens, peer_listeners));
    let started = runtime.block_on(async {
        tokio::select! {
            started = boot => started.map(Some),
            name = signals.next() => {
                log::info!("stopping on {name}, before anything was served");
                Ok(None)
            }
        }
    });
    let node = match started {
        // Exits in the middle of the start, which is as safe as a crash, and does not wait for other members.
        Ok(None) => {
            runtime.shutdown_background();
            return Ok(());
        }
        Ok(Some(started)) => started?,
        Err(error) => {
            return Err(Failure::new(Kind::Internal, format_args!("the start failed: {error}")));
        }
    };
    let Some(node) = node else { return Ok(()) };
    let handle = node.handle.clone();
    let api = runtime.block_on(async { EtcdApi::start(node, api_config(config, users)) });
    let result = runtime.block_on(serve(config, &handle, &api, client_ports, signals));
    handle.shutdown(); // for early returns; a second call has no effect
    runtime.shutdown_timeout(DRAIN);
    result
}

/// The signals that request a stop. While this exists, they do not end the process directly.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> Result<Self, Failure> {
        let watch = |kind| {
            signal(kind).map_err(|error| {
                Failure::new(Kind::Io, format_args!("cannot watch for signals: {error}"))
            })
        };
        let terminate = watch(SignalKind::terminate())?;
        Ok(Self { terminate, interrupt: watch(SignalKind::interrupt())? })
    }

    /// Waits for a signal, and returns its name.
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "an interrupt",
        }
    }
}

async fn serve(
    config: &Config,
    node: &NodeHandle<CommandResult>,
    api: &EtcdApi,
    client_ports: ClientPorts,
    mut signals: Signals,
) -> Result<(), Failure> {
    let threads = ConnectionThreads::start()
        .map_err(|error| Failure::new(Kind::Io, format_args!("cannot start threads: {error}")))?;
    let mut tasks = api
        .serve(client_ports, &threads)
        .map_err(|error| Failure::new(Kind::Io, error).context("cannot listen for clients"))?;
    announce(config, node);
    // Does not wait for a quorum. If several founding members are started one after the other, the first one would
    // never be ready. `/health` reports the quorum.
    service_manager::ready();

    let handle = node.clone();
    let ended = on_a_thread("oarlock-end", move || Some(handle.wait_end()));
    let mut verdict = Ok(());
    tokio::select! {
        Ok(end) = ended => verdict = fault::end(&end),
        Some(Err(error)) = tasks.batches.join_next() => {
            let reason = format_args!("calls of clients are no longer carried out: {error}");
            verdict = Err(Failure::new(Kind::Internal, reason));
        }
        name = signals.next() => log::info!("stopping on {name}; a leader hands over first"),
    }
    // In this order (S3): send clients elsewhere, finish their calls, transfer leadership, stop the node, which answers
    // the calls that are left (O14), and close the connections.
    api.stop();
    let finished = async {
        while tasks.ports.join_next().await.is_some() {}
        api.cleaned_up().await;
    };
    if tokio::time::timeout(FINISH, finished).await.is_err() {
        log::info!("some calls of clients are still in progress; stopping the node");
    }
    let (handle, election_timeout) = (node.clone(), config.election_timeout());
    let end =
        tokio::task::spawn_blocking(move || handle.shutdown_gracefully(election_timeout)).await;
    if tokio::time::timeout(DRAIN, tasks.ports.join_all()).await.is_err() {
        log::info!("some clients keep their connections; closing them");
    }
    verdict?;
    let end = end
        .map_err(|error| Failure::new(Kind::Internal, format_args!("stopping failed: {error}")))?;
    fault::end(&end)?;
    log::info!("stopped");
    Ok(())
}

/// The part of the configuration that the API needs. Neither crate knows the other's types.
fn api_config(config: &Config, users: UsersConfig) -> ApiConfig {
    ApiConfig {
        limits: RequestLimits {
            max_request_bytes: config.max_request_bytes,
            max_txn_ops: config.max_txn_ops,
            quota_bytes: config.quota_bytes,
            strict_reconfig_check: config.strict_reconfig_check,
            members_use_tls: config.peer_certificates.is_some(),
            watch_progress_interval: config.watch_progress_interval,
            min_lease_ttl_secs: config.min_lease_ttl_secs,
            request_timeout: config.request_timeout,
        },
        retention: match config.retention {
            flags::Retention::WithinQuota(bytes) => Retention::WithinQuota(bytes),
            flags::Retention::All => Retention::All,
            flags::Retention::Time(time) => Retention::Time(time),
            flags::Retention::Revisions(count) => Retention::Revisions(count),
        },
        browser_access: BrowserAccess {
            origins: AllowList::new(&config.cors_origins),
            hosts: AllowList::new(&config.host_whitelist),
        },
        json_gateway: config.json_gateway,
        election_timeout: config.election_timeout(),
        backup_dir: config.data_dir.clone(),
        lease_checkpoints: config.lease_checkpoints,
        extensive_metrics: config.extensive_metrics,
        users,
    }
}

/// The settings for users, with the keys that `--auth-token` names.
fn users_config(config: &flags::UsersConfig) -> Result<UsersConfig, Failure> {
    let tokens = match &config.tokens {
        flags::TokenKind::Simple { ttl } => TokenKind::Simple { ttl: *ttl },
        flags::TokenKind::Jwt { method, private_key, public_key, ttl } => {
            let jwt = Jwt::load(method, private_key.as_deref(), public_key.as_deref(), *ttl);
            TokenKind::Jwt(
                jwt.map_err(|error| Failure::new(Kind::Usage, error).context("--auth-token"))?,
            )
        }
    };
    let flags::UsersConfig { bcrypt_cost, names_from_certificates, .. } = *config;
    Ok(UsersConfig { tokens, bcrypt_cost, names_from_certificates })
}

/// Runs a blocking function on a new thread. If it returns `None`, the future never resolves.
fn on_a_thread<T: Send + 'static>(
    name: &str,
    wait: impl FnOnce() -> Option<T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    let wait = move || drop(wait().map(|value| sender.send(value)));
    if let Err(error) = thread::Builder::new().name(name.into()).spawn(wait) {
        log::error!(
            "cannot start the thread {name}, so the end of the node may go unnoticed: {error}"
        );
    }
    receiver
}

/// Logs the addresses for clients. For a cluster of one, as in a first test, also logs a command to try.
fn announce(config: &Config, node: &NodeHandle<CommandResult>) {
    let listen: Vec<_> = config.listen_peer.iter().map(|listen| listen.url.as_str()).collect();
    let (listen, advertised) = (listen.join(","), config.advertise_peer.join(","));
    log::info!("serving peers on {listen}; they are told {advertised}");
    let urls = config.advertise_client.join(",");
    log::info!("serving clients; they are told {urls}");
    let is_alone = config.initial_cluster.len() == 1 && config.initial_state == InitialState::New;
    if !is_alone || urls.contains("https://") {
        return;
    }
    // Without this option, etcdctl uses 127.0.0.1:2379.
    let endpoints = if config.has_default_client_url() {
        String::new()
    } else {
        format!("--endpoints={urls} ")
    };
    let handle = node.clone();
    let wait = move || {
        if handle.wait_leader(Duration::from_secs(10)).is_some() {
            let words = ["put greeting hello", "get greeting", "endpoint status -w table"];
            let lines: String =
                words.iter().map(|words| format!("  etcdctl {endpoints}{words}\n")).collect();
            crate::exit::print_stderr(&format!(
                "\noarlock serves. Try it from another terminal:\n\n{lines}\n"
            ));
        }
    };
    drop(thread::Builder::new().name("oarlock-banner".into()).spawn(wait));
}
