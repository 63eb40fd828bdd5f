//! Runs the server, from opening the sockets to the end of the process.

use std::{thread, time::Duration};

use axum::Router;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::{oneshot, watch},
};

use crate::{
    api::{Api, StreamEnds},
    backend::Backend,
    backups::Backups,
    client_ports::{ClientPorts, Served},
    clients::ConnectionSlots,
    compaction,
    config::{Config, InitialState},
    corruption,
    exit::{Failure, Kind},
    fault, gateway, http, leases, listen,
    loops::Loops,
    node::Node,
    quota, service_manager, start,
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
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name("oarlock-api")
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Kind::Io, format_args!("cannot start threads: {error}")))?;
    let places = ConnectionSlots::of_this_process()?;
    for warning in config.warnings() {
        log::warn!("{warning}");
    }
    // Opens the sockets before the log. A second server that is started by mistake then changes nothing.
    let peer_listeners = listen::listen("--listen-peer-urls", &config.listen_peer)?;
    let client_ports = ClientPorts::open(config, places)?;
    // Handles signals from here on, so that a stop also works while a long log is being read.
    let mut signals = runtime.block_on(async { Signals::new() })?;
    let booted = config.clone();
    let boot = runtime.spawn_blocking(move || start::start(&booted, peer_listeners));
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
    let result = runtime.block_on(serve(config, &node, client_ports, signals));
    node.handle().shutdown(); // for early returns; a second call has no effect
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
    node: &Node,
    client_ports: ClientPorts,
    mut signals: Signals,
) -> Result<(), Failure> {
    let (stop, stopping) = watch::channel(false);
    let election_timeout = config.heartbeat * config.election_ticks;
    let ends = StreamEnds::new(node.clone(), election_timeout, stopping.clone());
    let backups = Backups::new(config.data_dir.clone());
    let api = Api::new(node.clone(), config.limits, ends.clone(), backups);
    let served = Served {
        to_clients: app(config, node, api.clone()),
        to_monitors: http::monitoring_routes(node.clone(), config.limits.quota_bytes),
        api,
    };
    let loops = Loops::start()
        .map_err(|error| Failure::new(Kind::Io, format_args!("cannot start threads: {error}")))?;
    let mut tasks = client_ports.serve(&loops, &served, node.refused_clients(), &stopping)?;
    tokio::spawn(node.freeing().clone().run());
    tokio::spawn(crate::held_back::warn(node.clone()));
    tokio::spawn(compaction::auto_compact(node.clone(), config.retention));
    tokio::spawn(leases::revoke_when_due(node.clone()));
    if let Some(questions) = node.questions() {
        tokio::spawn(leases::answer_members(node.clone(), questions));
    }
    let compared = node.handle().clone();
    let found = move || compared.comparison().difference;
    tokio::spawn(corruption::raise_alarms(node.clone(), found, corruption::TICK));
    tokio::spawn(quota::warn_if_full(node.clone(), config.limits.quota_bytes));
    announce(config, node);
    // Does not wait for a quorum. If several founding members are started one after the other, the first one would
    // never be ready. `/health` reports the quorum.
    service_manager::ready();

    let handle = node.handle().clone();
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
    stop.send_replace(true);
    let finished = async {
        while tasks.ports.join_next().await.is_some() {}
        ends.cleaned_up().await;
    };
    if tokio::time::timeout(FINISH, finished).await.is_err() {
        log::info!("some calls of clients are still in progress; stopping the node");
    }
    let handle = node.handle().clone();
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

/// gRPC and HTTP on the same port.
fn app(config: &Config, node: &Node, api: Api<Node>) -> Router {
    let grpc = api.routes();
    let mut http = http::routes(node.clone(), config.limits.quota_bytes);
    if config.json_gateway {
        http = http.merge(gateway::routes(grpc.clone(), config.limits.largest_message()));
    }
    http::beside_grpc(grpc, http, config.access.clone())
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
fn announce(config: &Config, node: &Node) {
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
    let handle = node.handle().clone();
    let wait = move || {
        if handle.wait_leader(Duration::from_secs(10)).is_some() {
            let words = ["put greeting hello", "get greeting", "endpoint status -w table"];
            let lines: String =
                words.iter().map(|words| format!("  etcdctl {endpoints}{words}\n")).collect();
            crate::print_stderr(&format!(
                "\noarlock serves. Try it from another terminal:\n\n{lines}\n"
            ));
        }
    };
    drop(thread::Builder::new().name("oarlock-banner".into()).spawn(wait));
}
