//! Delivers a node's events to several subscribers (O41). This module does not know the node's threads: the driver
//! reports an [`ObservedState`], and the events are the differences between two such states.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_core::Stream;
use oarlock_membership::Cluster;
use parking_lot::{Condvar, Mutex};

use crate::{Difference, WaitError};

/// Something that has happened to a node: see `NodeHandle::subscribe`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// This member leads, and its state shows everything that earlier leaders have committed. Alternates with
    /// [`LeadershipLost`](Self::LeadershipLost), for every subscriber and however slowly it reads.
    ///
    /// Another member may lead by the time the event is read. So propose decisions with
    /// `propose_in_term`.
    LeadershipGained {
        /// The term in which this member leads.
        term: u64,
    },
    /// This member no longer leads, or its node ends.
    LeadershipLost {
        /// The term in which this member led.
        term: u64,
    },
    /// This member knows another leader.
    LeaderChanged {
        /// The leader; 0 if none is known.
        leader: u64,
    },
    /// A peer is connected. Alternates with [`PeerLost`](Self::PeerLost). Connections are checked at each tick.
    PeerSeen {
        /// The member id of the peer.
        id: u64,
    },
    /// A peer is no longer connected.
    PeerLost {
        /// The member id of the peer.
        id: u64,
    },
    /// The members, their roles, names, URLs or profiles have changed.
    MembersChanged(Arc<Cluster>),
    /// A snapshot of this member's own state is durable.
    SnapshotTaken {
        /// The last entry that the snapshot covers.
        index: u64,
    },
    /// The state was replaced by a snapshot of the leader.
    SnapshotInstalled {
        /// The last entry that the snapshot covers.
        index: u64,
    },
    /// The subscriber was more than [`Subscription::CAPACITY`] events behind, and these were dropped. The next events
    /// describe the changes between the last event that it read and the present state.
    Lagged,
    /// A comparison has shown that members have different states. Each further one that does is reported too.
    StatesDiffer(Difference),
    /// A snapshot has [found a fault](crate::SnapshotView::fault) in the state.
    SnapshotFault {
        /// What is wrong, and what to do.
        reason: String,
    },
}

/// One line for a log, with ids in hexadecimal.
impl fmt::Display for NodeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LeadershipGained { term } => write!(f, "gained the leadership of term {term}"),
            Self::LeadershipLost { term } => write!(f, "lost the leadership of term {term}"),
            Self::LeaderChanged { leader: 0 } => f.write_str("no leader is known"),
            Self::LeaderChanged { leader } => write!(f, "member {leader:x} leads"),
            Self::PeerSeen { id } => write!(f, "member {id:x} is connected"),
            Self::PeerLost { id } => write!(f, "member {id:x} is no longer connected"),
            Self::MembersChanged(cluster) => {
                let voters = cluster.voters().count();
                let learners = cluster.learners().count();
                write!(f, "the members changed: {voters} voters, {learners} learners")
            }
            Self::SnapshotTaken { index } => write!(f, "took a snapshot of entry {index}"),
            Self::SnapshotInstalled { index } => write!(f, "installed a snapshot of entry {index}"),
            Self::Lagged => f.write_str("events were dropped"),
            Self::StatesDiffer(difference) => {
                write!(f, "members have different states after entry {}", difference.index)
            }
            Self::SnapshotFault { reason } => f.write_str(reason),
        }
    }
}

/// The state of a node from which events are derived.
#[derive(Clone, Debug, Default)]
pub struct ObservedState {
    pub leads_in: Option<u64>,
    pub leader: u64,
    pub peers: BTreeSet<u64>,
    pub cluster: Option<Arc<Cluster>>,
    pub snapshot_taken: u64,
    pub snapshot_installed: u64,
    pub difference: Option<Difference>,
    pub snapshot_fault: Option<String>,
}

