//! Runs a member, from opening the sockets to its end.

mod api_config;
mod data_dir;
mod founders;
mod last_copy;
mod listen;
mod ports;
mod process;
pub(crate) use process::run;
mod service_manager;
mod start;

use std::{future::pending, io, pin::Pin, sync::Arc, time::Duration};

use oarlock_etcd_api::{ClientPorts, CommandResult, EtcdApi, Metrics, NodeParts, UsersConfig};
use oarlock_etcd_config::{Config, ListenUrl, memory_limit, ownership};
use oarlock_grpc::{
    ConnectionSlots, ConnectionThreads, JobError, ListenerGuard, run_job, start_workers,
};
use oarlock_raftnode::NodeHandle;
use tokio::time::timeout;

use self::{founders::FounderWait, last_copy::LastCopy};
use crate::{
    cluster::{intent, moved_members, obstacles, repair},
    exit::{Failure, Kind},
    fault,
};

/// How long the threads of the API may take to end, after the node has stopped.
const SHUTDOWN: Duration = Duration::from_secs(2);

/// A request to stop. It resolves with its cause, for the log.
pub(crate) type StopRequest = Pin<Box<dyn Future<Output = &'static str>>>;

/// What runs a member: the process `oarlock`, or a program that embeds it.
pub(crate) trait Owner {
    /// How long calls in progress may take after a stop was requested. Connections get twice as long after that.
    const GRACE: Duration;
    /// The number of cores for which threads are started; `None` for all of the machine.
    const CORES: Option<usize>;

    /// The limit of client connections.
    fn slots(&self) -> Result<ConnectionSlots, Failure>;

    /// Begins to watch for the request to stop. Called once, within the runtime.
    fn stop_request(&mut self) -> Result<StopRequest, Failure>;

    /// The ports answer, or queue their clients while other founders are awaited. It may be called again. `config` has
    /// the ports that the system has chosen.
    fn listening(&mut self, config: &Config);

    /// A write would be served in full.
    fn ready(&mut self, config: &Config);
}

/// Serves until `owner` requests a stop, or the node ends.
///
/// # Errors
/// What prevented the start, or ended the node; see [`Kind`].
pub(crate) fn run_for<O: Owner>(owner: &mut O, config: &Config) -> Result<(), Failure> {
    run_with_repairs(owner, config).map_err(|failure| {
        match failure.is_denied.then(|| ownership::explain(failure.text(), config)).flatten() {
            Some(found) => failure.context(found.cause).help(found.help),
            None => failure,
        }
    })
}

fn run_with_repairs<O: Owner>(owner: &mut O, config: &Config) -> Result<(), Failure> {
    log::info!("oarlock {} starts as member {}", env!("CARGO_PKG_VERSION"), config.name);
    let metrics = Metrics::new(config.quota_bytes)
        .map_err(|error| Failure::from_error(Kind::Internal, &error))?;
    let users = check_settings(config)?;
    memory_limit::warn(config);
    // With repairs, the start makes this check after it has finished an interrupted one.
    if !repair::is_wanted(config) {
        data_dir::check_layout(config)?;
    }

    let mut run = Run { config: config.clone(), users, metrics, stop: None, damage: None };
    // A repair that is refused ends the loop, and one that has set data aside refuses the next.
    loop {
        match run_once(owner, &mut run) {
            Err(failure) if failure.fault.is_some() && repair::is_wanted(config) => {
                run.damage = Some(failure);
            }
            ended => return ended,
        }
    }
}

/// What the runs of a member share. After a repair, it runs again.
struct Run {
    config: Config,
    users: UsersConfig,
    metrics: Metrics,
    stop: Option<StopRequest>,
    damage: Option<Failure>,
}

