//! [`NodeBuilder`]: starts a node from a booted log.

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use oarlock_admission::DerivedUrl;
use oarlock_core::bootstrap::{Recovered, begin_restore, end_restore, record_own_data};
use oarlock_core::driver::apply::{Applier, Machine, Step};
use oarlock_core::driver::handshake;
use oarlock_core::driver::publish::Attributes;
use oarlock_core::driver::snapshot::{Content, open_snapshot};
use oarlock_core::{
    Config, Core, NoObserver, NodeEnd, Observer, StartError, StateMachine, WriteMode,
};
use oarlock_logstore::{LogReader, LogStore, SnapshotId, SnapshotStore};
use oarlock_membership::{Member, Profile, is_unspecified};
use oarlock_transport::{Handler, Transport};
use parking_lot::Mutex;

use super::apply::handoff::ApplyQueue;
use super::apply::jobs::ApplyJobs;
use super::apply::replay::ReplayCheck;
use super::apply::thread::ApplyLoop;
use super::disk::hosted::HostedWriter;
use super::disk::reader::Reader;
use super::disk::writer::{Writer, WriterHandle};
use super::handle::{NodeHandle, Running};
use super::hosted::Hosted;
use super::node::{HostedLoop, Node, Threads};
use super::peers::handler::PeerHandler;
use super::requests::waiters::Waiters;
use super::runtime::Runtime;
use super::state::answers::{Answerer, Question};
use super::state::service::ServiceState;
use super::state::url_overrides::UrlOverrides;
use super::state::watchdog::Watcher;
use super::state::{NodeOptions, NodeState, Queries};
use super::{panicked, snapshots};
use crate::log;

/// Starts a node from its configuration, the result of [`boot`](crate::bootstrap::boot), and the stores of log and
/// snapshots.
///
/// `NodeSetup` does all of that for a member with a log on disk and TCP connections.
///
/// A member that has lost its directory is refused by the peers that knew it. A sole founder first listens for them,
/// for the [founding delay](Config::founding_delay). With `TcpTransport`, a [`Survey`](crate::bootstrap::Survey) asks
/// them before anything is written. Set [`data_dir`](Self::data_dir), so that a duplicate that is found later stays
/// refused.
///
/// A transport needs a handler for received messages, and a node needs a transport. So [`start`](Self::start) takes a
/// closure that gets the handler and returns the transport.
///
/// ```
/// # use oarlock_raftnode::{bootstrap::{Boot, boot}, membership::Cluster, transport::MemNetwork, *};
/// # use oarlock_raftnode::storage::{MemSnapshots, MemStore};
/// # use std::{io, sync::Arc, time::Duration};
/// # struct Nothing;
/// # impl StateMachine for Nothing {
/// #     type Output = usize;
/// #     fn apply(&mut self, entry: &Committed<'_>) -> Result<usize, ApplyError> { Ok(entry.data.len()) }
/// #     fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> { Err("none".into()) }
/// #     fn restore(&mut self, _: SnapshotId, _: &mut dyn io::Read) -> Result<(), RestoreError> { Ok(()) }
/// #     fn applied_index(&self) -> u64 { 0 }
/// # }
/// let cluster = Cluster::from_initial("token", &[("a", ["http://127.0.0.1:2380"])])?;
/// let id = cluster.member_by_name("a").expect("it was just listed").id;
/// let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
/// let recovered = boot(&mut log, &snapshots, &Boot::New { id, cluster })?;
///
/// let network = MemNetwork::new(7);
/// let transport = Arc::new(network.endpoint(recovered.identity()));
/// let config = Config::new().heartbeat_interval(Duration::from_millis(5));
/// let config = config.founding_delay(Duration::ZERO); // no earlier cluster can be in this memory
/// let node = NodeBuilder::new(config, recovered, Box::new(log), Arc::new(snapshots)).start(Nothing, |handler| {
///     transport.start(handler);
///     Ok(transport)
/// })?;
/// assert_eq!(node.propose("hello").wait()?.output, 5);
/// node.shutdown();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct NodeBuilder {
    config: Config,
    recovered: Recovered,
    store: Box<dyn LogStore>,
    snapshots: Arc<dyn SnapshotStore>,
    observer: Arc<dyn Observer>,
    queries: Option<Arc<Queries>>,
    answerer: Option<Answerer>,
    machine_level: u32,
    options: NodeOptions,
    apply_thread: Option<Spawn>,
}

