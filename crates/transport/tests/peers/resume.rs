//! C5: a snapshot whose connection breaks continues where it stopped.

use std::assert_matches;
use std::io::{self, Cursor, Read};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use oarlock_transport::{Refusal, SnapshotSendError, TcpOptions, TcpTransport, Transport};
use parking_lot::Mutex;

use crate::common::content::{
    MIB, UNKNOWN_LEN, begin_random, begin_snapshot, blocked, random_bytes,
};
use crate::common::proxy::{Proxy, Way};
use crate::common::{NOWHERE, Outcome, Recorder, tcp_member, url, wait_until};

/// Longer than any test waits. A test with such timeouts passes only if nothing waits for them.
const NEVER: Duration = Duration::from_mins(10);

fn options() -> TcpOptions {
    TcpOptions::new()
        .backoff(Duration::from_millis(5), Duration::from_millis(20))
        .snapshot_grace(NEVER)
        .handshake_timeout(NEVER)
        .idle_timeout(NEVER)
}

/// Member 1 sends to member 2 through a proxy.
struct Pair {
    sender: TcpTransport,
    receiver: TcpTransport,
    inbox: Arc<Recorder>,
    proxy: Proxy,
}

impl Pair {
    fn new(options: &TcpOptions) -> Self {
        let ((sender, _), (receiver, inbox)) =
            (tcp_member(1, options.clone()), tcp_member(2, options.clone()));
        let proxy = Proxy::to(receiver.local_addrs()[0]);
        sender.add_peer(2, &[proxy.url()]).expect("a good url");
        wait_until("both lanes", || sender.stats().peers[&2].connects == 2);
        Self { sender, receiver, inbox, proxy }
    }

    fn resumptions(&self) -> u64 {
        self.sender.stats().peers[&2].snapshots_resumed
    }

    /// Begins a snapshot that lasts until the sender's bandwidth is lifted.
    fn begin_slowly(&self) -> Outcome {
        self.sender.set_snapshot_bandwidth(NonZeroU64::new(1000));
        let running = begin_random(&self.sender, MIB);
        self.inbox.wait_snapshot_begun();
        running
    }

    /// Breaks all connections, and lets new ones hang in their handshake.
    fn disconnect(&self) {
        let accepted = self.receiver.stats().accepted;
        self.proxy.swallow(&[Way::There, Way::Back]);
        self.proxy.cut();
        let lanes_and_snapshot = 3;
        wait_until("new attempts", || {
            self.receiver.stats().accepted >= accepted + lanes_and_snapshot
        });
    }
}

/// A hook for the recorder that blocks until the returned sender is dropped, and then gives `answer`.
fn held(answer: Result<(), Refusal>) -> (Sender<()>, crate::common::ReceiveSnapshot) {
    let (release, released) = channel();
    let released = Mutex::new(released);
    let hook = move || {
        let _ = released.lock().recv();
        answer.clone()
    };
    (release, Box::new(hook))
}

#[track_caller]
fn assert_lost(running: &Outcome) {
    let result = running.get();
    assert!(matches!(result, Err(SnapshotSendError::Lost(_))), "{result:?}");
}

/// No connection carries even a quarter of the snapshot, so starting again from nothing could never succeed.
#[test]
fn a_snapshot_continues_after_each_break() {
    let pair = Pair::new(&options());
    let len = 12 * MIB;
    pair.proxy.cut_each_after(Way::There, 5 * MIB / 2);
    // A gap in the content either fails the checksum or stalls the window, whichever the breaks bring first.
    let result = begin_random(&pair.sender, len).wait();
    assert!(matches!(result, Some(Ok(()))), "the snapshot is not resumed: {result:?}");
    pair.inbox.assert_only_snapshot(&random_bytes(len));
    assert!(pair.resumptions() >= 4, "{} resumptions", pair.resumptions());
}

#[test]
fn one_read_of_the_handler_outlasts_the_breaks() {
    let pair = Pair::new(&options());
    *pair.inbox.load.lock() = Some(|len, content, stored| {
        stored.resize(len as usize, 0);
        content.read(stored).map(drop)
    });
    pair.proxy.cut_each_after(Way::There, 5 * MIB / 2);
    begin_random(&pair.sender, 4 * MIB).get().expect("the snapshot is resumed");
    pair.inbox.assert_only_snapshot(&random_bytes(4 * MIB));
    assert!(pair.resumptions() > 0);
}

