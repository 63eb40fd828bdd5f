//! The node thread's inbox: two queues behind one lock.
//!
//! *Control* contains reports of the node's own threads. It is taken first and never refused, because otherwise the
//! node thread and a reporting thread could each wait for room in the other's queue. The work given to those threads
//! limits its size. *Data* comes from peers and callers, and is limited in number and bytes.
//!
//! The node thread spins only for the end of a burst. Spinning before each sleep gains little, and holding results back
//! to deliver more of them together gains nothing.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use oarlock_core::Busy;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::inbox::input::{Control, Data};
use super::runtime::{OwnThreads, Runtime, Work};

mod caller_runs;
mod held;
pub(super) mod input;
pub(crate) use caller_runs::{Caller, EventLoop};

/// The limit of waiting messages from peers. Further ones are dropped, as in a network.
const MAX_MESSAGES: usize = 4096;
/// The limit for the size of these messages: as much as a transport's lane holds. A single message may be larger.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// The bytes that a hosted node takes from a queue in one turn, so that it does not starve other nodes.
pub(crate) const TURN_BYTES: usize = 256 << 10;
/// Arrivals closer together than this belong to one burst.
const BURST_GAP: Duration = Duration::from_micros(3);
/// The longest wait for the end of a burst.
const LINGER: Duration = Duration::from_micros(150);
/// A burst of this many items is taken without waiting for its end.
const FULL_BURST: usize = 384;

#[derive(Debug)]
pub(crate) struct Inbox {
    queues: Mutex<Queues>,
    arrived: Condvar,
    /// How many items wait; read without the lock, so it may be out of date.
    queued: AtomicUsize,
    /// The lowest [`Urgency`] that wakes the node. It is set before the node thread takes the lock to sleep.
    lowest_urgency: AtomicU8,
    /// Acknowledgements of this index do not wake the node; 0 for none. Reset under the lock when an iteration begins.
    late_ack: AtomicU64,
    /// Whether the leader holds commands back. Only the thread that runs the loop uses it.
    is_holding: AtomicBool,
    max_requests: usize,
    /// The event loop, and the least trusted callers that may run it.
    event_loop: OnceLock<(Weak<dyn EventLoop>, Caller)>,
    runtime: Arc<dyn Runtime>,
    /// Whether data is taken in turns of [`TURN_BYTES`].
    takes_turns: bool,
}

#[derive(Debug, Default)]
struct Queues {
    control: VecDeque<Control>,
    data: VecDeque<Data>,
    held: held::HeldCommands,
    requests: usize,
    messages: usize,
    message_bytes: usize,
    /// Whether the node is stopping, so that data is refused.
    closed: bool,
    /// Whether the node thread has ended, so that everything is dropped.
    is_discarding: bool,
    /// Until when the node thread is parked: it sleeps without holding the node's lock.
    parked_until: Option<Instant>,
    is_caller_running: bool,
    /// The earliest wake-up time from the iterations that callers finished while the node thread was awake.
    due: Option<Instant>,
}

impl Queues {
    /// Moves the items of `taken` that exceed one turn back into the queue. Returns whether there were any.
    fn keep_beyond_turn(&mut self, taken: &mut VecDeque<Data>) -> bool {
        let mut bytes = 0;
        let ends_turn = |data: &Data| {
            bytes += data.bytes();
            bytes >= TURN_BYTES
        };
        let Some(last) = taken.iter().position(ends_turn) else { return false };

        self.data = taken.split_off(last + 1);
        for data in &self.data {
            if data.is_request() {
                self.requests += 1;
            } else {
                self.messages += 1;
                self.message_bytes += data.bytes();
            }
        }
        !self.data.is_empty()
    }

    const fn refusal(&self) -> InboxError {
        if self.closed { InboxError::Closed } else { InboxError::Full }
    }

    const fn has_room_for_request(&self, max_requests: usize) -> bool {
        !self.closed && self.requests < max_requests
    }