type Spawn = Box<
    dyn FnOnce(Box<dyn FnOnce() + Send>) -> std::io::Result<thread::JoinHandle<()>> + Send + Sync,
>;

impl std::fmt::Debug for NodeBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeBuilder").field("recovered", &self.recovered).finish_non_exhaustive()
    }
}

impl NodeBuilder {
    /// Sets up a node that continues from the end of the log. `recovered` must be the result of booting this `store`,
    /// with these `snapshots`.
    #[must_use]
    pub fn new(
        config: Config,
        recovered: Recovered,
        store: Box<dyn LogStore>,
        snapshots: Arc<dyn SnapshotStore>,
    ) -> Self {
        Self {
            config,
            recovered,
            store,
            snapshots,
            observer: Arc::new(NoObserver),
            queries: None,
            answerer: None,
            machine_level: 0,
            options: NodeOptions::default(),
            apply_thread: None,
        }
    }

    /// The name and the client URLs that the node publishes. The node retries until the cluster has them; see
    /// [`NodeHandle::publish`](NodeHandle::publish). Defaults to those that the cluster knows.
    #[must_use]
    pub fn publish(mut self, name: impl Into<String>, client_urls: Vec<String>) -> Self {
        self.options.attributes = Some(Attributes { name: name.into(), client_urls });
        self
    }

    /// The priority as a leader and the labels that the node publishes with its name; see
    /// [`NodeHandle::publish_profile`]. Defaults to those that the cluster knows.
    #[must_use]
    pub fn profile(mut self, profile: Profile) -> Self {
        self.options.profile = Some(profile);
        self
    }

    /// Whether an apply loop of your own keeps its own data, for [`start_handoff`](Self::start_handoff): see
    /// [`StateMachine::keeps_own_data`] and [`ApplyQueue::flush_due`]. Defaults to `false`.
    #[must_use]
    pub fn keeps_own_data(mut self, keeps: bool) -> Self {
        self.options.keeps_own_data = keeps;
        self
    }

    /// The peer URLs in this member's configuration. If the other members say that these URLs belong to another member,
    /// the node was started with that member's data, or with a copy of it, and ends with
    /// [`Unwelcome::NotItsPlace`](crate::bootstrap::Unwelcome::NotItsPlace). If the cluster lists other URLs for this
    /// member, [`Observer::peer_urls_differ`] is called. Defaults to none, which uses the URLs that the cluster knows.
    #[must_use]
    pub fn peer_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.options.configured_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Gives the node the new addresses of members whose peer URLs in the log are outdated. Use it when so many members
    /// have moved that no majority is connected, and so no [`update_member`](NodeHandle::update_member) can be
    /// committed.
    ///
    /// `new_urls` returns the URLs to which a member has moved, or none if it has not moved. That includes this member.
    /// The node dials these first, and the listed ones too. Start every member with this setting, and then call
    /// `update_member` for each, because the setting does not change the log. `new_urls` is called on threads of the
    /// node whenever the members change, and must not block.
    ///
    /// ```
    /// # fn moved(builder: oarlock_raftnode::NodeBuilder) -> oarlock_raftnode::NodeBuilder {
    /// builder.moved_members(|member| vec![format!("http://{}.new.example:2380", member.name)])
    /// # }
    /// ```
    #[must_use]
    pub fn moved_members(
        mut self,
        new_urls: impl Fn(&Member) -> Vec<String> + Send + Sync + 'static,
    ) -> Self {
        self.options.url_overrides = UrlOverrides(Arc::new(new_urls));
        self
    }

    /// Receives events of the node. Defaults to none.
    #[must_use]
    pub fn observer(mut self, observer: Arc<dyn Observer>) -> Self {
        self.observer = observer;
        self
    }

