//! [`NodeSetup`]: starts a member on disk and TCP in one call.

use std::cell::Cell;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_admission::setup::{
    Applicant, Application, Asker, DataDir, JoinHandler, JoinRules, Repair, RescueMarker,
    RescueNeed, SetupError, has_only_snapshots, supported_levels,
};
use oarlock_admission::{Survey, SurveyError};
use oarlock_core::bootstrap::{
    Admission, Boot, BootError, Recovered, Remedy, Standalone, Unwelcome, boot, found_from_backup,
    is_initialised,
};
use oarlock_core::driver::after;
use oarlock_core::{ApplyError, Config, SnapshotView, StartError, StateMachine};
use oarlock_logstore::{LogStore, WalOptions, WalStore};
use oarlock_membership::{Cluster, Levels, UncommittedTail, check_peer_url, same_url};
use oarlock_transport::{Identity, TcpError, TcpOptions, TcpTransport};

use crate::{NodeBuilder, NodeHandle};

mod mode;
pub use mode::StartMode;

mod sponsor;

const DEFAULT_JOIN_TIMEOUT: Duration = Duration::from_secs(10);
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
/// To replace a member that has lost its directory, remove it with [`NodeHandle::change_members`], and start it again
/// with an empty directory. With [`StartMode::Replace`] on all members, that happens by itself.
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
    founding_delay: Duration,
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
            founding_delay: Survey::FOUNDING_DELAY,
            customize: Box::new(|builder| builder),
            check: Box::new(|_, _| Ok(())),
        }
    }

    /// The node's settings. Unless they set [`max_levels`](Config::max_levels), all levels are allowed.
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
    /// process that reaches the port. By default, a joining member has to be invited with [`NodeHandle::add_voter`]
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

    /// How long the only initial member of a cluster listens before it bootstraps. If that member has lost its
    /// directory after its cluster has grown, it knows no peer to ask, but the other members dial it. Defaults to 2.5
    /// s, since they dial at least every two seconds. With [`start`](Self::start), every initial member listens this
    /// long, and so does a member before its rescue.
    pub const fn founding_delay(mut self, delay: Duration) -> Self {
        self.founding_delay = delay;
        self
    }

    /// Sets the options that only a [`NodeBuilder`] has, such as an observer, a name or a profile.
    pub fn builder(
        mut self,
        customize: impl FnOnce(NodeBuilder) -> NodeBuilder + Send + 'static,
    ) -> Self {
        self.customize = Box::new(customize);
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
    /// A node can still end after this call has returned, for example if the directory is another member's.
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
        if mode == StartMode::Rescue {
            return self.rescue(machine);
        }
        self.enter(&peers, machine, |setup, applicant, others| {
            applicant.join_or_found(others, Some(setup.founders(&peers)?))
        })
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
        let founders = checked_urls(founders)?;
        let mut log = self.open()?;
        let first = || {
            let (id, cluster) = self.founders(&founders)?;
            self.check_founders(&founders, &machine)?;
            self.admit(Admission::found(id, &cluster), founders.len() == 1)?;
            Ok(Boot::New { id, cluster })
        };
        let recovered = self.boot(&mut log, first)?;
        self.run(log, recovered, machine)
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
        self.enter(&checked_urls(members)?, machine, |_, applicant, others| applicant.join(others))
    }

    /// With data, checks the `peers` and restarts. Without, `ask` chooses whether to join or to bootstrap.
    fn enter<M: StateMachine>(
        self,
        peers: &[String],
        machine: M,
        ask: impl Fn(&Self, &Applicant<'_>, &[String]) -> Result<Boot, SetupError>,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        let (members, applicant) = (self.others(peers), self.applicant(&machine));
        // A member that cannot run must not be added.
        let can_run = || {
            self.config.validate().map_err(StartError::from)?;
            Ok::<_, SetupError>(self.check_port()?)
        };
        let open_and_boot = || {
            if has_only_snapshots(&self.dir) {
                can_run()?;
                applicant.drop_snapshots_for_join(&members)?;
            }
            let mut log = self.open()?;
            let recovered =
                self.boot(&mut log, || can_run().and_then(|()| ask(&self, &applicant, &members)))?;
            Ok::<_, SetupError>((log, recovered))
        };
        let repair = self.joins.repairs.then(|| {
            let is_data =
                |name: &_| ["wal", "snap", "owner", "rescued"].iter().any(|it| name == *it);
            Repair::new(&self.dir, DataDir { path: self.dir.clone(), is_data }, None)
        });
        repair.as_ref().map_or(Ok(false), Repair::resume)?;
        let (log, recovered) = match (open_and_boot(), &repair) {
            (Err(damage @ (SetupError::Open { .. } | SetupError::Boot { .. })), Some(repair))
                if damage.remedy() == Some(Remedy::Replace) =>
            {
                can_run()?;
                repair.run(&applicant, &members, &damage)?;
                open_and_boot()?
            }
            (booted, _) => booted?,
        };
        drop(applicant);
        repair.map_or(Ok(()), |repair| {
            repair.record_owner(&recovered).and_then(|()| repair.cancel())
        })?;
        if recovered.incarnation > 1 {
            self.admit(
                Admission::rejoin(&recovered, std::slice::from_ref(&self.url), &members),
                false,
            )?;
        }
        let (is_new, url) = (recovered.incarnation == 1, self.url.clone());
        let node = self.run(log, recovered, machine)?;
        if is_new {
            catch_up(&node).map_err(|reason| SetupError::NotReached { url, reason })?;
        }
        Ok(node)
    }

    /// Rescues the member, or restarts it. The URLs of the members that it removes are added to those that it invites.
    fn rescue<M: StateMachine>(mut self, machine: M) -> Result<NodeHandle<M::Output>, SetupError> {
        self.config.validate().map_err(StartError::from)?;
        let no_data = || SetupError::NothingToRescue { dir: self.dir.clone() };
        let exists = WalOptions::new(&self.dir).exists();
        if !self.dir.as_os_str().is_empty() && matches!(exists, Ok(false)) {
            return Err(no_data());
        }
        let mut log = self.open()?;
        if !self.holds_member(&log)? {
            return Err(no_data());
        }
        let (applicant, marker) = (self.applicant(&machine), RescueMarker::of(&self.dir));
        let survivor = applicant.survivor(&log)?;
        let (needed, reads) = (survivor.levels(), applicant.reads);
        if !reads.covers(needed) {
            return Err(StartError::Level { needed, reads }.into());
        }
        let mut how = Boot::Restart;
        if applicant.check_rescue(&survivor, &self.joins.listed, Some(&marker))?
            == RescueNeed::Rescue
        {
            let rescue = Standalone { again: true, ..Standalone::new(UncommittedTail::Keep) };
            how = match machine.keeps_own_data() {
                true => Boot::StandaloneWithData { rescue, applied: machine.applied_index() },
                false => Boot::Standalone(rescue),
            };
            marker.set_former_urls(&self.others(&Vec::from_iter(survivor.urls())))?;
        } else {
            marker.set()?;
        }
        drop(applicant);
        self.joins.listed.extend(marker.former_urls()?);
        let snapshots = log.snapshots();
        let recovered = boot(&mut log, &*snapshots, &how).map_err(|it| self.not_booted(it))?;
        self.run(log, recovered, machine)
    }

    /// Bootstraps a new cluster whose state is `backup`, as [`found_from_backup`] describes. `machine_level` is [that
    /// of the backup](crate::Backup::machine_level). Restart the member with [`start`](Self::start).
    ///
    /// # Errors
    /// [`SetupError`], also if the directory holds a member.
    pub fn restore<M: StateMachine>(
        self,
        founders: &[impl AsRef<str>],
        machine_level: u32,
        backup: &mut dyn SnapshotView,
        machine: M,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        let founders = checked_urls(founders)?;
        let mut log = self.open()?;
        if self.holds_member(&log)? {
            return Err(SetupError::NotEmpty { dir: self.dir });
        }
        // Library level 1 is the lowest with machine levels. It is part of the id, so all versions must agree on it.
        let needed = Levels::new(1, machine_level);
        let reads = self.reads(&machine);
        if !reads.covers(needed) {
            return Err(StartError::Level { needed, reads }.into());
        }
        let (id, cluster) = self.founders(&founders)?;
        self.check_founders(&founders, &machine)?;
        let (snapshots, cluster) = (log.snapshots(), cluster.founded_at(needed));
        let admission =
            Admission::restore(id, &cluster, backup).map_err(|error| self.not_booted(error))?;
        self.admit(admission, true)?;
        let recovered = found_from_backup(&mut log, &*snapshots, id, &cluster, backup)
            .map_err(|error| self.not_booted(error))?;
        self.run(log, recovered, machine)
    }

    /// Refuses to found beside a founder that runs another application.
    fn check_founders(
        &self,
        founders: &[String],
        machine: &impl StateMachine,
    ) -> Result<(), SetupError> {
        self.asker(machine).check_applications(&self.others(founders))
    }

    fn others(&self, urls: &[String]) -> Vec<String> {
        urls.iter().filter(|url| !same_url(url, &self.url)).cloned().collect()
    }

    fn applicant(&self, machine: &impl StateMachine) -> Applicant<'_> {
        Applicant {
            dir: self.dir.clone(),
            urls: vec![self.url.clone()],
            reads: self.reads(machine),
            asker: self.asker(machine),
            bind: Box::new(|identity| self.bind(identity)),
            founding_delay: self.founding_delay,
            timeout: self.join_timeout,
            replaces: self.joins.replaces,
            is_replacement: Cell::new(false),
        }
    }

    fn asker(&self, machine: &impl StateMachine) -> Asker {
        let named = |name| Application { name, level: machine.max_level() };
        Asker { options: self.transport.clone(), application: self.application.clone().map(named) }
    }

    fn reads(&self, machine: &impl StateMachine) -> Levels {
        supported_levels(machine.max_level()).lower(self.max_levels())
    }

    /// Asks the peers (M13). If the caller `expects_new_url`, a cluster that has it is reported as using it.
    fn admit(&self, mut admission: Admission, expects_new_url: bool) -> Result<(), SetupError> {
        let survey = Survey::new(self.transport.clone())
            .timeout(self.join_timeout.unwrap_or(DEFAULT_JOIN_TIMEOUT))
            .founding_delay(self.founding_delay);
        survey.run(&mut admission, |identity| self.bind(identity)).map_err(|error| match error {
            SurveyError::Listen(error) => error.into(),
            SurveyError::Unwelcome(_) if admission.planned().is_none() => {
                SetupError::Superseded { dir: self.dir.clone() }
            }
            SurveyError::Unwelcome(
                Unwelcome::AlreadyBootstrapped { .. } | Unwelcome::ListedElsewhere { .. },
            ) if expects_new_url => SetupError::InUse { url: self.url.clone() },
            SurveyError::Unwelcome(reason) => SetupError::Unwelcome(reason),
            other => StartError::Transport(other.into()).into(),
        })
    }

    fn not_booted(&self, source: BootError) -> SetupError {
        SetupError::Boot { dir: self.dir.clone(), source: source.into() }
    }

    fn max_levels(&self) -> Levels {
        self.config.max_levels.unwrap_or(Levels::ALL)
    }

    fn open(&self) -> Result<WalStore, SetupError> {
        checked_urls(&[&self.url])?;
        if self.dir.as_os_str().is_empty() {
            return Err(SetupError::NoDirectory);
        }
        let opened = WalOptions::new(&self.dir).open_or_create();
        opened.map_err(|source| SetupError::Open { dir: self.dir.clone(), source })
    }

    fn holds_member(&self, log: &WalStore) -> Result<bool, SetupError> {
        Ok(is_initialised(log).map_err(StartError::from)?)
    }

    fn boot(
        &self,
        log: &mut WalStore,
        first: impl FnOnce() -> Result<Boot, SetupError>,
    ) -> Result<Recovered, SetupError> {
        let how = if self.holds_member(log)? { Boot::Restart } else { first()? };
        let snapshots = log.snapshots();
        let recovered = boot(log, &*snapshots, &how).map_err(|error| self.not_booted(error))?;
        RescueMarker::of(&self.dir).clear()?;
        Ok(recovered)
    }

    /// This member's id, and the cluster that it may found. Nothing is founded at a URL that cannot be served, because
    /// the log would keep it.
    fn founders(&self, urls: &[String]) -> Result<(u64, Cluster), SetupError> {
        let listed: Vec<_> = urls.iter().map(|url| (url, [url])).collect();
        let cluster = Cluster::from_initial(&self.token, &listed).map_err(SetupError::Founders)?;
        let own = cluster.member_by_peer_url(&self.url);
        let id = own.ok_or_else(|| SetupError::NotAFounder { url: self.url.clone() })?.id;
        self.check_port()?;
        Ok((id, cluster))
    }

    fn check_port(&self) -> Result<(), TcpError> {
        self.bind(Identity::new(1, 0)).map(drop)
    }

    fn bind(&self, identity: Identity) -> Result<TcpTransport, TcpError> {
        let (urls, options) = ([self.url.clone()], self.transport.clone());
        match &self.listen {
            Some(address) => TcpTransport::bind(identity.urls(&urls), address, options),
            None => TcpTransport::bind_urls(identity.urls(&urls), &urls, options),
        }
    }

    fn run<M: StateMachine>(
        mut self,
        log: WalStore,
        recovered: Recovered,
        machine: M,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        let check = std::mem::replace(&mut self.check, Box::new(|_, _| Ok(())));
        check(&log, recovered.reached_levels()).map_err(SetupError::Check)?;
        let transport = self.bind(recovered.identity())?;
        let config = self
            .config
            .clone()
            .max_levels(self.max_levels())
            .wait_for_founders(self.config.wait_for_founders.unwrap_or(false));
        let (asker, has_tls) = (self.asker(&machine), self.url.starts_with("https://"));
        let joins =
            JoinHandler::new(JoinRules { has_tls, ..self.joins }, asker, &recovered, log.reader());
        let snapshots = log.snapshots();
        let builder = NodeBuilder::new(config, recovered, Box::new(log), snapshots);
        let builder = builder.publish(&self.url, Vec::new()).peer_urls([&self.url]);
        (self.customize)(builder)
            .data_dir(&self.dir)
            .start_sponsoring(joins, machine, |handler| {
                transport.start(handler)?;
                Ok(Arc::new(transport))
            })
            .map_err(|error| match error {
                StartError::Duplicate { .. } => SetupError::Superseded { dir: self.dir },
                error => error.into(),
            })
    }
}

/// Waits until a new member has the role that it is to have, or a while. Fails with the reason if it hears no leader.
fn catch_up<R: Send + 'static>(node: &NodeHandle<R>) -> Result<(), String> {
    let deadline = after(CATCH_UP_TIMEOUT);
    let is_done = |cluster: &Cluster| {
        cluster.member(node.id()).is_some() && !cluster.awaits_promotion(node.id())
    };
    let mut events = node.subscribe();
    while !is_done(&node.cluster()) {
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
    Err(refusal.map_or_else(
        || "check that the URL leads here, and that a majority runs".into(),
        |it| it.reason,
    ))
}

fn checked_urls(urls: &[impl AsRef<str>]) -> Result<Vec<String>, SetupError> {
    let check = |url: &str| match check_peer_url(url) {
        Ok(()) => Ok(url.to_owned()),
        Err(fault) => Err(SetupError::Url { url: url.to_owned(), fault }),
    };
    urls.iter().map(|url| check(url.as_ref())).collect()
}
