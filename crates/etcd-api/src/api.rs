//! Puts the API together: the routes, the batch loops and the background tasks of one node.

use std::{fmt, io, path::PathBuf, sync::Arc, time::Duration};

use axum::Router;
use oarlock_grpc::{ConnectionThreads, Listeners, Service};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{SetOnce, watch},
    task::JoinSet,
};

use crate::{
    batch::{self, CallQueue},
    gateway,
    http::{self, BrowserAccess},
    leases,
    limits::RequestLimits,
    metrics::ClientCounts,
    monitors::MonitorPorts,
    node::{Backend, Node, NodeParts},
    services::{Api, Backups, StreamShutdown},
    tasks::{
        catch_up,
        compaction::{self, Retention},
        corruption, quota_warning, shedding,
    },
    users::{UserAccess, UsersConfig},
};

/// The settings of the API.
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// The limits for requests.
    pub limits: RequestLimits,
    /// How much history automatic compaction keeps.
    pub retention: Retention,
    /// Which web pages may use the HTTP endpoints.
    pub browser_access: BrowserAccess,
    /// Whether the API is served as JSON, too.
    pub json_gateway: bool,
    /// The node's election timeout. Streams that need a leader end after three without one.
    pub election_timeout: Duration,
    /// An existing directory for the files of backups, while they are being sent.
    pub backup_dir: PathBuf,
    /// Whether the remaining time of leases is recorded while this member leads.
    pub lease_checkpoints: bool,
    /// Whether the metrics have the latency of each gRPC method.
    pub extensive_metrics: bool,
    /// A unary call that takes longer is logged as a warning.
    pub slow_request: Duration,
    /// How passwords are hashed, and callers are named.
    pub users: UsersConfig,
}

/// The open ports of the API.
#[derive(Debug)]
pub struct ClientPorts {
    /// The ports that serve everything, or only gRPC if there are ports for `http`.
    pub clients: Listeners,
    /// The ports that serve everything but gRPC.
    pub http: Listeners,
    /// The ports that serve only health and metrics.
    pub monitors: MonitorPorts,
    /// Lowers the limit of simultaneous requests on a connection.
    pub max_streams: Option<u32>,
}

/// The tasks that serve the ports. Dropping them aborts them.
#[derive(Debug, Default)]
pub struct Tasks {
    /// The tasks of the ports. They end after a stop, when the requests in progress are answered.
    pub ports: JoinSet<()>,
    /// The tasks that carry out batches of calls, and background work. A panic of one must end the member.
    pub lasting: JoinSet<()>,
}

/// etcd's API on one node.
pub struct EtcdApi {
    node: Node,
    api: Api<Node>,
    routes: http::ClientRoutes,
    monitor_routes: Router,
    caught_up: Arc<SetOnce<()>>,
    stream_shutdown: StreamShutdown,
    stop: watch::Sender<bool>,
    workers: Handle,
    /// The background tasks, until [`serve`](Self::serve) passes them on.
    chores: Mutex<JoinSet<()>>,
}

impl EtcdApi {
    /// Starts the background tasks for `node`: lease expiry, compaction and alarms. They, and later the long work of
    /// requests, run on the present tokio runtime until that ends.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(node: NodeParts, config: ApiConfig) -> Self {
        let ApiConfig {
            limits,
            retention,
            browser_access,
            json_gateway,
            election_timeout,
            backup_dir,
            lease_checkpoints,
            extensive_metrics,
            slow_request,
            users,
        } = config;
        let tokens = node.published.tokens.clone();
        let refusals = node.metrics.refusals().clone();
        let certificates = node.metrics.certificates().clone();
        let access = UserAccess::new(users, tokens.clone(), refusals);
        let caught_up = Arc::clone(&access.caught_up);
        let is_strict = access.config.strict_check;

        let counts = Arc::new(ClientCounts::new(extensive_metrics).warning_after(slow_request));
        let (node, questions) = Node::new(node, Arc::clone(&counts));
        let (stop, stopping) = watch::channel(false);
        let stream_shutdown =
            StreamShutdown::new(node.clone(), election_timeout, stopping).shedding(node.shedding());
        let backups = Backups::new(backup_dir);
        let mut api = Api::new(node.clone(), limits, stream_shutdown.clone(), backups, access);
        api.counts = counts;

        let mut chores = JoinSet::new();
        chores.spawn(catch_up::admit_all_logins(node.clone(), tokens));
        chores.spawn(catch_up::follow(
            node.clone(),
            Arc::clone(&caught_up),
            is_strict,
            election_timeout,
        ));