#[test]
fn a_damaged_chunk_is_sent_again() {
    let pair = Pair::new(&options());
    pair.proxy.flip(Way::There, 3 * MIB / 2);
    begin_random(&pair.sender, 3 * MIB).get().expect("the snapshot is resumed");
    pair.inbox.assert_only_snapshot(&random_bytes(3 * MIB));
    assert_eq!(pair.resumptions(), 1);
}

#[test]
fn a_stream_of_unknown_length_is_resumed_before_its_first_byte() {
    let pair = Pair::new(&options());
    let (release, first_read) = blocked();
    let running = begin_snapshot(
        &pair.sender,
        UNKNOWN_LEN,
        first_read.chain(Cursor::new(random_bytes(MIB + 1))),
    );
    pair.inbox.wait_snapshot_begun();
    pair.proxy.cut();
    wait_until("resuming while the content blocks", || pair.resumptions() == 1);
    drop(release);
    running.get().expect("the snapshot is resumed");
    pair.inbox.assert_only_snapshot(&random_bytes(MIB + 1));
}

#[test]
fn a_half_open_connection_is_replaced_whether_or_not_the_handler_reads() {
    for handler_reads in [true, false] {
        let pair = Pair::new(&options());
        let (release, hook) = held(Ok(()));
        if !handler_reads {
            *pair.inbox.before_snapshot.lock() = hook;
        }
        let running = pair.begin_slowly();
        std::thread::sleep(Duration::from_millis(100)); // lets a few chunks arrive
        pair.proxy.cut_diallers_only();
        wait_until("resuming", || pair.resumptions() == 1);
        drop(release);
        pair.sender.set_snapshot_bandwidth(None);
        running.get().expect("the snapshot is resumed");
        pair.inbox.assert_only_snapshot(&random_bytes(MIB));
    }
}

#[test]
fn a_lost_answer_is_given_again() {
    for answer in [Ok(()), Err(Refusal::rejected("the disk is full"))] {
        let pair = Pair::new(&options());
        let (release, hook) = held(answer.clone());
        *pair.inbox.after_snapshot.lock() = hook;
        let running = begin_random(&pair.sender, MIB);
        pair.inbox.wait_snapshot_begun();
        pair.proxy.swallow(&[Way::Back]);
        drop(release);
        wait_until("the receiver closing the connection", || pair.receiver.stats().admitted == 2);
        pair.proxy.heal();
        let told = running.get().map_err(|error| match error {
            SnapshotSendError::Refused(refusal) => refusal,
            error => panic!("the answer is lost: {error:?}"),
        });
        assert_eq!((told, pair.resumptions(), pair.inbox.snapshots_begun()), (answer, 1, 1));
    }
}

#[test]
fn a_snapshot_continues_on_a_new_reverse_connection() {
    let options = options().idle_timeout(Duration::from_millis(1500)); // requests travel with signs of life
    let ((sender, _), (receiver, inbox)) = (tcp_member(1, options.clone()), tcp_member(2, options));
    let proxy = Proxy::to(sender.local_addrs()[0]);
    sender.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    receiver.add_peer(1, &[proxy.url()]).expect("a good url");
    wait_until("a reverse lane", || sender.active_since(2).is_some());
    let pair = Pair { sender, receiver, inbox, proxy };
    let running = pair.begin_slowly();
    pair.proxy.cut(); // also the lane on which the sender requests connections
    pair.sender.set_snapshot_bandwidth(None);
    running.get().expect("the snapshot is resumed");
    pair.inbox.assert_only_snapshot(&random_bytes(MIB));
}

#[test]
fn a_new_snapshot_ends_the_wait_for_the_former_leader() {
    let (restarted_leader, new_leader) = (1, 3);
    for id in [restarted_leader, new_leader] {
        let pair = Pair::new(&options());
        let _running = pair.begin_slowly();
        pair.sender.stop();
        let (leader, _) = tcp_member(id, options());
        leader.add_peer(2, &[url(&pair.receiver)]).expect("a good url");
        let running = begin_random(&leader, MIB);
        pair.inbox.wait_broken_snapshot();
        running.get().expect("accepted");
    }
}