    /// Adds a caller's request. Returns whether the node has to wake for it.
    fn request(&mut self, request: Data) -> bool {
        let Some(request) = self.held.offer(request) else { return self.held.due() > 0 };
        self.requests += 1;
        self.data.push_back(request);
        true
    }

    /// Removes all data, in order of arrival.
    fn take_data(&mut self) -> VecDeque<Data> {
        self.held.move_before(&mut self.data);
        std::mem::take(&mut self.data)
    }

    /// Adds something from a peer, if there is room.
    fn push_message(&mut self, data: Data) -> Result<(), InboxError> {
        let bytes = data.bytes();
        // A message of any size is accepted when no other waits. Otherwise it would be repeated for ever.
        let large = self.message_bytes + bytes > MAX_MESSAGE_BYTES && self.messages > 0;
        if self.closed || self.messages >= MAX_MESSAGES || large {
            return Err(self.refusal());
        }
        self.messages += 1;
        self.message_bytes += bytes;
        self.data.push_back(data);
        Ok(())
    }
}

/// Predicts whether a burst is arriving, so that a [`linger`](Inbox::linger) pays off. A linger only delays a lone
/// caller that waits for each answer before its next call.
#[derive(Debug, Default)]
pub(crate) struct Bursts {
    single_arrivals: u32,
}

impl Bursts {
    /// No burst is expected once this many requests in a row have each arrived alone.
    const SINGLE_ARRIVALS_LIMIT: u32 = 8;

    const fn taken(&mut self, callers: usize) {
        match callers {
            0 => {} // reports and acknowledgements say nothing about callers
            1 => self.single_arrivals = self.single_arrivals.saturating_add(1),
            _ => self.single_arrivals = 0,
        }
    }

    const fn expected(&self) -> bool {
        self.single_arrivals < Self::SINGLE_ARRIVALS_LIMIT
    }
}

/// Decides whether a report wakes the node thread (O35).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// Wakes the node thread only while it waits for such reports. Otherwise the report is handled at the next wake.
    #[default]
    Routine,
    /// The report of a write for which no message is held. It wakes a leader only once a follower is ahead of the
    /// leader's disk, and a follower only once the write is committed. Otherwise it is handled with the next message.
    OwnWrite,
    Prompt,
}

/// Why the inbox refused an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InboxError {
    Full,
    Closed,
}

impl InboxError {
    /// Converts this into a caller's error: `busy` for a full inbox, and `stopped` for a closed one.
    pub(crate) fn into_error<E>(self, busy: fn(Busy) -> E, stopped: E) -> E {
        if self == Self::Full { busy(Busy::Requests) } else { stopped }
    }
}

impl Inbox {
    /// A node without threads has a `host`.
    pub(crate) fn new(max_requests: usize, host: Option<Arc<dyn Runtime>>) -> Self {
        Self {
            queues: Mutex::default(),
            arrived: Condvar::new(),
            queued: AtomicUsize::new(0),
            lowest_urgency: AtomicU8::new(Urgency::Routine as u8),
            late_ack: AtomicU64::new(0),
            is_holding: AtomicBool::new(false),
            max_requests,
            event_loop: OnceLock::new(),
            takes_turns: host.is_some(),
            runtime: host.unwrap_or_else(|| Arc::new(OwnThreads)),
        }
    }

    /// Adds a report. Dropped, with any resolver in it, once the node thread has ended.
    pub(crate) fn control(&self, control: Control) {
        self.reports([control], Urgency::Prompt);
    }

    /// Adds reports, with one lock and at most one wake for all.
    pub(crate) fn reports(&self, reports: impl IntoIterator<Item = Control>, urgency: Urgency) {
        let mut queues = self.queues.lock();
        if !queues.is_discarding {
            queues.control.extend(reports);
            self.arrived_if(self.wakes_for(urgency), queues);
        }
    }

    /// Whether a report of this urgency would wake the node now.
    pub(crate) fn wakes_for(&self, urgency: Urgency) -> bool {
        urgency as u8 >= self.lowest_urgency.load(Ordering::Relaxed)
    }