fn run_once<O: Owner>(owner: &mut O, run: &mut Run) -> Result<(), Failure> {
    let Run { config, users, metrics, stop, damage } = run;

    let runtime = start_workers(O::CORES).map_err(no_threads)?;

    let slots = owner.slots()?;
    // Opens the sockets before the log. A second server that is started by mistake then changes nothing.
    let (peer_ports, client_ports) = ports::open(config, slots, metrics, runtime.handle())?;
    metrics.report_certificates("client", client_ports.clients.tls.as_ref());
    let lent = ListenerGuard::new(peer_ports.iter().map(|(listener, _)| listener))
        .map_err(|error| Failure::new(Kind::Io, error).context("cannot listen for peers"))?;

    // From here on, so that a stop also works while a long log is being read.
    let mut stop = match stop {
        Some(stop) => stop,
        None => stop.insert(runtime.block_on(async { owner.stop_request() })?),
    };

    let wait = Arc::new(FounderWait::default());
    let mut boot = Box::pin(run_job({
        let config = config.clone();
        let tokens = users.tokens.clone();
        let metrics = metrics.clone();
        let damage = damage.take();
        let wait = Arc::clone(&wait);
        move || start::start(&config, tokens, peer_ports, metrics, damage, &wait)
    }));
    let started = runtime.block_on(async {
        let announce_wait = async {
            wait.has_begun.wait().await;
            owner.listening(config);
            pending::<!>().await
        };
        tokio::select! {
            started = &mut boot => started.map(Some),
            cause = &mut stop => {
                log::info!("stopping on {cause}, before anything was served");
                Ok(None)
            }
            never = announce_wait => match never {},
        }
    });
    let node = match started {
        // Exits in the middle of the start, which is as safe as a crash, and does not wait for other members. A wait
        // for founders ends first, because it would keep the ports of an embedded member.
        Ok(None) => {
            wait.stop();
            if wait.has_begun.initialized() {
                drop(runtime.block_on(async { timeout(SHUTDOWN, boot).await }));
            }
            return Ok(());
        }
        Ok(Some(started)) => started?,
        Err(JobError::NoThread(error)) => return Err(no_threads(error)),
        Err(error) => {
            return Err(Failure::new(Kind::Internal, format_args!("the start failed: {error}")));
        }
    };

    let Some((node, config)) = node else { return Ok(()) };
    let handle = node.handle.clone();
    runtime.spawn(lent.until(handle.until_end()));
    let result = runtime.block_on(serve(owner, &config, node, users.clone(), client_ports, stop));
    handle.shutdown(); // for early returns; a second call has no effect
    runtime.shutdown_timeout(SHUTDOWN);
    result
}

/// Makes the checks of a start that open no port and write nothing.
pub(crate) fn check(config: &Config) -> Result<(), Failure> {
    check_settings(config)?;
    data_dir::check_layout(config)?;
    intent::check_without_data(&with_some_ports(config)?)
}

/// `config` with a stand-in for each port that the system would choose. An advertised port 0 needs such a listener.
fn with_some_ports(config: &Config) -> Result<Config, Failure> {
    let bind = |(port, url): (u16, &ListenUrl)| match url.tcp() {
        Some(address) if address.port() == 0 => url.bound_to(port),
        _ => url.clone(),
    };
    let bound = |urls: &[ListenUrl]| (1..=u16::MAX).zip(urls).map(bind).collect();

    let mut config = config.clone();
    config.set_bound_ports(bound(&config.listen_peer), bound(&config.listen_client))?;
    Ok(config)
}

/// The checks with which both a start and `check-config` begin. Also loads the keys for tokens.
fn check_settings(config: &Config) -> Result<UsersConfig, Failure> {
    config.log_derived_urls();
    for warning in config.warnings().iter() {
        log::warn!("{warning}");
    }
    with_some_ports(config)?;
    start::node_config(config)
        .validate()
        .map_err(|error| Failure::from_error(Kind::Usage, &error))?;
    data_dir::check_places(config)?;
    api_config::users(&config.users)
}

/// The failure to start a thread.
pub(crate) fn no_threads(error: io::Error) -> Failure {
    Failure::new(Kind::Io, error).context("cannot start threads")
}