    /// The highest machine level that an apply loop of your own reads, for [`start_handoff`](Self::start_handoff). A
    /// [`StateMachine`] returns its own. Defaults to 0.
    #[must_use]
    pub fn machine_level(mut self, level: u32) -> Self {
        self.machine_level = level;
        self
    }

    /// Answers the transport's queries of kinds other than `members`: see [`Handler::query`]. Called on the
    /// transport's threads. Defaults to answering none.
    #[must_use]
    pub fn queries(
        mut self,
        answer: impl Fn(&str, Bytes) -> Option<Bytes> + Send + Sync + 'static,
    ) -> Self {
        self.queries = Some(Arc::new(answer));
        self
    }

    /// Answers queries, and leaves those without an answer to the handler that was set before.
    #[cfg(feature = "wal")]
    pub(crate) fn answer_first(
        mut self,
        answer: impl Fn(&str, &[u8]) -> Option<Bytes> + Send + Sync + 'static,
    ) -> Self {
        let others = self.queries.take();
        self.queries(move |kind, payload| {
            answer(kind, &payload).or_else(|| others.as_ref()?(kind, payload))
        })
    }

    /// Whether the node ends when it has stored that its log has lost entries, so that the next start repairs it.
    #[cfg(feature = "wal")]
    pub(crate) const fn ends_at_lost_entries(mut self, ends: bool) -> Self {
        self.options.ends_at_lost_entries = ends;
        self
    }

