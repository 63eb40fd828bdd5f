//! The queue and the connections of one lane, shared by the threads that fill it and those that send.

use std::mem::DropGuard;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::dial::DialError;
use super::output::Output;
use super::queue::Queue;
use super::url::{PeerUrl, Urls};
use super::wire::Wire;
use crate::{Envelope, QueueUsage};

/// One lane's queue and its connection.
///
/// The lane's thread dials and sends. If the peer cannot be dialled and has opened a reverse connection instead, the
/// thread that accepted that connection sends, and the lane's thread keeps dialling.
#[derive(Debug)]
pub(super) struct Mailbox {
    state: Mutex<State>,
    /// The connection in use. Locked before `state`.
    output: Mutex<Option<Output>>,
    /// Wakes the sending thread.
    sender: Condvar,
    /// Wakes the lane's thread while it does not send.
    dialler: Condvar,
}

#[derive(Debug)]
struct State {
    queue: Queue,
    /// If set, the lane ends when the queue is empty, or at this time.
    end: Option<Instant>,
    /// The connection that the lane's thread has dialled, and its URL.
    dialled: Option<(PeerUrl, Arc<Wire>)>,
    /// The reverse connection in use.
    reverse: Option<Arc<Wire>>,
    last_dial: LastDial,
    /// Whether to dial again without a pause.
    dial_now: bool,
    /// Whether a rejected peer was dialled back since the last connection.
    has_dialled_back: bool,
    /// Whether a caller's direct write has left unsent bytes.
    has_unsent: bool,
}

/// What the last attempt to dial has shown of the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastDial {
    /// Nothing yet, or that it refused this member.
    NotAdmitted,
    /// No process, or another one than the peer, answered.
    Missing,
    /// It admitted this member. The connection may have ended since.
    Admitted,
}

/// The next step of the sending thread.
pub(super) enum Next {
    /// There is something to send: see [`Mailbox::take_batch`].
    Send,
    /// There is nothing to send yet.
    Idle,
    /// The lane has ended.
    Finished,
}

impl State {
    fn is_finished(&self) -> bool {
        self.end.is_some_and(|end| !self.has_work() || Instant::now() >= end)
    }

    fn has_work(&self) -> bool {
        !self.queue.is_empty() || self.has_unsent
    }

    fn wants_reverse(&self) -> bool {
        self.last_dial == LastDial::Missing
            && self.end.is_none()
            && self.dialled.is_none()
            && self.reverse.is_none()
    }

    /// Whether a dialled connection replaces the reverse one, which has not ended yet.
    const fn is_replaced(&self) -> bool {
        self.reverse.is_some() && self.dialled.is_some()
    }
}

impl Mailbox {
    pub(super) fn new(max_envelopes: usize, max_bytes: usize) -> Self {
        let state = State {
            queue: Queue::new(max_envelopes, max_bytes),
            end: None,
            dialled: None,
            reverse: None,
            last_dial: LastDial::NotAdmitted,
            dial_now: false,
            has_dialled_back: false,
            has_unsent: false,
        };
        Self {
            state: Mutex::new(state),
            output: Mutex::default(),
            sender: Condvar::new(),
            dialler: Condvar::new(),
        }
    }