impl ObservedState {
    /// The events that lead from this state to `next`.
    fn events_until(&self, next: &Self) -> Vec<NodeEvent> {
        let mut events = Vec::new();
        let is_other_term = self.leads_in != next.leads_in;
        if is_other_term && let Some(term) = self.leads_in {
            events.push(NodeEvent::LeadershipLost { term });
        }

        if self.snapshot_installed != next.snapshot_installed {
            events.push(NodeEvent::SnapshotInstalled { index: next.snapshot_installed });
        }
        if self.snapshot_taken != next.snapshot_taken {
            events.push(NodeEvent::SnapshotTaken { index: next.snapshot_taken });
        }
        if self.difference != next.difference {
            events.extend(next.difference.clone().map(NodeEvent::StatesDiffer));
        }
        if self.snapshot_fault != next.snapshot_fault {
            events.extend(
                next.snapshot_fault.clone().map(|reason| NodeEvent::SnapshotFault { reason }),
            );
        }

        if self.cluster != next.cluster {
            events.extend(next.cluster.clone().map(NodeEvent::MembersChanged));
        }
        events.extend(self.peers.difference(&next.peers).map(|&id| NodeEvent::PeerLost { id }));
        events.extend(next.peers.difference(&self.peers).map(|&id| NodeEvent::PeerSeen { id }));

        if self.leader != next.leader {
            events.push(NodeEvent::LeaderChanged { leader: next.leader });
        }
        if is_other_term && let Some(term) = next.leads_in {
            events.push(NodeEvent::LeadershipGained { term });
        }
        events
    }

    fn apply(&mut self, event: &NodeEvent) {
        match event {
            NodeEvent::LeadershipGained { term } => self.leads_in = Some(*term),
            NodeEvent::LeadershipLost { .. } => self.leads_in = None,
            NodeEvent::LeaderChanged { leader } => self.leader = *leader,
            NodeEvent::PeerSeen { id } => _ = self.peers.insert(*id),
            NodeEvent::PeerLost { id } => _ = self.peers.remove(id),
            NodeEvent::MembersChanged(cluster) => self.cluster = Some(Arc::clone(cluster)),
            NodeEvent::SnapshotTaken { index } => self.snapshot_taken = *index,
            NodeEvent::SnapshotInstalled { index } => self.snapshot_installed = *index,
            // No event marks the end of an alarm, so a subscriber that has lagged gets the active alarms again.
            NodeEvent::Lagged | NodeEvent::StatesDiffer(_) | NodeEvent::SnapshotFault { .. } => {}
        }
    }
}

/// The events of a node for one subscriber. A thread calls [`wait`](Self::wait); a task calls [`recv`](Self::recv), or
/// uses the subscription as a [`Stream`]. The events end with the node. A subscriber never delays the node.
///
/// ```
/// # use oarlock_raftnode::{NodeHandle, status::NodeEvent};
/// async fn follow(node: &NodeHandle<()>, start_scheduler: impl Fn(u64), stop_scheduler: impl Fn()) {
///     let mut events = node.subscribe();
///     while let Some(event) = events.recv().await {
///         match event {
///             NodeEvent::LeadershipGained { term } => start_scheduler(term),
///             NodeEvent::LeadershipLost { .. } => stop_scheduler(),
///             _ => {}
///         }
///     }
/// }
/// ```
#[derive(Debug)]
#[must_use = "dropping it ends the subscription"]
pub struct Subscription(Arc<Mailbox>);

#[derive(Debug, Default)]
struct Mailbox {
    queue: Mutex<Queue>,
    filled: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    events: VecDeque<NodeEvent>,
    /// The state after the events that the subscriber has read.
    read: ObservedState,
    is_closed: bool,
    waker: Option<Waker>,
}

impl Queue {
    /// Whether the subscriber has to wait.
    fn is_idle(&self) -> bool {
        self.events.is_empty() && !self.is_closed
    }

    fn pop(&mut self) -> Option<NodeEvent> {
        self.events.pop_front().inspect(|event| self.read.apply(event))
    }
}

impl Subscription {
    /// How many events wait for one subscriber before it gets [`NodeEvent::Lagged`].
    pub const CAPACITY: usize = 256;

    /// The next event; `None` after the last event of a node that has ended. Cancelling the future loses no event.
    pub async fn recv(&mut self) -> Option<NodeEvent> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// The next event, if one is waiting.
    pub fn try_recv(&mut self) -> Option<NodeEvent> {
        self.0.queue.lock().pop()
    }

    /// Blocks until there is an event.
    ///
    /// # Errors
    /// [`WaitError::TimedOut`], or [`WaitError::Stopped`] after the last event of a node that has ended.
    pub fn wait(&mut self, timeout: Duration) -> Result<NodeEvent, WaitError> {
        let mut queue = self.0.queue.lock();
        self.0.filled.wait_while_until(&mut queue, |queue| queue.is_idle(), after(timeout));
        queue.pop().ok_or(if queue.is_closed { WaitError::Stopped } else { WaitError::TimedOut })
    }
}