    /// The directory of this member's data, which log lines name if the other members do not accept that data.
    ///
    /// If a member that bootstrapped its cluster alone loses its data and bootstraps again, it ends when its real
    /// cluster reaches it. It then creates the file `duplicate` in this directory, and later starts fail with
    /// [`StartError::Duplicate`]. Defaults to none. Without a directory, such a member accepts writes after each start
    /// until it is reached again.
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        self.options.data_dir = Some(std::path::absolute(&dir).unwrap_or(dir));
        self
    }

    /// Lets a sole founder recognize its cluster, although it may have bootstrapped that with the `default_urls`, or
    /// with another URL that it had derived (M9). Without default URLs, nothing was derived.
    #[doc(hidden)]
    #[must_use]
    pub fn derived_url(mut self, token: &str, default_urls: Option<Vec<String>>) -> Self {
        let token = token.to_owned();
        self.options.derived_url =
            default_urls.map(|default_urls| DerivedUrl { token, default_urls });
        self
    }

    /// Lets `spawn` provide the thread that runs the apply loop of [`start`](Self::start), and ends with it.
    #[doc(hidden)]
    #[must_use]
    pub fn apply_thread(mut self, spawn: Spawn) -> Self {
        self.apply_thread = Some(spawn);
        self
    }

    /// Compares states as `oarlock-service` needs it (O30): the node checks its replay, compares as a sole member too,
    /// and tells `state` when it differs. The state machine has to keep `state` alive.
    #[doc(hidden)]
    #[must_use]
    pub fn for_service(mut self, state: Arc<dyn ServiceState>) -> Self {
        self.options.service = Some(state);
        self
    }

    /// Sets the handler for the questions that any member asks the leader with
    /// [`NodeHandle::ask_leader`](crate::NodeHandle::ask_leader). Defaults to answering nothing.
    ///
    /// The handler is called on a thread of its own, with one question at a time, while this node believes that it is
    /// the leader. Another member may lead already: if the answer depends on who leads, first call
    /// [`confirm_leadership`](crate::NodeHandle::confirm_leadership), and answer when it resolves. A question may
    /// arrive more than once.
    #[must_use]
    pub fn answer_questions(mut self, answer: impl Fn(Question) + Send + Sync + 'static) -> Self {
        self.answerer = Some(Box::new(answer));
        self
    }

    /// Restores the state machine from the snapshot, if there is one, connects, and starts the threads. A restore that
    /// takes longer than an election timeout is reported to [`Observer::stalled`], both during the start and later.
    ///
    /// `connect` is called once, with the handler for inbound messages; it starts the transport and returns it. Peers
    /// are added to the transport afterwards, as the log names them.
    ///
    /// # Errors
    /// [`StartError`]. No thread is left running, and nothing was written except perhaps a
    /// [promise](Recovered::promise), the [limit of learners](Recovered::record_max_learners), and the record that a
    /// restore has begun.
    pub fn start<S: StateMachine, T: Transport>(
        mut self,
        machine: S,
        connect: impl FnOnce(Arc<dyn Handler>) -> Result<Arc<T>, Box<dyn Error + Send + Sync>>,
    ) -> Result<NodeHandle<S::Output>, StartError> {
        let spawn = self.apply_thread.take();
        let (start, machine) = self.restore(machine, None)?;
        let Launched { handle, queue, finished } = start.launch(connect)?;

        let apply = move || ApplyLoop::new(queue, machine).serve(finished);
        let thread = match spawn {
            Some(spawn) => spawn(Box::new(apply)),
            None => thread::Builder::new().name("oarlock-apply".into()).spawn(apply),
        };
        match thread {
            Ok(thread) => {
                handle.adopt(thread);
                Ok(handle)
            }
            Err(error) => {
                handle.shutdown(); // the node is already ending, because its queue was dropped with the closure
                Err(StartError::Thread(error))
            }
        }
    }

    /// As [`start`](Self::start), without an apply thread: the owner of the queue pulls the steps to apply from it.
    /// Proposals are answered with an `R`.
    ///
    /// `applied` is the index up to which the state durably holds every command; 0 for a state that begins empty. The
    /// first [`Apply`](crate::apply::Apply) consists of the snapshot to restore, if the state is behind one, and the
    /// members. A state that may come from an incomplete restore counts as behind, whatever `applied` is.
    ///
    /// # Errors
    /// [`StartError`]. No thread is left running, and nothing was written except perhaps a
    /// [promise](Recovered::promise), the [limit of learners](Recovered::record_max_learners), and the record that a
    /// restore has begun.
    pub fn start_handoff<R: Send + 'static, T: Transport>(
        self,
        applied: u64,
        connect: impl FnOnce(Arc<dyn Handler>) -> Result<Arc<T>, Box<dyn Error + Send + Sync>>,
    ) -> Result<(NodeHandle<R>, ApplyQueue<R>), StartError> {
        let mut start = self.prepare(applied, None)?;

        let mut content = None;
        if let Some(id) = start.parts.to_restore() {
            start.record_restore(id)?;
            content = Some(start.parts.open(id)?);
            let shared = &start.parts.shared;
            shared.begins_with_restore.store(true, Ordering::Relaxed); // before the transport or a caller can ask
            shared.publish(|published| published.vitals.applied = 0);
        }

        // The node cannot flush such a loop's data, so the record of a repeated restore stays (O57).
        let ends_first_restore = applied < start.parts.recovered.applied();
        let members = Step::Members(Arc::new(start.parts.recovered.cluster.clone()));

        let Launched { handle, mut queue, finished } = start.launch(connect)?;
        queue.ends_first_restore = ends_first_restore;
        if let Some(content) = content {
            queue.push_snapshot(content);
        }
        queue.begin_with(members, finished);
        Ok((handle, queue))
    }

    /// As [`start`](Self::start), without any thread: the caller does the node's [work](crate::hosted), and `runtime`
    /// supplies the rest.
    ///
    /// The node does not ask other members for their member lists, and [`Config::write_mode`] and
    /// [`Config::shared_passes`] have no effect. Dropping the last handle asks the node to stop, and does not wait.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    #[doc(hidden)]
    pub fn start_hosted<S: StateMachine, T: Transport>(
        mut self,
        machine: S,
        runtime: Arc<dyn Runtime>,
        connect: impl FnOnce(Arc<dyn Handler>) -> Result<Arc<T>, Box<dyn Error + Send + Sync>>,
    ) -> Result<(NodeHandle<S::Output>, Hosted), StartError> {
        self.config = self.config.founding_delay(Duration::ZERO); // a host asks its peers itself (M13)
        let (start, machine) = self.restore(machine, Some(runtime))?;
        let PreparedNode { mut parts, mut store, answerer, .. } = start;
        let shared = Arc::clone(&parts.shared);
        let log = store.reader();
        let core = parts.core(&mut *store)?;
        let (writer, jobs) = HostedWriter::new(store, Arc::clone(&shared));

        if let Some(answerer) = answerer {
            shared.answers.start_hosted(answerer, Arc::clone(&shared.runtime));
        }

        let (node, running, queue) = parts.assemble(core, log, (jobs, None, None), connect)?;
        let mut apply = ApplyLoop::new(queue, machine);
        let turn = Box::new(move || apply.turn());
        let hosted = Hosted::new(shared, HostedLoop::new(node), writer, turn);
        Ok((NodeHandle::new(running), hosted))
    }

    /// Makes the checks, and restores the state machine from the snapshot, if it is behind one.
    fn restore<S: StateMachine>(
        mut self,
        machine: S,
        host: Option<Arc<dyn Runtime>>,
    ) -> Result<(PreparedNode, Machine<S>), StartError> {
        let applied = machine.applied_index();
        self.machine_level = machine.max_level();
        self.options.keeps_own_data = machine.keeps_own_data();
        let mut start = self.prepare(applied, host)?;

        let NodeParts { shared, recovered, .. } = &start.parts;
        shared.session_level.store(machine.session_level(), Ordering::Relaxed);
        let mut machine = Machine::new(machine, recovered.cluster.levels().machine);

        if let Some(id) = start.parts.to_restore() {
            start.restore(&mut machine, id, applied)?;
        }
        machine.state.members_changed(&start.parts.recovered.cluster);
        Ok((start, machine))
    }

    /// Makes all checks that are possible before the node runs. The state machine contains the commands up to
    /// `applied`.
    fn prepare(
        self,
        applied: u64,
        host: Option<Arc<dyn Runtime>>,
    ) -> Result<PreparedNode, StartError> {
        let Self { config, recovered, store, snapshots, .. } = self;
        config.validate()?;
        let reads = handshake::supported_levels(self.machine_level);
        let gate = handshake::level_gate(reads, &config, &recovered)?;

        // With a stale term, vote or incarnation, the node could vote twice, and answer new proposals with the results
        // of old ones.
        if !recovered.is_of(&store.state()?) {
            return Err(StartError::NotRecovered);
        }
        snapshots::check(&*snapshots, &recovered)?;
        config.validate_log(store.max_batch())?;
        recovered.check_applied(applied)?;
        let applied = recovered.trusted_index(applied)?;
        recovered.check_max_learners()?;

        let Self { observer, options, queries, answerer, .. } = self;
        let shared = NodeState::new(config, &recovered, snapshots, observer, gate, options, host)?;
        if !shared.is_hosted() {
            warn_of_unspecified_urls(&shared.configured_urls, &recovered);
        }

        let parts = NodeParts { shared: Arc::new(shared), recovered, queries, applied };
        Ok(PreparedNode { parts, store, answerer })
    }
}

