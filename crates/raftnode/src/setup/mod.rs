//! [`NodeSetup`]: starts a member on disk and TCP in one call.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_admission::network::answer_timeout;
use oarlock_admission::setup::{
    Application, Goal, Intent, JoinHandler, JoinRules, Rescue, SetupError, Started,
    supported_levels,
};
use oarlock_admission::tcp::TcpNetwork;
#[cfg(doc)]
use oarlock_core::bootstrap::bootstrap_from_backup;
use oarlock_core::bootstrap::{Recovered, Standalone};
use oarlock_core::driver::after;
use oarlock_core::{
    ApplyError, Config, NodeEnd, NodeError, SnapshotView, StartError, StateMachine,
};
use oarlock_logstore::{LogStore, WalStore};
use oarlock_membership::{Cluster, Levels, UncommittedTail, check_peer_url};
use oarlock_transport::{Identity, TcpError, TcpOptions, TcpTransport};

use crate::driver::unix_seconds;
use crate::{NodeBuilder, NodeHandle, Pending, waiter};

mod mode;
pub use mode::StartMode;

mod admitting;
mod program;

/// How long the first start of a joiner waits for its promotion.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

type Customize = Box<dyn FnOnce(NodeBuilder) -> NodeBuilder + Send>;
type Check = Box<dyn FnOnce(&WalStore, Levels) -> Result<(), ApplyError> + Send>;

/// Starts a member with its log in a directory, and TCP connections to the others.
///
/// Call [`start`](Self::start) with the same list on every machine, at every start. It restarts the member if the
/// directory holds one, and otherwise decides whether to bootstrap a cluster or to join one. The call blocks, and a new
/// cluster needs all members of the list, so start them together.
///
/// ```no_run
/// # use oarlock_raftnode::{NodeSetup, SetupError, StartMode, StateMachine};
/// # fn start<M: StateMachine + Default>() -> Result<(), SetupError> {
/// let peers = ["http://10.0.0.1:7001", "http://10.0.0.2:7001", "http://10.0.0.3:7001"];
/// let node = NodeSetup::new("data", peers[0]).start(&peers, StartMode::Plain, M::default())?;
/// # Ok(()) }
/// ```
///
/// A new member's state machine must be empty. Existing data comes in by [`restore`](Self::restore).
///
/// In an async program, [`spawn`](Self::spawn) the start, and await it.
///
/// To replace a member that has lost its directory, [remove](NodeHandle::remove) it, and start it again with an empty
/// directory. With [`StartMode::Replace`] on all members, that happens by itself.
///
/// For another log or transport, or several URLs, use [`bootstrap`](crate::bootstrap) and [`NodeBuilder`].
#[must_use]
pub struct NodeSetup {
    dir: PathBuf,
    url: String,
    listen: Option<String>,
    token: String,
    config: Config,
    transport: TcpOptions,
    application: Option<String>,
    joins: JoinRules,
    join_timeout: Option<Duration>,
    founding_delay: Option<Duration>,
    mmap: bool,
    customize: Customize,
    check: Check,
}

impl fmt::Debug for NodeSetup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { dir, url, .. } = self;
        f.debug_struct("NodeSetup").field("dir", dir).field("url", url).finish_non_exhaustive()
    }
}

impl NodeSetup {
    /// Sets up a member whose data is in `dir`, which is created if necessary. The other members reach it at `url`,
    /// such as `http://10.0.0.1:7001`.
    pub fn new(dir: impl Into<PathBuf>, url: impl Into<String>) -> Self {
        let dir = dir.into();
        Self {
            dir: std::path::absolute(&dir).unwrap_or(dir), // an empty path stays, and is refused at the start
            url: url.into(),
            listen: None,
            token: "oarlock".into(),
            config: Config::new(),
            transport: TcpOptions::new(),
            application: None,
            joins: JoinRules::default(),
            join_timeout: None,
            founding_delay: None,
            mmap: true,
            customize: Box::new(|builder| builder),
            check: Box::new(|_, _| Ok(())),
        }
    }

    /// The node's settings.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// The settings of the connections, such as certificates for `https` URLs. A joining member also uses them for its
    /// request to join.
    pub fn transport(mut self, options: TcpOptions) -> Self {
        self.transport = options;
        self
    }