impl Stream for Subscription {
    type Item = NodeEvent;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        let mut queue = self.0.queue.lock();
        if queue.is_idle() {
            queue.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(queue.pop())
    }
}

/// The subscribers of one node.
#[derive(Debug, Default)]
pub struct Subscribers(Mutex<List>);

#[derive(Debug, Default)]
struct List {
    present: ObservedState,
    mailboxes: Vec<Weak<Mailbox>>,
    is_closed: bool,
}

impl Subscribers {
    /// Adds a subscriber, whose first events describe the present.
    pub fn subscribe(&self) -> Subscription {
        let mut list = self.0.lock();
        let events = ObservedState::default().events_until(&list.present).into();
        let queue = Mutex::new(Queue { events, is_closed: list.is_closed, ..Queue::default() });
        let mailbox = Arc::new(Mailbox { queue, filled: Condvar::new() });

        if list.mailboxes.len() == list.mailboxes.capacity() {
            list.mailboxes.retain(|mailbox| mailbox.strong_count() > 0);
        }
        list.mailboxes.push(Arc::downgrade(&mailbox));
        Subscription(mailbox)
    }

    /// Changes the observed state, and tells every subscriber the difference.
    pub fn update(&self, change: impl FnOnce(&mut ObservedState)) {
        self.deliver(|list| change(&mut list.present));
    }

    /// Ends all subscriptions when the node ends. The last events report the loss of leadership and of all peers.
    pub fn close(&self) {
        self.deliver(|list| {
            list.present.leads_in = None;
            list.present.leader = 0;
            list.present.peers.clear();
            list.is_closed = true;
        });
    }

    fn deliver(&self, change: impl FnOnce(&mut List)) {
        let mut list = self.0.lock();
        let before = list.present.clone();
        change(&mut list);
        let events = before.events_until(&list.present);
        if events.is_empty() && !list.is_closed {
            return;
        }

        let mut wakers = Vec::new();
        for mailbox in list.mailboxes.iter().filter_map(Weak::upgrade) {
            let mut queue = mailbox.queue.lock();
            queue.events.extend(events.iter().cloned());
            if queue.events.len() > Subscription::CAPACITY {
                queue.events = queue.read.events_until(&list.present).into();
                queue.events.push_front(NodeEvent::Lagged);
            }
            queue.is_closed = list.is_closed;
            wakers.extend(queue.waker.take());
            mailbox.filled.notify_all();
        }

        drop(list);
        for waker in wakers {
            waker.wake();
        }
    }
}

/// The instant `timeout` from now. An endless timeout, such as `Duration::MAX`, becomes a century, which an `Instant`
/// can hold.
pub fn after(timeout: Duration) -> Instant {
    const CENTURY: Duration = Duration::from_hours(876_000);
    Instant::now() + timeout.min(CENTURY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_alternates_for_a_subscriber_that_lags() {
        let mut random = fastrand::Rng::with_seed(1);
        let subscribers = Subscribers::default();
        let mut subscription = subscribers.subscribe();
        let (mut term, mut leads_in, mut lags) = (0, None, 0);
        let mut read = |subscription: &mut Subscription, count: usize| {
            assert!(subscription.0.queue.lock().events.len() <= Subscription::CAPACITY);
            for event in std::iter::from_fn(|| subscription.try_recv()).take(count) {
                match event {
                    NodeEvent::LeadershipGained { term } => {
                        assert_eq!(leads_in.replace(term), None);
                    }
                    NodeEvent::LeadershipLost { term } => assert_eq!(leads_in.take(), Some(term)),
                    _ => lags += 1,
                }
            }
        };

        for _ in 0..200 {
            for _ in 0..random.usize(..Subscription::CAPACITY) {
                term += 1;
                subscribers.update(|now| now.leads_in = random.bool().then_some(term));
            }
            read(&mut subscription, random.usize(..8));
        }

        subscribers.close();
        read(&mut subscription, usize::MAX);
        assert!(leads_in.is_none() && lags > 20, "{leads_in:?}, {lags} lags");
        assert_eq!(subscription.wait(Duration::MAX), Err(WaitError::Stopped));
    }
}