    /// Lets the node thread sleep through reports that are less urgent.
    pub(crate) fn wake_from(&self, urgency: Urgency) {
        let is_lower = !self.wakes_for(urgency);
        self.lowest_urgency.store(urgency as u8, Ordering::Relaxed);
        // A node thread checks the queue before it sleeps. A hosted node does not, so a deferred report has to wake it
        // now.
        if self.takes_turns && is_lower {
            let queues = self.queues.lock();
            self.arrived_if(!queues.control.is_empty(), queues);
        }
    }

    /// Lets the node sleep through acknowledgements of the entry at `index`, until its next iteration.
    pub(crate) fn defer_acks_of(&self, index: u64) {
        self.late_ack.store(index, Ordering::Relaxed);
    }

    /// Adds something from a peer or a caller, if there is room.
    pub(crate) fn data(&self, data: Data) -> Result<(), InboxError> {
        let mut queues = self.queues.lock();
        let wakes = if !data.is_request() {
            queues.push_message(data)?;
            true
        } else if queues.has_room_for_request(self.max_requests) {
            queues.request(data)
        } else {
            return Err(queues.refusal());
        };
        self.arrived_if(wakes, queues);
        Ok(())
    }

    /// Adds messages of a peer, with one lock and one wake for all, as far as there is room. Returns how many were
    /// refused.
    pub(crate) fn messages(&self, messages: impl IntoIterator<Item = Data>) -> u64 {
        let mut queues = self.queues.lock();
        let before = queues.data.len();
        let mut refused = 0;
        for data in messages {
            refused += u64::from(queues.push_message(data).is_err());
        }

        let late = self.late_ack.load(Ordering::Relaxed);
        let is_news = |data: &Data| late == 0 || data.acknowledged() != Some(late);
        self.arrived_if(queues.data.range(before..).any(is_news), queues);
        refused
    }

    /// Adds requests, with one lock and one wake for all. Returns those that are refused, and why.
    pub(crate) fn requests(
        &self,
        requests: impl IntoIterator<Item = Data>,
    ) -> (Vec<Data>, InboxError) {
        let mut queues = self.queues.lock();
        let mut requests = requests.into_iter();
        let mut wakes = false;
        while queues.has_room_for_request(self.max_requests)
            && let Some(request) = requests.next()
        {
            wakes |= queues.request(request);
        }
        let reason = queues.refusal();
        self.arrived_if(wakes, queues);
        (requests.collect(), reason)
    }

    /// Releases the lock. If something `has_arrived`, updates the count, and wakes the node unless a caller runs the
    /// event loop.
    fn arrived_if(&self, has_arrived: bool, queues: MutexGuard<'_, Queues>) {
        if !has_arrived {
            return;
        }
        self.queued.store(queues.control.len() + queues.data.len(), Ordering::Relaxed);
        if !queues.is_caller_running {
            self.arrived.notify_one();
        }
        drop(queues); // a runtime that is stopping may drop the node, which closes this inbox
        self.runtime.wake(Work::Pass);
    }

    /// Swaps two empty queues for everything in the inbox, or for one turn's worth on a hosted node.
    ///
    /// Returns a time at which all of it had arrived. A lease must be in force at that time for the reads in it
    /// ([`Core::set_time`](crate::core::Core::set_time)), because it may have ended while this thread slept.
    pub(crate) fn take(
        &self,
        bursts: &mut Bursts,
        control: &mut VecDeque<Control>,
        data: &mut VecDeque<Data>,
    ) -> Instant {
        let mut queues = self.queues.lock();
        queues.requests = 0;
        queues.messages = 0;
        queues.message_bytes = 0;
        self.queued.store(0, Ordering::Relaxed);
        self.late_ack.store(0, Ordering::Relaxed);

        std::mem::swap(&mut queues.control, control);
        std::mem::swap(&mut queues.data, data);
        queues.held.move_before(data);
        let is_more_left = self.takes_turns && queues.keep_beyond_turn(data);
        self.arrived_if(is_more_left, queues);

        bursts.taken(data.iter().map(Data::callers).sum());
        self.runtime.now()
    }