    /// The address to listen on, such as `0.0.0.0:7001` in a container. Defaults to that of the URL.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// A cluster token, which is part of a new cluster's id, so that clusters with the same URLs refuse each other. All
    /// initial members need the same token, and joining members need none. Defaults to `oarlock`.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = token.into();
        self
    }

    /// Names the program's application. A joining or bootstrapping member is refused before its first start if a peer
    /// that answers has another name and the same [highest machine level](StateMachine::max_level). So an application
    /// may change its name together with its level. A peer without a name matches every program. Defaults to none.
    pub fn application(mut self, name: impl Into<String>) -> Self {
        self.application = Some(name.into());
        self
    }

    /// Admits every process that asks this member for permission to [join](Self::join). Without TLS, that is any
    /// process that reaches the port. By default, a joining member has to be invited with [`NodeHandle::invite`]
    /// first.
    pub const fn open_joins(mut self) -> Self {
        self.joins.is_open = true;
        self
    }

    /// How long a joining member retries while no member answers, or while it is not invited. This is also how long an
    /// initial member waits for the other initial members to leave another cluster. Defaults to 30 s for
    /// [`start`](Self::start), and to 10 s for the other ways to start.
    pub const fn join_timeout(mut self, timeout: Duration) -> Self {
        self.join_timeout = Some(timeout);
        self
    }

    /// How long a member listens before it bootstraps a cluster, or is rescued. If it has lost its directory, it does
    /// not know the members that were added later, but those dial it. Defaults to that of the [`config`](Self::config),
    /// which is 2.5 s, since they dial at least every two seconds.
    pub const fn founding_delay(mut self, delay: Duration) -> Self {
        self.founding_delay = Some(delay);
        self
    }

    /// Whether the log's entries are read through memory maps, as they are by default. A block that becomes unreadable
    /// then ends the process with `SIGBUS`. Without maps, only the node ends, and names the file and the offset.
    pub const fn mmap(mut self, on: bool) -> Self {
        self.mmap = on;
        self
    }

    /// Sets the options that only a [`NodeBuilder`] has, such as an observer, a name or a profile. Several
    /// closures are called in order.
    pub fn builder(
        mut self,
        customize: impl FnOnce(NodeBuilder) -> NodeBuilder + Send + 'static,
    ) -> Self {
        let earlier = self.customize;
        self.customize = Box::new(|builder| customize(earlier(builder)));
        self
    }

    /// Calls `check` with the member's log, and the levels that its cluster is known to have reached, before the node
    /// starts. The peers have not yet heard which levels this program reads, so an error prevents a level upgrade. The
    /// start then fails with [`SetupError::Check`]. Several checks are called in order.
    pub fn check(
        mut self,
        check: impl FnOnce(&WalStore, Levels) -> Result<(), ApplyError> + Send + 'static,
    ) -> Self {
        let earlier = self.check;
        self.check =
            Box::new(|log, reached| earlier(log, reached).and_then(|()| check(log, reached)));
        self
    }

    /// Restarts the member in the directory. If the directory holds none, the member joins the cluster that any of the
    /// `peers` belongs to. If every peer answers that it is about to bootstrap with the same list, they bootstrap a new
    /// cluster. The list must include this member's URL.
    ///
    /// While the member runs, the URLs of its list count as invited. So a cluster grows when one of its members is
    /// restarted with a longer list. A member that was removed is refused with its old directory, and joins as a new
    /// one with an empty directory.
    ///
    /// A node can still end after this call has returned, for example if its peers object only later.
    /// [`NodeHandle::until_end`] says why.
    ///
    /// # Errors
    /// [`SetupError`]. After the [timeout](Self::join_timeout), [`SetupError::NoCluster`] names the peers that did not
    /// answer.
    pub fn start<M: StateMachine>(
        mut self,
        peers: &[impl AsRef<str>],
        mode: StartMode,
        machine: M,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        let peers = checked_urls(peers)?;
        self.joins.listed.clone_from(&peers);
        self.joins.replaces = matches!(mode, StartMode::Replace | StartMode::Repair);
        // The state machine's own data would be ahead of the new member's log.
        self.joins.repairs =
            mode == StartMode::Repair && !machine.keeps_own_data() && machine.applied_index() == 0;

        let goal = match mode {
            StartMode::Rescue => Goal::Rescue(Rescue {
                options: Standalone {
                    again: true,
                    applied: machine.keeps_own_data().then(|| machine.applied_index()),
                    lowest_term: unix_seconds(),
                    ..Standalone::new(UncommittedTail::Keep)
                },
                asks: true,
            }),
            _ => Goal::Enter { may_found: true },
        };
        let intent = self.intent(goal, &peers, &machine)?;
        self.run(&intent, None, machine)
    }

    /// Bootstraps a new cluster whose initial members, the *founders*, are at these URLs. If the directory already
    /// holds a member, restarts that member instead. All founders need the same list, in any order, which includes
    /// their own URL.
    ///
    /// Prefer [`start`](Self::start). If a founder has lost its directory, and cannot reach the other members, this
    /// call bootstraps a second cluster.
    ///
    /// # Errors
    /// [`SetupError`], also if the other members know that this one has run before, and so has lost its directory.
    pub fn found<M: StateMachine>(
        self,
        founders: &[impl AsRef<str>],
        machine: M,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        let intent = self.intent(Goal::Found, founders, &machine)?;
        self.run(&intent, None, machine)
    }

    /// Joins the cluster of the running members at these URLs. One URL is enough. If the directory already holds a
    /// member, restarts that member instead. A new member is a learner until it has caught up, and its first start
    /// waits up to 10 s for that.
    ///
    /// # Errors
    /// [`SetupError`]. A join that fails never bootstraps a cluster.
    pub fn join<M: StateMachine>(
        self,
        members: &[impl AsRef<str>],
        machine: M,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        let intent = self.intent(Goal::Join, members, &machine)?;
        self.run(&intent, None, machine)
    }

    /// Bootstraps a new cluster whose state is `backup`, as [`bootstrap_from_backup`] describes. `machine_level` is
    /// [that of the backup](crate::Backup::machine_level). Restart the member with [`start`](Self::start).
    ///
    /// `backup` is written out three times, and has to give the same bytes each time, on every founder. A
    /// [`SavedBackup`](crate::SavedBackup) does, and is checked before anything is stored. For bytes that you have
    /// stored yourself, pass a [`BackupFile`](crate::BackupFile) or a `Vec<u8>`.
    ///
    /// ```no_run
    /// # use oarlock_raftnode::{NodeSetup, SavedBackup, StateMachine};
    /// # fn restore<M: StateMachine + Default>(peers: &[&str]) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut backup = SavedBackup::open("state.backup")?;
    /// let level = backup.machine_level();
    /// let node = NodeSetup::new("data", peers[0]).restore(peers, level, &mut backup, M::default())?;
    /// # Ok(()) }
    /// ```
    ///
    /// The new cluster's terms are above those of the old one, but its [indexes](crate::Committed::index) begin again.
    ///
    /// This also brings an existing database into a cluster: pass its [view](StateMachine::snapshot) as `backup`, and
    /// an empty `machine`.
    ///
    /// # Errors
    /// [`SetupError`], also if the directory holds a member. If the bytes differ between two passes, nothing is stored.
    pub fn restore<M: StateMachine>(
        self,
        founders: &[impl AsRef<str>],
        machine_level: u32,
        backup: &mut dyn SnapshotView,
        machine: M,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        // Library level 1 is the lowest with machine levels. It is part of the id, so all versions must agree on it.
        let bootstrap_levels = Levels::new(1, machine_level);
        let intent = self.intent(Goal::Restore, founders, &machine)?;
        if !intent.reads.covers(bootstrap_levels) {
            return Err(SetupError::Level { needed: bootstrap_levels, reads: intent.reads });
        }

        let intent = Intent { bootstrap_levels, ..intent };
        let dir = self.dir.clone();
        self.run(&intent, Some(backup), machine).map_err(|error| match error {
            SetupError::Start(StartError::Restore(source)) => SetupError::Backup { dir, source },
            error => error,
        })
    }

    /// Calls `start` with this setup on a thread of its own, so that a start can be awaited on any executor.
    ///
    /// ```no_run
    /// # use oarlock_raftnode::{NodeSetup, SetupError, StartMode, StateMachine};
    /// # async fn start<M: StateMachine>(peers: Vec<String>, machine: M) -> Result<(), SetupError> {
    /// let setup = NodeSetup::new("data", &peers[0]);
    /// let node = setup.spawn(move |setup| setup.start(&peers, StartMode::Plain, machine)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A start cannot be cancelled. If the result is dropped, the start runs to its end, and then stops the node. It
    /// does not delay the end of the program.
    pub fn spawn<R: Send + 'static>(
        self,
        start: impl FnOnce(Self) -> Result<NodeHandle<R>, SetupError> + Send + 'static,
    ) -> Pending<NodeHandle<R>, SetupError> {
        waiter::spawn(move || start(self), |error| StartError::Thread(error).into())
    }

    fn intent(
        &self,
        goal: Goal,
        members: &[impl AsRef<str>],
        machine: &impl StateMachine,
    ) -> Result<Intent, SetupError> {
        let members = checked_urls(members)?;
        checked_urls(&[&self.url])?;
        if self.dir.as_os_str().is_empty() {
            return Err(SetupError::NoDirectory);
        }
        self.config.validate().map_err(StartError::from)?;

        let level = machine.max_level();
        let levels = supported_levels(level).lower(self.max_levels());
        Ok(Intent {
            token: self.token.clone(),
            application: self.application.clone().map(|name| Application { name, level }),
            replaces: self.joins.replaces,
            repairs: self.joins.repairs,
            founding_delay: self.founding_delay.unwrap_or(self.config.founding_delay),
            timeout: self.join_timeout,
            lowest_term: unix_seconds(), // neither a backup nor a copy tells which terms its cluster has reached since
            answer_timeout: answer_timeout(self.config.election_timeout()),
            ..Intent::new(goal, &self.url, &members, levels)
        })
    }

    fn max_levels(&self) -> Levels {
        self.config.max_levels.unwrap_or(Levels::ALL)
    }

    fn bind(&self, identity: Identity) -> Result<TcpTransport, TcpError> {
        let urls = [self.url.clone()];
        let options = self.transport.clone();
        match &self.listen {
            Some(address) => TcpTransport::bind(identity.urls(&urls), address, options),
            None => TcpTransport::bind_urls(identity.urls(&urls), &urls, options),
        }
    }

    fn run<M: StateMachine>(
        mut self,
        intent: &Intent,
        backup: Option<&mut dyn SnapshotView>,
        machine: M,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        let Started { log, recovered, may_be_misplaced, .. } =
            self.boot(intent, machine.applied_index(), backup)?;
        let markers = self.disk().markers();
        self.joins.listed.extend(markers.former_urls()?);
        markers.end_repair()?;

        let is_new = intent.goal.may_join() && recovered.incarnation == 1;
        let url = self.url.clone();
        let node = self.start_node(intent, log, recovered, machine)?;

        if is_new {
            catch_up(&node).map_err(|reason| SetupError::NotReached { url, reason })?;
        } else if may_be_misplaced {
            check_place(&node, 2 * intent.answer_timeout)?;
        }
        Ok(node)
    }

    fn start_node<M: StateMachine>(
        mut self,
        intent: &Intent,
        log: WalStore,
        recovered: Recovered,
        machine: M,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        let check = std::mem::replace(&mut self.check, Box::new(|_, _| Ok(())));
        check(&log, recovered.reached_levels()).map_err(SetupError::Check)?;
        let transport = self.bind(recovered.identity())?;

        let config = self.config.clone().max_levels(self.max_levels());
        let config = config.founding_delay(Duration::ZERO); // the start has listened

        let has_tls = self.url.starts_with("https://");
        let rules = JoinRules { has_tls, ..self.joins };
        let joins = JoinHandler::new(rules, intent, &recovered, log.reader());

        let snapshots = log.snapshots();
        let builder = NodeBuilder::new(config, recovered, Box::new(log), snapshots);
        let builder = builder.publish(&self.url, Vec::new()).peer_urls([&self.url]);
        (self.customize)(builder)
            .data_dir(&self.dir)
            .start_admitting(joins, TcpNetwork::new(self.transport), machine, |handler| {
                transport.start(handler)?;
                Ok(Arc::new(transport))
            })
            .map_err(|error| match error {
                StartError::Duplicate { .. } => SetupError::Superseded { dir: self.dir },
                error => error.into(),
            })
    }
}