async fn serve<O: Owner>(
    owner: &mut O,
    config: &Config,
    node: NodeParts,
    users: UsersConfig,
    client_ports: ClientPorts,
    mut stop: &mut StopRequest,
) -> Result<(), Failure> {
    let handle = node.handle.clone();
    obstacles::watch(config, &node);
    let api = EtcdApi::start(node, api_config::of(config, users));
    let threads = O::CORES
        .map_or_else(ConnectionThreads::start, ConnectionThreads::for_cores)
        .map_err(no_threads)?;
    let mut tasks = api
        .serve(client_ports, &threads)
        .map_err(|error| Failure::new(Kind::Io, error).context("cannot listen for clients"))?;

    let mut ended = handle.until_end();
    tokio::spawn(moved_members::warn_of_unknown(config.moved_members.clone(), handle.clone()));
    announce(config);
    owner.listening(config);

    let last_copy = LastCopy::watch(config, handle.clone());
    let mut deleted = Box::pin(last_copy.deleted());
    let keep_last_copy = async |stop: &mut StopRequest| {
        api.keep_last_copy();
        let failure = last_copy.report(config);
        log::warn!("stopping on {}, which loses the data in memory", stop.await);
        Err(failure)
    };

    let mut ready = Box::pin(api.ready());
    let mut is_ready = false;
    let verdict = loop {
        tokio::select! {
            () = &mut ready, if !is_ready => {
                is_ready = true;
                if handle.cluster().members().len() == 1 && config.force_new.is_none() {
                    intent::warn_of_list(config);
                }
                warn_if_undialable(config, &handle);
                log::info!("ready to serve client requests"); // etcd's words, for which scripts wait
                owner.ready(config);
                if let Err(error) = repair::end(config) {
                    log::warn!("{error}");
                }
            }
            () = &mut deleted, if is_ready => break keep_last_copy(stop).await,
            end = &mut ended => match end.map_or(Ok(()), |end| fault::end(&end)) {
                Err(failure) if is_ready && last_copy.explains(&failure).await => {
                    break keep_last_copy(stop).await;
                }
                end => break end,
            },
            Some(ended) = tasks.lasting.join_next() => if let Err(error) = ended {
                break Err(Failure::new(Kind::Internal, format_args!("a task has ended: {error}")));
            },
            cause = &mut stop => {
                log::info!("stopping on {cause}");
                break Ok(());
            }
        }
    };

    // In this order (S3): send clients elsewhere, finish their calls, transfer leadership, stop the node, which answers
    // the calls that are left (O14), and close the connections.
    api.stop();
    let finished = async {
        while tasks.ports.join_next().await.is_some() {}
        api.cleaned_up().await;
    };
    if timeout(O::GRACE, finished).await.is_err() {
        log::info!("some calls of clients are still in progress; stopping the node");
    }

    // This blocks only the caller of the runtime, since a stop must need no further thread (O59).
    let end = handle.shutdown_gracefully(config.election_timeout());

    let closed = async { while tasks.ports.join_next().await.is_some() {} };
    if timeout(2 * O::GRACE, closed).await.is_err() {
        log::info!("some clients keep their connections; closing them");
        tasks.ports.abort_all();
    }

    verdict?;
    // The member was told to stop, so its repair waits for the next start.
    fault::end(&end).map_err(|failure| failure.repairable(false))?;
    log::info!("stopped");
    Ok(())
}

/// Warns a member that cannot grow as it is recorded. Call it once the log is applied, with any update of its URLs.
fn warn_if_undialable(config: &Config, node: &NodeHandle<CommandResult>) {
    let cluster = node.cluster();
    if let Some(warning) = cluster.member(node.id()).and_then(|own| config.undialable_warning(own))
    {
        log::warn!("{warning}");
    }
}

/// Logs the addresses.
fn announce(config: &Config) {
    let peers = config.advertise_peer.join(",");
    log::info!("serving peers on {}, advertised as {peers}", list(&config.listen_peer));

    for (what, urls) in [
        ("clients", &config.listen_client),
        ("HTTP", &config.listen_client_http),
        ("metrics", &config.listen_metrics),
    ] {
        if !urls.is_empty() {
            log::info!("listening for {what} on {}", list(urls));
        }
    }
    log::info!("serving clients, advertised as {}", config.advertise_client.join(","));
}

fn list(urls: &[ListenUrl]) -> String {
    urls.iter().map(|listen| listen.url.as_str()).collect::<Vec<_>>().join(",")
}