fn warn_of_unspecified_urls(configured: &[String], recovered: &Recovered) {
    let listed = recovered.identity().urls;
    let urls = if configured.is_empty() { &listed } else { configured };
    for url in urls.iter().filter(|url| is_unspecified(url)) {
        log::warn!(
            "this member advertises {url}, which other machines cannot dial: listen on that address, and \
             advertise one by which they reach this machine"
        );
    }
}

/// A node that was checked and does not run yet.
struct PreparedNode {
    parts: NodeParts,
    store: Box<dyn LogStore>,
    answerer: Option<Answerer>,
}

impl PreparedNode {
    /// Restores a state machine that has reported the index `applied`, and keeps the record of that restore (O57).
    fn restore<S: StateMachine>(
        &mut self,
        machine: &mut Machine<S>,
        id: SnapshotId,
        applied: u64,
    ) -> Result<(), StartError> {
        // A state in memory is restored at every start, which is not to cost another sync.
        let keeps_own_data = self.parts.shared.keeps_own_data;
        if keeps_own_data || applied > 0 {
            self.record_restore(id)?;
        }

        // A power cut could bring the data of an earlier restore back, so its record stays until a flush.
        let is_repeated = applied >= id.index;
        let restore = || {
            self.parts.open(id)?.restore(&mut machine.state).map_err(StartError::Restore)?;
            if is_repeated && keeps_own_data {
                machine.checkpoint(id.index, false).map_err(StartError::Restore)?;
            }
            Ok(())
        };
        let restored =
            self.parts.shared.watch_first_restore(restore).map_err(StartError::Thread)?;

        if restored.is_err() && machine.state.applied_index() > 0 {
            self.record_restore(id)?; // for durable data that nothing had shown before
        }
        let is_settled = !is_repeated || keeps_own_data;
        if restored.is_ok() && is_settled {
            end_restore(&mut *self.store, u64::MAX)?; // also the record of a newer snapshot that is lost
        }
        restored
    }

