//! The links to the other hosts, and their outgoing bundles.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Read;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use oarlock_raftnode::hosted::{QuestionLink, SharedBackoff};
use oarlock_raftnode::transport::{
    Lane, PeerError, QueueUsage, Shed, SnapshotDone, SnapshotEnvelope, Transport,
};
use parking_lot::{Mutex, RwLock};

use super::backlog::Backlog;
use super::bundles::{Bundles, Traffic};
use super::catalog::Catalog;
use super::heartbeats::{Health, HostHeartbeats, Timing};
use super::message::{Body, HostMessage};
use super::send_budget::SendBudget;
use crate::log;
use crate::permits::Permits;
use crate::queue::Jobs;

/// Stands for a queue that takes every bundle at once.
const UNLIMITED: QueueUsage = QueueUsage::new(usize::MAX, usize::MAX);
/// An upper bound on the bytes that a host adds to a message of a node.
const MESSAGE_OVERHEAD: usize = 64;

pub(crate) struct Links {
    pub(crate) transport: Arc<dyn Transport>,
    pub(super) jobs: Arc<Jobs>,
    pub(crate) timing: Timing,
    /// Copied on write, so that no thread holds this lock while it takes another, or keeps a writer waiting.
    hosts: RwLock<Arc<BTreeMap<u32, Arc<Link>>>>,
    /// The next link id: this host's start number in the upper 32 bits, and a counter in the lower 32.
    next_id: AtomicU64,
    /// The hosts whose link has come up or gone down, and whose groups have not been woken for that yet.
    pub(super) changed: Mutex<BTreeSet<u32>>,
    /// Incremented on each link change or message loss, so that a pass can skip unchanged links. Never 0.
    version: AtomicU64,
    /// The number of threads that will flush soon.
    flush_delays: AtomicUsize,
    pub(crate) rows_sent: AtomicU64,
    pub(crate) bundles_sent: AtomicU64,
}

/// The link to another host.
pub(super) struct Link {
    pub(super) heartbeats: HostHeartbeats,
    /// Each snapshot that is being taken for the host, or sent to it, holds a permit.
    pub(super) snapshot_slots: Permits,
    /// The highest start number with which the other host was admitted.
    pub(super) start: AtomicU64,
    pub(super) questions: Arc<QuestionLink>,
    pub(super) forward_backoff: Arc<SharedBackoff>,
    /// How often the transport has reported that messages to the host were lost.
    pub(super) losses: AtomicU64,
    pub(super) budget: Arc<SendBudget>,
    pub(super) backlog: Mutex<Backlog>,
    catalog: Mutex<Catalog>,
    lanes: [Mutex<Bundles>; 2],
    /// The queues of outgoing snapshots, for voters and for learners; `None` while no snapshot is in flight.
    snapshots: Mutex<Option<[VecDeque<OutgoingSnapshot>; 2]>>,
}

impl Link {
    fn new(host: u32, id: u64) -> Arc<Self> {
        Arc::new(Self {
            heartbeats: HostHeartbeats::new(id),
            snapshot_slots: Permits::default(),
            start: AtomicU64::new(0),
            questions: Arc::default(),
            forward_backoff: Arc::default(),
            losses: AtomicU64::new(0),
            budget: Arc::default(),
            backlog: Mutex::default(),
            catalog: Mutex::default(),
            lanes: Lane::ALL.map(|lane| Mutex::new(Bundles::new(host, lane))),
            snapshots: Mutex::default(),
        })
    }
}

pub(super) type OutgoingSnapshot = (SnapshotEnvelope, Box<dyn Read + Send>, SnapshotDone);

impl Links {
    pub(crate) fn new(
        transport: Arc<dyn Transport>,
        jobs: Arc<Jobs>,
        timing: Timing,
        start: u64,
    ) -> Self {
        Self {
            transport,
            jobs,
            timing,
            hosts: RwLock::default(),
            next_id: AtomicU64::new(start << 32),
            changed: Mutex::default(),
            version: AtomicU64::new(1),
            flush_delays: AtomicUsize::new(0),
            rows_sent: AtomicU64::new(0),
            bundles_sent: AtomicU64::new(0),
        }
    }