    pub(crate) fn trim(&self) {
        let mut queues = self.queues.lock();
        queues.control.shrink_to_fit();
        queues.data.shrink_to_fit();
    }

    /// Waits until there is something or `deadline` has passed.
    pub(crate) fn sleep(&self, deadline: Instant) {
        let mut queues = self.queues.lock();
        while queues.control.is_empty() && queues.data.is_empty() {
            if self.arrived.wait_until(&mut queues, deadline).timed_out() {
                return;
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn has_reports(&self) -> bool {
        !self.queues.lock().control.is_empty()
    }

    /// Waits while items keep arriving every few microseconds, because items that are taken together share one message,
    /// one write and one sync. Returns after the first [`BURST_GAP`] without an arrival, and at once if no burst is
    /// expected, if group commit batches the commands, or if only Raft messages and reports wait: their senders have
    /// batched them already.
    pub(crate) fn linger(&self, bursts: &Bursts) {
        let is_message = |data: &Data| matches!(data, Data::Message { .. });
        if !bursts.expected() || self.is_holding() || self.queues.lock().data.iter().all(is_message)
        {
            return;
        }
        let mut queued = self.queued.load(Ordering::Relaxed);
        let mut now = Instant::now();
        let give_up = now + LINGER;
        while queued > 0 && queued < FULL_BURST && now < give_up {
            let next = now + BURST_GAP;
            while now < next {
                std::thread::yield_now();
                now = Instant::now();
            }
            let latest = self.queued.load(Ordering::Relaxed);
            if latest == queued {
                return;
            }
            queued = latest;
        }
    }

    /// Refuses data from now on, and returns what was waiting.
    pub(crate) fn close(&self) -> VecDeque<Data> {
        let mut queues = self.queues.lock();
        queues.closed = true;
        queues.take_data()
    }

    /// Whether the node is stopping.
    pub(crate) fn is_closed(&self) -> bool {
        self.queues.lock().closed
    }

    /// Drops everything, now and from now on.
    pub(crate) fn discard_all(&self) {
        let (control, data) = {
            let mut queues = self.queues.lock();
            queues.closed = true;
            queues.is_discarding = true;
            (std::mem::take(&mut queues.control), queues.take_data())
        };
        drop((control, data)); // outside the lock, because dropping resolvers wakes threads that wait
    }
}

#[cfg(test)]
mod tests {
    use oarlock_core::ReadError;
    use oarlock_logstore::convert;
    use raft::eraftpb::{Entry, Message, MessageType};

    use super::*;
    use crate::driver::inbox::input::ReadKind;
    use crate::driver::runtime::{Job, JobKind};
    use crate::waiter::pending;

    fn read() -> Data {
        let (resolver, _) = pending::<u64, ReadError>();
        Data::Read { resolver, deadline: Instant::now(), kind: ReadKind::Index }
    }

    fn message(bytes: usize) -> Data {
        let entry = Entry { data: convert::to_raft(vec![0; bytes].into()), ..Entry::default() };
        let message = Message { entries: convert::list_to_raft(vec![entry]), ..Message::default() };
        Data::Message { from: 2, message }
    }

    fn empty(inbox: &Inbox) -> (usize, usize) {
        let (mut control, mut data) = (VecDeque::new(), VecDeque::new());
        inbox.take(&mut Bursts::default(), &mut control, &mut data);
        (control.len(), data.len())
    }

    #[test]
    fn requests_are_bounded_and_take_no_room_from_messages() {
        let inbox = Inbox::new(2, None);
        assert_eq!([inbox.data(read()), inbox.data(read())], [Ok(()), Ok(())]);
        assert_eq!(inbox.data(Data::Campaign), Err(InboxError::Full));
        assert_eq!(inbox.data(message(1)), Ok(()));
        inbox.control(Control::Persisted { number: 1 });
        assert_eq!(empty(&inbox), (1, 3));
        assert_eq!(inbox.data(read()), Ok(()), "there is room again");
    }

    #[test]
    fn messages_are_bounded_in_number_and_in_bytes() {
        let inbox = Inbox::new(2, None);
        for _ in 0..MAX_MESSAGES {
            assert_eq!(inbox.data(message(1)), Ok(()));
        }
        assert_eq!(inbox.data(message(1)), Err(InboxError::Full));
        assert_eq!(inbox.data(read()), Ok(()), "callers are not the peers' business");
        assert_eq!(empty(&inbox), (0, MAX_MESSAGES + 1));
        assert_eq!(inbox.data(message(MAX_MESSAGE_BYTES / 2)), Ok(()));
        assert_eq!(inbox.data(message(MAX_MESSAGE_BYTES / 2)), Err(InboxError::Full));
        assert_eq!(inbox.data(message(1)), Ok(()), "a small one fits");
    }

    #[test]
    fn a_trimmed_inbox_keeps_no_room_for_messages() {
        let inbox = Inbox::new(2, None);
        inbox.take(&mut Bursts::default(), &mut VecDeque::new(), &mut VecDeque::with_capacity(64));
        inbox.trim();
        assert_eq!(inbox.queues.lock().data.capacity(), 0);
    }

    /// An entry may be larger than the limit for all messages. If it were never accepted, the node could not continue.
    #[test]
    fn a_message_of_any_size_is_taken_when_no_other_waits() {
        let inbox = Inbox::new(2, None);
        assert_eq!(inbox.data(message(MAX_MESSAGE_BYTES + 1)), Ok(()), "not even alone");
        assert_eq!(inbox.data(message(1)), Err(InboxError::Full));
        assert_eq!(empty(&inbox), (0, 1));
        assert_eq!(inbox.data(message(1)), Ok(()));
        assert_eq!(inbox.data(message(MAX_MESSAGE_BYTES + 1)), Err(InboxError::Full));
    }

    #[test]
    fn a_turn_leaves_the_rest_in_order_and_within_the_limits() {
        let inbox = Inbox::new(1, Some(Arc::new(OwnThreads)));
        for data in [message(TURN_BYTES / 2), message(TURN_BYTES / 2), message(1), read()] {
            inbox.data(data).expect("there is room");
        }
        assert_eq!(empty(&inbox), (0, 2));
        assert_eq!(inbox.data(read()), Err(InboxError::Full), "the request that was left counts");
        assert_eq!(empty(&inbox), (0, 2));
        assert_eq!(inbox.data(read()), Ok(()));
    }

    /// Counts wakes, in each of which it uses the inbox, as a node that is dropped does.
    #[derive(Default)]
    struct Reentrant(OnceLock<Weak<Inbox>>, AtomicUsize);

    impl Runtime for Reentrant {
        fn now(&self) -> Instant {
            Instant::now()
        }

        fn random(&self) -> u64 {
            1
        }

        fn wake(&self, _: Work) {
            let inbox = self.0.get().and_then(Weak::upgrade).expect("it is set");
            assert!(!inbox.queues.is_locked(), "a wake under the lock");
            self.1.fetch_add(1, Ordering::Relaxed);
        }

        fn spawn(&self, _: JobKind, _: Job) -> std::io::Result<()> {
            Err(std::io::ErrorKind::Unsupported.into())
        }
    }

    #[test]
    fn a_deferred_report_wakes_a_node_without_threads_when_it_begins_to_wait() {
        let runtime = Arc::<Reentrant>::default();
        let inbox = Arc::new(Inbox::new(1, Some(Arc::clone(&runtime) as _)));
        runtime.0.set(Arc::downgrade(&inbox)).expect("it is new");
        inbox.wake_from(Urgency::Prompt);
        inbox.reports([Control::Applied { index: 1, bytes: 0 }], Urgency::Routine);
        assert_eq!(runtime.1.load(Ordering::Relaxed), 0);
        inbox.wake_from(Urgency::Routine);
        assert_eq!(runtime.1.load(Ordering::Relaxed), 1, "a read would wait for the next tick");
    }

    #[test]
    fn only_an_acknowledgement_of_the_settled_entry_wakes_nobody() {
        let runtime = Arc::<Reentrant>::default();
        let inbox = Arc::new(Inbox::new(1, Some(Arc::clone(&runtime) as _)));
        runtime.0.set(Arc::downgrade(&inbox)).expect("it is new");
        let wakes = |kind, index, reject| {
            let mut message = Message { index, reject, ..Message::default() };
            message.set_msg_type(kind);
            inbox.messages([Data::Message { from: 2, message }]);
            runtime.1.swap(0, Ordering::Relaxed)
        };
        let response = MessageType::MsgAppendResponse;
        assert_eq!(wakes(response, 0, false), 1, "no entry is settled");
        inbox.defer_acks_of(7);
        assert_eq!(wakes(response, 7, false), 0);
        assert_eq!([wakes(response, 6, false), wakes(response, 7, true)], [1, 1]);
        assert_eq!(wakes(MessageType::MsgRequestVote, 7, false), 1);
        assert_eq!(empty(&inbox), (0, 5), "the next iteration finds it");
        assert_eq!(wakes(response, 7, false), 1, "that iteration may have appended");
    }

    #[test]
    fn a_closed_inbox_takes_nothing() {
        let inbox = Inbox::new(2, None);
        inbox.data(read()).expect("there is room");
        assert_eq!(inbox.close().len(), 1);
        assert_eq!(inbox.data(read()), Err(InboxError::Closed));
        inbox.discard_all();
        inbox.control(Control::Persisted { number: 1 });
        assert_eq!(empty(&inbox), (0, 0));
    }

    #[test]
    fn bursts_are_expected_until_all_have_come_alone_for_a_while() {
        let mut bursts = Bursts::default();
        for _ in 0..Bursts::SINGLE_ARRIVALS_LIMIT {
            assert!(bursts.expected());
            bursts.taken(1);
            bursts.taken(0);
        }
        assert!(!bursts.expected(), "one caller, again and again");
        bursts.taken(2);
        assert!(bursts.expected(), "one that came while another was served");
    }

    /// On a busy machine each wait for more arrivals yields the processor for milliseconds.
    #[test]
    fn the_answers_of_two_followers_are_no_company() {
        let (inbox, mut bursts) = (Inbox::new(2, None), Bursts::default());
        for _ in 0..Bursts::SINGLE_ARRIVALS_LIMIT {
            inbox.data(read()).expect("there is room");
            inbox.messages([2, 3].map(|from| Data::Message { from, message: Message::default() }));
            inbox.take(&mut bursts, &mut VecDeque::new(), &mut VecDeque::new());
        }
        assert!(!bursts.expected(), "a lone caller waits for company");
    }

    /// Otherwise a lease that ended while the node thread slept, before the read arrived, would answer the read.
    #[test]
    fn nothing_arrives_after_the_time_at_which_it_was_taken() {
        let inbox = Arc::new(Inbox::new(8, None));
        let caller = {
            let inbox = Arc::clone(&inbox);
            std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(20)); // so that the other thread waits by now, most likely
                let arrived = Instant::now();
                inbox.data(Data::Campaign).expect("there is room");
                arrived
            })
        };

        let (mut control, mut data) = (VecDeque::new(), VecDeque::new());
        let mut taken = inbox.take(&mut Bursts::default(), &mut control, &mut data);
        while data.is_empty() {
            inbox.sleep(Instant::now() + Duration::from_secs(20));
            taken = inbox.take(&mut Bursts::default(), &mut control, &mut data);
        }
        let arrived = caller.join().expect("it does not panic");
        assert!(taken >= arrived, "a time from before it arrived");
    }
}