    fn record_restore(&mut self, id: SnapshotId) -> Result<(), StartError> {
        begin_restore(&mut *self.store, id.index)?;
        Ok(self.store.sync()?)
    }

    /// Starts the node thread. The caller starts the apply loop.
    fn launch<R: Send + 'static, T: Transport>(
        self,
        connect: impl FnOnce(Arc<dyn Handler>) -> Result<Arc<T>, Box<dyn Error + Send + Sync>>,
    ) -> Result<Launched<R>, StartError> {
        let Self { mut parts, mut store, answerer } = self;
        let shared = Arc::clone(&parts.shared);
        let log = store.reader();
        let core = parts.core(&mut *store)?;

        let mut writer = WriterHandle::Inline(Box::new(Writer::new(store, Arc::clone(&shared))));
        let has_no_contacts = parts.recovered.contacts.iter().all(|member| member.id == shared.id);
        let has_no_peers = core.is_alone() || core.configuration().ids().is_empty();
        let writes_inline =
            has_no_contacts && has_no_peers && shared.config.write_mode == WriteMode::Auto;
        let watcher = if writes_inline {
            Some(shared.watch_inline_writes().map_err(StartError::Thread)?)
        } else {
            writer.make_way_for_peers().map_err(StartError::Thread)?;
            None
        };

        let answers = answerer.map(|answerer| shared.answers.start(answerer)).transpose();
        let answers = answers.map_err(StartError::Thread)?; // it ends with `shared`

        let (finished, apply_done) = channel();
        let (node, running, queue) =
            parts.assemble(core, log, (writer, watcher, Some(apply_done)), connect)?;

        let transport = Arc::clone(node.transport());
        let thread = thread::Builder::new().name("oarlock-node".into()).spawn(move || node.run());
        let thread = thread.map_err(|error| {
            // The closure was dropped, and with it the node, the log and the queues.
            transport.stop();
            shared.publish(|published| published.end = Some(NodeEnd::Stopped)); // so that `running` does not wait
            StartError::Thread(error)
        })?;

        *running.threads.lock() = answers.into_iter().chain([thread]).collect();
        let handle = NodeHandle::new(running);
        shared.check_membership(None).map_err(StartError::Thread)?; // an error drops the handle, and so stops the node
        Ok(Launched { handle, queue, finished })
    }
}

/// What a node is made of, with or without threads.
struct NodeParts {
    shared: Arc<NodeState>,
    recovered: Recovered,
    queries: Option<Arc<Queries>>,
    /// The index up to which the state machine contains every command.
    applied: u64,
}

/// The node thread's state, the callers' side, and the apply loop's queue.
type Assembled<R> = (Node, Running<R>, ApplyQueue<R>);

impl NodeParts {
    /// The snapshot to restore first, if the state machine is behind it.
    fn to_restore(&self) -> Option<SnapshotId> {
        self.recovered.snapshot_id().filter(|id| self.applied < id.index)
    }

    fn open(&self, id: SnapshotId) -> Result<Content, StartError> {
        Ok(open_snapshot(&*self.shared.snapshots, id)?.1)
    }

