//! Carries the queries of starting members, and runs the shipped [`JoinHandler`] for each of them.
//!
//! The futures cannot borrow the world. They leave their requests in queues, which the world empties after each poll.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::mem::take;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use oarlock_admission::Fitness;
use oarlock_admission::network::{
    BoxFuture, Diallers, Listener, Network, PeerPort, Query, Responder,
};
use oarlock_admission::setup::{AdmittingNode, JoinHandler};
use oarlock_core::{HeldBack, Status};
use oarlock_membership::{Change, ChangeRequest, Cluster};
use oarlock_sim::harness::Proposal;
use oarlock_transport::{Identity, PeerInfo, QUERY_MEMBERS, QueryError, Refusal, TcpError};

use super::world::{World, machine_at, url};

/// The time of one round.
pub(super) const TICK: Duration = Duration::from_millis(100);

/// The place for a result that a future waits for.
pub(super) type Slot<T> = Rc<RefCell<Option<T>>>;
pub(super) type Changed = Result<Arc<Cluster>, String>;
type Reply = Slot<Result<Bytes, QueryError>>;

pub(super) fn poll<T>(future: &mut BoxFuture<'static, T>) -> Poll<T> {
    future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

/// The clock and the sockets of a machine.
#[derive(Default)]
pub(super) struct Sockets {
    pub(super) now: Cell<Duration>,
    sent: RefCell<Vec<(Query, Reply)>>,
    port: RefCell<Weak<Port>>,
}

struct Port {
    identity: Identity,
    responder: Responder,
    diallers: RefCell<Diallers>,
}

struct OpenPort(Rc<Port>);

impl Sockets {
    async fn until<T>(&self, deadline: Duration, slot: &Slot<T>) -> Option<T> {
        poll_fn(|_| match slot.take() {
            None if self.now() < deadline => Poll::Pending,
            result => Poll::Ready(result),
        })
        .await
    }

    /// Whether a member without a node holds the port.
    pub(super) fn is_listening(&self) -> bool {
        self.port.borrow().strong_count() > 0
    }

    /// Tells such a member that `dialler` expects the member `peer` here.
    pub(super) fn dial(&self, dialler: &PeerInfo, peer: u64) {
        let Some(port) = self.port.borrow().upgrade() else { return };
        let mut diallers = port.diallers.borrow_mut();
        match port.identity.check_dialler(dialler.cluster, dialler.id, peer) {
            Ok(()) => diallers.add_fellow(dialler),
            Err(_) => diallers.add_misdirected(dialler, peer),
        }
    }
}

impl Network for Sockets {
    fn now(&self) -> Duration {
        self.now.get()
    }

    /// Each round has a second of its own, so that no two histories add the same member id.
    fn unix_time(&self) -> Duration {
        10 * self.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        let deadline = self.after(time);
        Box::pin(async move { self.until(deadline, &Slot::default()).await.unwrap_or(()) })
    }

    fn ask(&self, queries: Vec<Query>) -> BoxFuture<'_, Vec<Result<Bytes, QueryError>>> {
        let mut waiting = Vec::new();
        for query in queries {
            let reply = Reply::default();
            waiting.push((query.urls[0].clone(), self.after(query.timeout), Rc::clone(&reply)));
            self.sent.borrow_mut().push((query, reply));
        }
        Box::pin(async move {
            let mut results = Vec::new();
            for (url, deadline, reply) in waiting {
                results.push(self.until(deadline, &reply).await.unwrap_or_else(|| silence(url)));
            }
            results
        })
    }
}

impl PeerPort for Sockets {
    fn listen(
        &self,
        identity: Identity,
        responder: Responder,
    ) -> Result<Box<dyn Listener>, TcpError> {
        assert!(!self.is_listening(), "a start binds its port twice");
        let port = Rc::new(Port { identity, responder, diallers: RefCell::default() });
        self.port.replace(Rc::downgrade(&port));
        Ok(Box::new(OpenPort(port)))
    }
}

impl Listener for OpenPort {
    fn diallers(&self) -> Diallers {
        self.0.diallers.borrow().clone()
    }
}

fn silence(url: String) -> Result<Bytes, QueryError> {
    Err(QueryError::Unreachable { url, source: io::ErrorKind::TimedOut.into() })
}

fn answered(by: usize, answer: Option<Bytes>) -> Result<Bytes, QueryError> {
    answer.ok_or_else(|| QueryError::Refused { url: url(by), refusal: Refusal::NoAnswer })
}

/// A query on which a handler works.
pub(super) struct Answering {
    asker: usize,
    reply: Reply,
    node: Rc<NodeHandle>,
    future: BoxFuture<'static, Option<Bytes>>,
}

/// A handler's access to its node.
struct NodeHandle {
    sockets: Rc<Sockets>,
    published: RefCell<Option<Published>>,
    request: RefCell<Option<Request>>,
}

struct Published {
    status: Status,
    cluster: Arc<Cluster>,
    connected: Vec<u64>,
}

enum Request {
    Read(Slot<()>),
    Change(Box<ChangeRequest>, Slot<Changed>),
}

impl NodeHandle {
    fn read<T>(&self, part: impl FnOnce(&Published) -> T) -> Result<T, String> {
        self.published.borrow().as_ref().map(part).ok_or_else(|| "it does not run".into())
    }