/// Waits for the node's own check of its URLs, which knows whether members have moved (M8).
fn check_place<R: Send + 'static>(
    node: &NodeHandle<R>,
    timeout: Duration,
) -> Result<(), SetupError> {
    if let Ok(Ok(NodeEnd::Failed(error))) = node.until_end().wait_timeout(timeout)
        && let NodeError::Unwelcome(reason) = &*error
    {
        return Err(SetupError::Unwelcome(reason.clone()));
    }
    Ok(())
}

/// Waits for at most [`CATCH_UP_TIMEOUT`] until a new member has joined and, if that is due, has been promoted. Fails
/// with the reason if it hears no leader.
fn catch_up<R: Send + 'static>(node: &NodeHandle<R>) -> Result<(), String> {
    let deadline = after(CATCH_UP_TIMEOUT);
    let mut events = node.subscribe();
    while !has_joined(&node.cluster(), node.id()) {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || events.wait(left).is_err() {
            break;
        }
    }

    if let Some(end) = node.end() {
        return Err(format!("the node has ended: {end}"));
    }
    if node.vitals().commit > 0 || node.leader() != 0 {
        return Ok(());
    }

    let refusal = node.status().links.into_iter().find_map(|link| link.refused);
    match refusal {
        Some(refusal) => Err(refusal.reason),
        None => Err("check that the URL leads here, and that a majority runs".into()),
    }
}

fn has_joined(cluster: &Cluster, id: u64) -> bool {
    cluster.member(id).is_some() && !cluster.awaits_promotion(id)
}

fn checked_urls(urls: &[impl AsRef<str>]) -> Result<Vec<String>, SetupError> {
    urls.iter().map(|url| checked_url(url.as_ref())).collect()
}

fn checked_url(url: &str) -> Result<String, SetupError> {
    check_peer_url(url).map_err(|fault| SetupError::Url { url: url.to_owned(), fault })?;
    Ok(url.to_owned())
}