        let grpc = api.clone().routes();
        let mut http = http::routes(node.clone(), api.clone());
        if json_gateway {
            http = http.merge(gateway::routes(
                grpc.clone(),
                api.requests.clone(),
                limits.max_message_bytes(),
            ));
        }
        let routes = http::ClientRoutes::new(grpc, http, &browser_access);
        let monitor_routes = http::monitoring_routes(node.clone());

        chores.spawn(node.purger().clone().run());
        let (transport, sheds) = node.shedding_parts();
        chores.spawn(shedding::watch_fitness(node.handle().clone(), transport, sheds));
        chores.spawn(certificates.watch());
        chores.spawn(compaction::auto_compact(node.clone(), retention));
        chores.spawn(leases::revoke_when_due(node.clone(), limits.max_request_bytes));
        if lease_checkpoints {
            chores.spawn(leases::record_checkpoints(node.clone()));
        }
        chores.spawn(leases::answer_members(node.clone(), questions));
        let compared = node.handle().clone();
        let found = move || compared.comparison().difference;
        chores.spawn(corruption::raise_alarms(node.clone(), found, corruption::TICK));
        chores.spawn(quota_warning::warn_if_full(node.clone(), limits.quota_bytes));

        let workers = Handle::current();
        let chores = Mutex::new(chores);
        Self {
            node,
            api,
            routes,
            monitor_routes,
            caught_up,
            stream_shutdown,
            stop,
            workers,
            chores,
        }
    }

    /// Serves the connections of `ports` on `threads`, until [`stop`](Self::stop) is called.
    ///
    /// # Errors
    /// The system's error for a socket.
    pub fn serve(&self, mut ports: ClientPorts, threads: &ConnectionThreads) -> io::Result<Tasks> {
        let mut tasks =
            Tasks { ports: JoinSet::new(), lasting: std::mem::take(&mut self.chores.lock()) };
        let [mut to_clients, mut to_http] = [const { Vec::new() }; 2];
        let client_routes =
            if ports.http.ports.is_empty() { &self.routes.both } else { &self.routes.grpc };
        for thread in threads.handles() {
            let (queue, batch_loop) =
                batch::new(self.api.clone(), client_routes.clone(), self.workers.clone());
            tasks.lasting.spawn_on(batch_loop, thread);

            let clients = self.service(client_routes, thread, ports.max_streams);
            to_clients.push(Service { calls: Some(queue), ..clients });
            to_http.push(self.service(&self.routes.http, thread, ports.max_streams));
        }

        let refusals = self.node.refused_clients();
        let stopping = self.stop.subscribe();
        ports.clients.serve(&to_clients, refusals, &stopping, &mut tasks.ports)?;
        ports.http.serve(&to_http, refusals, &stopping, &mut tasks.ports)?;
        ports.monitors.serve_node(self.monitor_routes.clone())?;
        tasks.ports.spawn_on(ports.monitors.until_stopped(stopping), &self.workers);
        Ok(tasks)
    }

    /// Serves `app` on `thread`, without batches.
    fn service(
        &self,
        app: &Router,
        thread: &Handle,
        max_streams: Option<u32>,
    ) -> Service<CallQueue> {
        Service {
            app: app.clone(),
            calls: None,
            max_streams,
            requests: self.api.requests.clone(),
            shedding: self.node.shedding(),
            thread: thread.clone(),
            workers: self.workers.clone(),
        }
    }

    /// Resolves once this member would serve any write: it has a leader, has applied what was committed, and its
    /// cluster has the levels for leases, or cannot get them.
    pub fn ready(&self) -> impl Future<Output = ()> + Send + use<> {
        let node = self.node.clone();
        let caught_up = Arc::clone(&self.caught_up);
        async move {
            crate::tasks::readiness::wait(node).await;
            caught_up.wait().await;
        }
    }

    /// From now on, refuses all writes, and serves reads, logins and backups without the node. Call it if this member
    /// is the only voter, has been [`ready`](Self::ready), and has lost its files.
    pub fn keep_last_copy(&self) {
        self.node.keep_last_copy();
    }

    /// Accepts no more connections and requests, and ends the streams. Calls in progress go on.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Resolves when the keys of cancelled waiters for locks and elections are deleted, or cannot be any more.
    pub async fn cleaned_up(&self) {
        self.stream_shutdown.cleaned_up().await;
    }
}

impl fmt::Debug for EtcdApi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdApi").finish_non_exhaustive()
    }
}