    async fn call<T>(
        &self,
        timeout: Duration,
        request: impl FnOnce(Slot<T>) -> Request,
    ) -> Result<T, String> {
        let slot = Slot::default();
        self.request.replace(Some(request(Rc::clone(&slot))));
        let result = self.sockets.until(self.sockets.after(timeout), &slot).await;
        result.ok_or_else(|| "its node does not answer in time".into())
    }
}

impl AdmittingNode for NodeHandle {
    fn status(&self) -> Result<Status, String> {
        self.read(|published| published.status.clone())
    }

    fn connected(&self) -> Result<Vec<u64>, String> {
        self.read(|published| published.connected.clone())
    }

    fn cluster(&self) -> Result<Arc<Cluster>, String> {
        self.read(|published| Arc::clone(&published.cluster))
    }

    fn max_learners(&self) -> Result<Option<u64>, String> {
        Ok(None)
    }

    fn read_index(&self, timeout: Duration) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.call(timeout, Request::Read))
    }

    fn change(&self, request: ChangeRequest, timeout: Duration) -> BoxFuture<'_, Changed> {
        Box::pin(
            async move { self.call(timeout, |slot| Request::Change(request.into(), slot)).await? },
        )
    }
}

impl World {
    /// Delivers the queries that a machine has sent, and returns whether there were any.
    pub(super) fn carry_queries(&mut self, from: usize) -> bool {
        let sent = self.machines[from].sockets.sent.take();
        let has_sent = !sent.is_empty();
        for (query, reply) in sent {
            let to = machine_at(&query.urls[0]);
            let port = self.machines[to].sockets.port.borrow().upgrade();
            let result = match (self.node(to), port) {
                _ if !self.reaches(from, to) => silence(url(to)),
                (None, None) => silence(url(to)),
                (None, Some(port)) => answered(to, (port.responder)(query.kind, &query.payload)),
                (Some(_), _) if query.kind == QUERY_MEMBERS => answered(to, self.report(from, to)),
                (Some(node), _) if query.kind == Fitness::QUERY => {
                    Ok(Fitness::answer(&node.core.vitals()))
                }
                (Some(node), _) => {
                    let handler = Rc::clone(&node.process.handler);
                    self.begin_answer(from, to, handler, query, reply);
                    continue;
                }
            };
            reply.replace(Some(result));
        }
        has_sent
    }

    fn report(&mut self, from: usize, to: usize) -> Option<Bytes> {
        let (cluster, history) = (self.answering(from, to)?.reported_members(), self.label(to)?);
        if let Some(attempt) = &mut self.machines[from].attempt
            && let Some(listed) = cluster.member_by_peer_url(&url(from))
        {
            attempt.listed_in.insert((cluster.id(), listed.id), history);
        }
        Some(cluster.encode().into())
    }

    fn begin_answer(
        &mut self,
        asker: usize,
        at: usize,
        handler: Rc<JoinHandler>,
        query: Query,
        reply: Reply,
    ) {
        let (published, request) = Default::default();
        let sockets = Rc::clone(&self.machines[at].sockets);
        let node = Rc::new(NodeHandle { sockets, published, request });
        let admitting = Rc::clone(&node);
        let future = Box::pin(async move {
            handler.answer(&*admitting, &*admitting.sockets, query.kind, &query.payload).await
        });
        self.poll_answer(at, Answering { asker, reply, node, future });
    }

    pub(super) fn poll_answers(&mut self, at: usize) {
        for answering in take(&mut self.machines[at].answers) {
            self.poll_answer(at, answering);
        }
    }

    fn poll_answer(&mut self, at: usize, mut answering: Answering) {
        let Some(node) = self.node(at) else { return };
        let mut status = node.core.status();
        status.levels.in_log = node.core.level_upgrades().in_log();
        status.levels.reads = node.gate.own();
        let members = node.core.configuration().ids();
        let is_connected = |id| node.process.links.contains_key(&id);
        for (id, reads) in node.gate.lacking(node.gate.own(), node.id, members, is_connected) {
            status.levels.held_back_by.push(HeldBack::new(id, reads));
        }

        answering.node.published.replace(Some(Published {
            status,
            cluster: Arc::clone(node.core.cluster()),
            connected: node.process.links.keys().copied().collect(),
        }));

        if let Poll::Ready(answer) = poll(&mut answering.future) {
            if self.reaches(at, answering.asker) {
                answering.reply.replace(Some(answered(at, answer)));
            }
            return;
        }

        let (asker, request) = (answering.asker, answering.node.request.take());
        self.machines[at].answers.push(answering);
        self.carry_queries(at);
        match request {
            Some(Request::Read(slot)) => self.read(at, slot),
            Some(Request::Change(change, slot)) => self.change_for(asker, at, *change, slot),
            None => {}
        }
    }

    /// Proposes a handler's change.
    fn change_for(&mut self, asker: usize, at: usize, request: ChangeRequest, slot: Slot<Changed>) {
        let (Some(history), Some(_)) = (self.label(at), self.node(at)) else { return };
        if !self.is_repairing || !self.may_grow(history) {
            return;
        }
        for change in &request.entry().changes {
            if let Change::AddLearner(member) = change {
                self.homes.insert(member.id, asker);
                self.histories[history].invited.push(member.id);
            }
        }
        if let Some(attempt) = &mut self.machines[asker].attempt {
            attempt.has_changed_cluster = true;
        }
        self.trace(at, format_args!("proposes {:?}", request.entry().changes));
        self.act(at, |node, _| {
            let id = node.propose([Proposal::Change(request)])[0];
            node.process.changes.insert(id, slot);
            Ok(())
        });
    }
}