#[test]
fn a_concurrent_snapshot_of_another_peer_leaves_one_resumable() {
    let pair = Pair::new(&options().concurrent_snapshots(true));
    let running = pair.begin_slowly();
    let (other, _) = tcp_member(3, options());
    other.add_peer(2, &[url(&pair.receiver)]).expect("a good url");
    begin_random(&other, MIB).get().expect("accepted");
    pair.proxy.cut();
    wait_until("a resumption", || pair.resumptions() == 1);
    pair.sender.set_snapshot_bandwidth(None);
    running.get().expect("the snapshot is resumed");
}

#[test]
fn a_dead_or_restarted_receiver_is_reported_without_the_grace_time() {
    for restarts in [false, true] {
        let pair = Pair::new(&options());
        let running = pair.begin_slowly();
        let (restarted, inbox) = tcp_member(2, options());
        let address = if restarts { url(&restarted) } else { NOWHERE.into() };
        pair.sender.update_peer(2, &[address]).expect("known");
        pair.receiver.stop();
        assert_lost(&running);
        assert_eq!(inbox.snapshots_begun(), 0);
    }
}

#[test]
fn a_sender_that_is_no_longer_admitted_cannot_resume() {
    let pair = Pair::new(&options());
    let running = pair.begin_slowly();
    *pair.inbox.admit.lock() = Box::new(|_| Err(Refusal::Removed));
    pair.proxy.cut();
    assert_lost(&running);
    assert_eq!(pair.resumptions(), 0);
}

#[test]
fn removing_the_peer_ends_the_grace_time_on_both_sides() {
    let pair = Pair::new(&options());
    let running = pair.begin_slowly();
    pair.disconnect();
    pair.sender.remove_peer(2);
    assert_matches!(running.get(), Err(SnapshotSendError::PeerRemoved));
    pair.receiver.remove_peer(1);
    pair.inbox.wait_broken_snapshot();
}

#[test]
fn stopping_ends_the_grace_time_on_both_sides() {
    let pair = Pair::new(&options());
    let running = pair.begin_slowly();
    pair.disconnect();
    pair.sender.stop();
    assert_matches!(running.get(), Err(SnapshotSendError::Stopped));
    pair.receiver.stop();
    pair.inbox.wait_broken_snapshot();
}

#[test]
fn both_sides_give_up_after_the_grace_time() {
    let grace = Duration::from_millis(500);
    let pair = Pair::new(&options().snapshot_grace(grace).idle_timeout(3 * grace));
    let running = pair.begin_slowly();
    let broken_at = Instant::now();
    pair.proxy.cut_each_after(Way::There, 0);
    assert_lost(&running);
    assert!(broken_at.elapsed() >= grace, "the sender gave up early");
    pair.inbox.wait_broken_snapshot();
}

#[test]
fn connections_that_never_carry_a_chunk_are_given_up() {
    let pair = Pair::new(&options().snapshot_timeout(Duration::from_millis(500)));
    pair.proxy.cut_each_after(Way::There, MIB / 16);
    // Content that ends could fit into the sockets' buffers, and the sender would then wait for an answer.
    assert_lost(&begin_snapshot(&pair.sender, UNKNOWN_LEN, io::repeat(7)));
}

#[test]
fn the_receiver_does_not_wait_for_content_that_has_failed() {
    let pair = Pair::new(&options());
    let result = begin_snapshot(&pair.sender, 1, io::empty()).get();
    assert!(matches!(result, Err(SnapshotSendError::WrongLength { .. })), "{result:?}");
    pair.inbox.wait_broken_snapshot();
}

#[test]
fn a_handler_that_panics_fails_its_snapshot_only() {
    let pair = Pair::new(&options());
    *pair.inbox.after_snapshot.lock() = Box::new(|| std::panic::resume_unwind(Box::new("a bug")));
    assert_lost(&begin_random(&pair.sender, 1));
    *pair.inbox.after_snapshot.lock() = Box::new(|| Ok(()));
    begin_random(&pair.sender, 1).get().expect("accepted");
}

#[test]
fn content_that_hangs_does_not_hold_back_the_outcome() {
    let pair = Pair::new(&options());
    *pair.inbox.before_snapshot.lock() = Box::new(|| Err(Refusal::Stopping));
    let (_release, content) = blocked();
    let result = begin_snapshot(&pair.sender, UNKNOWN_LEN, content).get();
    assert!(matches!(result, Err(SnapshotSendError::Refused(Refusal::Stopping))), "{result:?}");
    let next = begin_random(&pair.sender, 1).get();
    assert!(matches!(next, Err(SnapshotSendError::Busy)), "hanging reads pile up: {next:?}");
}