    /// Stores what later starts need to know, and creates the core.
    fn core(&mut self, store: &mut dyn LogStore) -> Result<Core, StartError> {
        let Self { shared, recovered, .. } = self;
        recovered.promise(&mut *store, &shared.config)?;
        recovered.record_max_learners(&mut *store)?;
        if shared.keeps_own_data {
            record_own_data(&mut *store)?;
        }

        let view = recovered.view(store.reader(), shared.config.tail_cache_bytes)?;
        // raft-rs panics on a log that contradicts itself.
        let core = AssertUnwindSafe(|| Core::new(&shared.config, recovered, view));
        catch_unwind(core).unwrap_or_else(|panic| {
            Err(StartError::Raft(panicked("the thread that starts the node", &*panic).to_string()))
        })
    }

    /// Starts the transport, and wires the node's parts together. The node does not run yet.
    fn assemble<R: Send + 'static, T: Transport>(
        self,
        mut core: Core,
        log: Arc<dyn LogReader>,
        (writer, watcher, apply_done): (WriterHandle, Option<Watcher>, Option<Receiver<()>>),
        connect: impl FnOnce(Arc<dyn Handler>) -> Result<Arc<T>, Box<dyn Error + Send + Sync>>,
    ) -> Result<Assembled<R>, StartError> {
        let Self { shared, recovered, queries, applied } = self;
        if shared.is_hosted() {
            core.disable_read_overlap();
        } else {
            if shared.keeps_own_data {
                core.note_own_data(); // a host's members ask for their first snapshot
            }
            // A host recognizes older copies by its own record of starts, once for all its groups.
            core.compare_logs(&recovered);
            shared
                .publish(|published| published.summary = core.log_summary().cloned().map(Box::new));
        }

        let replay_check =
            shared.service_state().and_then(|state| ReplayCheck::find(&*log, &recovered, &*state));

        let mut waiters = Waiters::new(recovered.id, recovered.incarnation);
        waiters.epoch = shared.now();
        let waiters = Arc::new(waiters);

        let stop = Arc::new(AtomicBool::new(false));
        let reader = Reader::start(log, Arc::clone(&shared), Arc::clone(&stop));
        let reader = reader.map_err(StartError::Thread)?;

        if let Some(queries) = queries {
            shared.queries.set(queries);
        }
        let transport = start_transport(&shared, connect).inspect_err(|_| shared.release_lent())?;

        let applier = Applier::new(&core, &recovered, applied, shared.gate.lock().own());
        shared.publish_term_ends(&applier);

        let (jobs, pulled) = channel();
        let mut queue = ApplyQueue::new(
            pulled,
            Arc::clone(&shared),
            Arc::clone(&waiters),
            Arc::clone(&stop),
            applier,
            &recovered,
        );
        queue.replay_check = replay_check.map(Box::new);

        let apply = Some(ApplyJobs::new(jobs, Arc::clone(&shared)));
        let threads = Threads { writer, reader, apply, apply_done, stop, _watcher: watcher };
        let table = Arc::clone(&waiters);
        let node =
            Node::new(core, Arc::clone(&shared), table, transport, threads, &recovered, applied);
        Ok((node, Running { shared, waiters, threads: Mutex::default() }, queue))
    }
}

fn start_transport<T: Transport>(
    shared: &Arc<NodeState>,
    connect: impl FnOnce(Arc<dyn Handler>) -> Result<Arc<T>, Box<dyn Error + Send + Sync>>,
) -> Result<Arc<dyn Transport>, StartError> {
    let handler = Arc::new(PeerHandler::new(Arc::clone(shared)));
    let transport: Arc<dyn Transport> =
        connect(Arc::clone(&handler) as _).map_err(StartError::Transport)?;
    if let Err(error) = shared.config.validate_frame(transport.max_frame()) {
        transport.stop();
        return Err(error.into());
    }

    shared.transport.set(Arc::clone(&transport));
    handler.add_unlisted();
    Ok(transport)
}

/// A running node that still needs an apply loop.
struct Launched<R> {
    handle: NodeHandle<R>,
    queue: ApplyQueue<R>,
    /// Drop this when the apply loop has ended.
    finished: Sender<()>,
}