    /// Notes a change of a link for which no member needs to be woken.
    pub(super) fn touch(&self) {
        self.version.fetch_add(1, SeqCst);
    }

    /// Notes that the link to a host has come up or gone down, so that its groups are woken.
    pub(super) fn change(&self, host: u32) {
        self.touch();
        self.changed.lock().insert(host);
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    /// Adds a host, or replaces its URL.
    pub(crate) fn add(&self, host: u32, url: &str) -> Result<(), PeerError> {
        let urls = [url.to_owned()];
        let is_new = !self.contains(host);

        // The link has to exist before its first handshake.
        let mut hosts = self.hosts.write();
        let link = Arc::clone(
            Arc::make_mut(&mut hosts)
                .entry(host)
                .or_insert_with(|| Link::new(host, self.next_id.fetch_add(1, Relaxed))),
        );
        drop(hosts);
        *link.catalog.lock() = Catalog::at(&urls);
        self.touch();

        self.transport.add_peer(host.into(), &urls).inspect_err(|_| {
            Arc::make_mut(&mut self.hosts.write()).retain(|known, _| !is_new || *known != host);
        })
    }

    pub(crate) fn remove(&self, host: u32) {
        Arc::make_mut(&mut self.hosts.write()).remove(&host);
        self.transport.remove_peer(host.into());
        self.change(host);
    }

    /// The cluster id of a group on another host; `None` if that host lacks the group or is silent. May block for a
    /// second.
    pub(crate) fn cluster_on(&self, host: u32, group: u64) -> Option<u64> {
        self.get(host)?.catalog.lock().cluster_of(group, host, &*self.transport)
    }

    fn hosts(&self) -> Arc<BTreeMap<u32, Arc<Link>>> {
        Arc::clone(&self.hosts.read())
    }

    pub(crate) fn ids(&self) -> Vec<u32> {
        self.hosts.read().keys().copied().collect()
    }

    /// The URL of each host.
    pub(crate) fn urls(&self) -> BTreeMap<u32, String> {
        self.hosts().iter().map(|(host, link)| (*host, link.catalog.lock().urls.concat())).collect()
    }

    /// The largest message of a node that fits a frame.
    pub(crate) fn max_message(&self) -> usize {
        self.transport.max_frame().saturating_sub(MESSAGE_OVERHEAD)
    }

    /// Whether anything answers at the URL of `host`, even with a refusal. May block for some seconds.
    pub(crate) fn is_reachable(&self, host: u32) -> bool {
        self.get(host).is_some_and(|link| link.catalog.lock().is_reachable(host, &*self.transport))
    }

    pub(crate) fn send_rescue_message(&self, host: u32, message: Bytes) {
        let message = HostMessage { body: Some(Body::Rescue(message)), ..HostMessage::default() };
        self.push(host, (Lane::Append, Shed::Normal), &message, Vec::new());
        self.flush_unless_delayed();
    }

    pub(crate) fn contains(&self, host: u32) -> bool {
        self.hosts.read().contains_key(&host)
    }

    pub(super) fn get(&self, host: u32) -> Option<Arc<Link>> {
        self.hosts.read().get(&host).cloned()
    }

    /// Reads the link to a host, if there is one.
    pub(super) fn read<T>(&self, host: u32, read: impl FnOnce(&Arc<Link>) -> T) -> Option<T> {
        self.get(host).as_ref().map(read)
    }

    /// The hosts that answer this one's heartbeats.
    pub(crate) fn linked(&self) -> Vec<u32> {
        self.hosts()
            .iter()
            .filter(|(_, link)| link.heartbeats.is_up())
            .map(|(host, _)| *host)
            .collect()
    }

    /// Whether a host reports that its disk is slow.
    pub(crate) fn is_slow(&self, host: u32) -> bool {
        self.read(host, |link| link.heartbeats.is_peer_slow()) == Some(true)
    }

    /// Ends the links that have been silent for too long, and sends the heartbeats that are due. Also flushes, because
    /// a transport does not announce that its queue has room again.
    pub(crate) fn heartbeat(&self, now: Instant, health: Health) {
        let mut heartbeats = Vec::new();
        for (&host, link) in self.hosts().iter() {
            if link.heartbeats.tick(now, self.timing, health) {
                log::warn!(
                    "host {host} has not answered for an election timeout, or this host has stalled; the groups go on \
                     without that link"
                );
                self.change(host);
            }

            if link.heartbeats.is_heard() {
                link.questions.note_heard(now);
            }
            link.budget.expire_turns(now, self.timing.election_timeout());
            self.measure_backlog(host, link, now);
            let heartbeat = link.heartbeats.poll(self.transport.max_frame() / 2);
            heartbeats.extend(heartbeat.map(|heartbeat| (host, heartbeat)));
        }

        let _delay = (!heartbeats.is_empty()).then(|| self.delay_flush());
        for (host, heartbeat) in heartbeats {
            let message = HostMessage {
                body: Some(Body::HostHeartbeat(Box::new(heartbeat))),
                ..HostMessage::default()
            };
            self.push(host, (Lane::Message, Shed::Last), &message, Vec::new());
        }
        self.flush_unless_delayed();
    }

    fn measure_backlog(&self, host: u32, link: &Link, now: Instant) {
        self.flush_lane(host, link, Lane::Append); // so that a late tick does not look like a slow queue
        let totals = link.lanes[Lane::Append as usize].lock().totals;
        let has_turns = link.budget.has_turns();
        link.budget.fit_rate(link.backlog.lock().tick(now, totals, has_turns));
    }

    /// Returns a guard that delays flushes, so that messages share bundles. Dropping any such guard flushes all
    /// messages.
    pub(crate) fn delay_flush(&self) -> impl Drop {
        self.flush_delays.fetch_add(1, SeqCst);
        DropGuard::new(self, |links| {
            links.flush_delays.fetch_sub(1, SeqCst);
            links.flush();
        })
    }

    /// Adds a message to the open bundle. Call [`flush_unless_delayed`](Self::flush_unless_delayed) after the last one.
    pub(super) fn push(
        &self,
        host: u32,
        (lane, shed): (Lane, Shed),
        message: &HostMessage,
        payloads: Vec<Bytes>,
    ) {
        let Some(link) = self.get(host) else { return };
        let mut bundles = link.lanes[lane as usize].lock();
        bundles.push((Traffic::Other, shed), message, payloads, self.transport.max_frame());
    }

    /// As [`push`](Self::push), for an append or an inline snapshot, which counts against the link's budget.
    pub(super) fn push_replication(&self, host: u32, message: &HostMessage, payloads: Vec<Bytes>) {
        let Some(link) = self.get(host) else { return };
        let mut bundles = link.lanes[Lane::Append as usize].lock();
        let class = (Traffic::Replication, Shed::Normal);
        link.budget.spend(bundles.push(class, message, payloads, self.transport.max_frame()));
    }

    pub(super) fn flush_unless_delayed(&self) {
        if self.flush_delays.load(SeqCst) == 0 {
            self.flush();
        }
    }

    /// Sends the bundles for which the transport has room, and wakes the groups whose turn has come.
    fn flush(&self) {
        let mut woken = Vec::new();
        for (host, link) in self.hosts().iter() {
            for lane in Lane::ALL {
                self.flush_lane(*host, link, lane);
            }
            link.budget.grant_turns(&mut woken);
        }
        for owner in woken.iter().filter_map(Weak::upgrade) {
            owner.wake_for_pass();
        }
    }

    fn flush_lane(&self, host: u32, link: &Link, lane: Lane) {
        let mut bundles = link.lanes[lane as usize].lock();
        if bundles.is_empty() {
            return;
        }

        // The message lane holds nothing back. Its queue drops the oldest heartbeats, which is better than a delay.
        let mut usage = UNLIMITED;
        if lane == Lane::Append {
            usage = self.transport.queue_usage(host.into(), lane).unwrap_or(UNLIMITED);
            link.budget.fit_queue(usage.max_bytes);
        }

        link.budget.release(bundles.forget_sent(usage));
        let envelopes = bundles.take(usage);
        if !envelopes.is_empty() {
            self.rows_sent.fetch_add(std::mem::take(&mut bundles.messages), Relaxed);
            self.bundles_sent.fetch_add(envelopes.len() as u64, Relaxed);
            self.transport.send(envelopes); // under the lock, which keeps the order
        }
    }

    /// Queues a snapshot, because a transport sends only one to a peer at a time. Snapshots for voters go first,
    /// because their groups are short of a copy.
    pub(super) fn queue_snapshot(
        self: &Arc<Self>,
        link: Arc<Link>,
        is_for_voter: bool,
        snapshot: OutgoingSnapshot,
    ) {
        let mut queue = link.snapshots.lock();
        if let Some(waiting) = &mut *queue {
            return waiting[usize::from(!is_for_voter)].push_back(snapshot);
        }
        *queue = Some(Default::default());
        drop(queue);
        self.send_snapshot(link, snapshot);
    }

    fn send_snapshot(
        self: &Arc<Self>,
        link: Arc<Link>,
        (envelope, content, done): OutgoingSnapshot,
    ) {
        link.questions.note_snapshot();
        let links = Arc::clone(self);
        let done = Box::new(move |outcome| {
            done(outcome);
            // Send the next snapshot in a job. A transport may call `done` before it returns, so a thousand failing
            // snapshots would otherwise recurse.
            Arc::clone(&links.jobs).short.push(Box::new(move || links.send_next_snapshot(link)));
        });
        self.transport.send_snapshot(envelope, content, done);
    }

    fn send_next_snapshot(self: &Arc<Self>, link: Arc<Link>) {
        let mut queue = link.snapshots.lock();
        let Some(next) = queue.iter_mut().flatten().find_map(VecDeque::pop_front) else {
            *queue = None;
            return;
        };
        drop(queue);
        self.send_snapshot(link, next);
    }

    /// Flushes the messages, stops the transport, and drops the links with their queued snapshots.
    pub(crate) fn stop(&self) {
        self.flush();
        self.transport.stop();
        let hosts = std::mem::take(&mut *self.hosts.write());
        drop(hosts);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use oarlock_raftnode::transport::{Identity, TcpOptions, TcpTransport};

    use super::*;

    /// On a busy host, some worker may use a link at every moment.
    #[test]
    fn a_host_is_added_and_removed_while_a_link_is_in_use() {
        let transport = TcpTransport::bind(Identity::new(1, 1), "127.0.0.1:0", TcpOptions::new());
        let transport = Arc::new(transport.expect("a free port")); // it is not started, so it dials nobody
        let timing = Timing { tick: Duration::from_millis(100), election_ticks: 10 };
        let links = Links::new(transport, Arc::default(), timing, 1);
        links.add(2, "http://127.0.0.1:2").expect("a URL");

        let (done, wait) = mpsc::channel();
        let change = || {
            links.add(3, "http://127.0.0.1:3").expect("a URL");
            links.remove(2);
            _ = done.send(());
        };
        let changed = thread::scope(|scope| {
            links.read(2, |_| {
                scope.spawn(change);
                wait.recv_timeout(Duration::from_secs(30))
            })
        });

        assert_eq!((changed, links.ids()), (Some(Ok(())), vec![3]));
    }
}