    /// Queues an envelope. Returns how many were dropped.
    pub(super) fn push(&self, envelope: Envelope) -> u64 {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return 1;
        }
        let dropped = state.queue.push(envelope);
        drop(state);
        self.sender.notify_one();
        dropped
    }

    pub(super) fn usage(&self) -> QueueUsage {
        self.state.lock().queue.usage()
    }

    /// Drops all queued envelopes, and returns their number.
    pub(super) fn clear(&self) -> u64 {
        self.state.lock().queue.clear()
    }

    /// Called when the connection of an append lane broke, and appends on it may be lost. Drops the queued appends
    /// behind them and returns their number, unless the lane is ending and sends as much as it can.
    pub(super) fn drop_appends(&self) -> u64 {
        let mut state = self.state.lock();
        if state.end.is_some() { 0 } else { state.queue.drop_appends() }
    }

    /// Waits for envelopes to send, until `until` at the latest.
    pub(super) fn next(&self, until: Instant) -> Next {
        let mut state = self.state.lock();
        loop {
            if state.is_finished() {
                return Next::Finished;
            }
            if state.is_replaced() {
                return Next::Idle;
            }
            if state.has_work() {
                return Next::Send;
            }
            if self.sender.wait_until(&mut state, until).timed_out() && !state.has_work() {
                return Next::Idle;
            }
        }
    }

    /// Takes the next envelopes to send from the queue. Call it with [`output`](Self::output) locked.
    pub(super) fn take_batch(&self) -> Vec<Envelope> {
        let mut state = self.state.lock();
        state.has_unsent = false;
        state.queue.pop_batch()
    }

    /// Lets callers write to a connection until the guard is dropped.
    pub(super) fn open(&self, output: Output) -> impl Drop {
        *self.output.lock() = Some(output);
        DropGuard::new(self, |mailbox| {
            *mailbox.output.lock() = None;
            mailbox.state.lock().has_unsent = false;
        })
    }

    /// The sending half of the connection in use.
    pub(super) fn output(&self) -> MutexGuard<'_, Option<Output>> {
        self.output.lock()
    }

    /// Writes envelopes on the calling thread, if the queue is empty. Returns `false`, and does nothing, if that
    /// could block.
    pub(super) fn send_now(&self, envelopes: &[Envelope]) -> bool {
        let Some(mut output) = self.output.try_lock() else { return false };
        let Some(output) = output.as_mut().filter(|output| output.can_send_now(envelopes)) else {
            return false;
        };

        let state = self.state.lock();
        if state.has_work() || state.end.is_some() || state.is_replaced() {
            return false;
        }
        drop(state);

        output.send_now(envelopes);
        if output.has_unsent() {
            self.state.lock().has_unsent = true;
            self.sender.notify_one();
        }
        true
    }

    /// Waits before the next attempt to dial, or until something changes. Returns `false` if the lane has ended.
    pub(super) fn pause(&self, time: Duration) -> bool {
        let until = Instant::now() + time;
        let mut state = self.state.lock();
        while !state.is_finished() && !state.dial_now {
            let until = state.end.map_or(until, |end| end.min(until));
            if self.dialler.wait_until(&mut state, until).timed_out() {
                break;
            }
        }
        state.dial_now = false;
        !state.is_finished()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.state.lock().is_finished()
    }

    /// Records the connection that the lane's thread has dialled, so that it can be closed when the peer's URLs change.
    /// Ends a reverse connection; nothing is sent on that after this returns.
    pub(super) fn dialled(&self, url: PeerUrl, stream: &Arc<Wire>) {
        let mut state = self.state.lock();
        state.dialled = Some((url, Arc::clone(stream)));
        state.last_dial = LastDial::Admitted;
        state.dial_now = false;
        state.has_dialled_back = false;

        if let Some(reverse) = &state.reverse {
            let _ = reverse.shutdown(Shutdown::Both); // an error means that it has ended already
            self.sender.notify_one();
        }
        while state.reverse.is_some() {
            self.dialler.wait(&mut state);
        }
    }

    /// The dialled connection has ended.
    pub(super) fn disconnected(&self) {
        self.state.lock().dialled = None;
    }

    /// Dialling has failed. Drops the queued envelopes and returns their number, unless the lane is ending and sends as
    /// much as it can. `None` if a reverse connection is in use.
    pub(super) fn dial_failed(&self, error: &DialError) -> Option<u64> {
        let mut state = self.state.lock();
        state.last_dial = match error {
            _ if error.is_missing() => LastDial::Missing,
            DialError::WeRefused(_) => LastDial::Admitted,
            _ => LastDial::NotAdmitted,
        };

        if state.reverse.is_some() {
            return None;
        }
        Some(if state.end.is_some() { 0 } else { state.queue.clear() })
    }

    /// The owner has rejected the peer, which may need the owner's hello to draw the consequence (M1), or to learn
    /// the secret (M27). So dial now, but only once, since two members may reject each other.
    pub(super) fn dial_back(&self) {
        let mut state = self.state.lock();
        if state.has_dialled_back {
            return;
        }
        state.has_dialled_back = true;
        state.dial_now = true;
        drop(state);
        self.dialler.notify_one();
    }

    /// The peer has dialled this member, so it is running and knows this member: dial again now. Only if that fails
    /// too, the peer cannot be dialled. A lane that was admitted keeps its pause, or two members whose connections end
    /// at once would wake each other without end.
    pub(super) fn peer_dialled_in(&self) {
        let mut state = self.state.lock();
        if state.last_dial == LastDial::Admitted {
            return;
        }
        state.last_dial = LastDial::NotAdmitted;
        state.dial_now = true;
        drop(state);
        self.dialler.notify_one();
    }

    /// Whether the peer should open a reverse connection for this lane.
    pub(super) fn wants_reverse(&self) -> bool {
        self.state.lock().wants_reverse()
    }

    /// Records a reverse connection, on which the calling thread will send. Returns `false` if none is needed.
    pub(super) fn begin_reverse(&self, stream: &Arc<Wire>) -> bool {
        let mut state = self.state.lock();
        let wanted = state.wants_reverse();
        if wanted {
            state.reverse = Some(Arc::clone(stream));
        }
        wanted
    }

    /// The reverse connection has ended, so dial again now.
    pub(super) fn end_reverse(&self) {
        let mut state = self.state.lock();
        state.reverse = None;
        state.dial_now = true;
        drop(state);
        self.dialler.notify_one();
    }

    pub(super) fn has_reverse(&self) -> bool {
        self.state.lock().reverse.is_some()
    }

    /// Whether this lane has both a reverse connection and a dialled one. The dialled connection then takes over, so
    /// the end of the reverse connection does not mean that the peer is lost.
    pub(super) fn is_replaced(&self) -> bool {
        self.state.lock().is_replaced()
    }

    pub(super) fn urls_changed(&self) {
        self.state.lock().dial_now = true;
        self.wake();
    }

    /// The dialled connection, if its URL is not among `urls`.
    pub(super) fn outdated_connection(&self, urls: &Urls) -> Option<Arc<Wire>> {
        let state = self.state.lock();
        let (url, stream) = state.dialled.as_ref()?;
        (!urls.contains(url)).then(|| Arc::clone(stream))
    }

    pub(super) fn finish(&self, end: Instant) {
        let mut state = self.state.lock();
        state.end = Some(state.end.map_or(end, |before| before.min(end)));
        drop(state);
        self.wake();
    }

    pub(super) fn cut(&self) {
        let state = self.state.lock();
        let dialled = state.dialled.as_ref().map(|(_, stream)| stream);
        for stream in dialled.into_iter().chain(&state.reverse) {
            let _ = stream.shutdown(Shutdown::Both); // an error means that it has ended already
        }
    }

    fn wake(&self) {
        self.sender.notify_one();
        self.dialler.notify_one();
    }
}
