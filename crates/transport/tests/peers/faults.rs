//! Two members with a faulty network between them: the guarantees of a lane still hold.

use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_transport::{
    Envelope, Lane, Shed, SnapshotSendError, TcpOptions, TcpTransport, Transport,
};
use parking_lot::Mutex;

use crate::common::content::{UNKNOWN_LEN, begin_snapshot};
use crate::common::proxy::{Proxy, Way};
use crate::common::{
    BOUND, Event, HOUR, Outcome, Recorder, envelope, returns, tcp_member, wait_until,
    without_timeouts,
};

const IDLE: Duration = Duration::from_millis(500);
/// For tests in which a connection must survive large frames, whose checksums are slow in a debug build.
const LONG_IDLE: Duration = Duration::from_millis(1500);

/// How many envelopes `send_while` sends: so many bursts of this length.
const BURSTS: u32 = 60;
const BURST_LEN: u32 = 50;

/// Snapshots are not resumed here, so that each break shows. `resume.rs` tests the default.
fn options() -> TcpOptions {
    TcpOptions::new()
        .backoff(Duration::from_millis(5), Duration::from_millis(20))
        .handshake_timeout(4 * IDLE)
        .idle_timeout(IDLE)
        .write_timeout(IDLE)
        .snapshot_grace(Duration::ZERO)
}

/// Member 1 reaches member 2 through a proxy. Member 2 does not dial.
struct Pair {
    one: TcpTransport,
    first: Arc<Recorder>,
    two: TcpTransport,
    second: Arc<Recorder>,
    proxy: Proxy,
}

impl Pair {
    fn new(options: &TcpOptions) -> Self {
        let member = |id| tcp_member(id, options.clone());
        let ((one, first), (two, second)) = (member(1), member(2));
        let proxy = Proxy::to(two.local_addrs()[0]);
        one.add_peer(2, &[proxy.url()]).expect("a good url");
        let pair = Self { one, first, two, second, proxy };
        pair.connected();
        pair
    }

    fn connected(&self) {
        wait_until("connecting", || self.one.active_since(2).is_some());
    }

    /// Sends a message until it arrives.
    fn gets_through(&self, what: &'static str) {
        wait_until(what, || {
            for lane in Lane::ALL {
                self.one.send(vec![envelope(2, lane, what)]);
            }
            Lane::ALL.iter().all(|lane| self.second.heads(*lane).iter().any(|head| head == what))
        });
    }

    fn begin_snapshot(&self, len: u64, content: impl Read + Send + 'static) -> Outcome {
        begin_snapshot(&self.one, len, content)
    }
}

/// The envelope `number`, whose content is derived from the number.
fn numbered(number: u32, lane: Lane) -> Envelope {
    let payload = Bytes::from(vec![number as u8; number as usize * 31 % 3000]);
    Envelope { payloads: vec![payload], ..envelope(2, lane, number.to_be_bytes().to_vec()) }
}

/// Checks that the received envelopes of each lane are intact and in order, and returns their number. `seed` is for the
/// report.
#[track_caller]
fn intact_and_in_order(events: &[Event], seed: u64) -> usize {
    let mut last = [None; 2];
    let mut count = 0;
    for event in events {
        let Event::Received { lane, head, payloads, .. } = event else { continue };
        let Ok(number) = <[u8; 4]>::try_from(&head[..]).map(u32::from_be_bytes) else { continue };
        assert_eq!(payloads, &numbered(number, *lane).payloads, "{number}, seed {seed}");
        let before = last[*lane as usize].replace(number);
        assert!(before < Some(number), "{number} after {before:?} on {lane:?}, seed {seed}");
        count += 1;
    }
    count
}

/// Sends numbered envelopes on both lanes, and calls `inject_fault` now and then.
fn send_while(
    pair: &Pair,
    rng: &mut fastrand::Rng,
    mut inject_fault: impl FnMut(&mut fastrand::Rng),
) {
    for burst in 0..BURSTS {
        let numbers = burst * BURST_LEN..(burst + 1) * BURST_LEN;
        pair.one.send(numbers.map(|n| numbered(n, Lane::ALL[n as usize % 2])).collect());
        if burst % 4 == 1 {
            inject_fault(rng);
        }
        std::thread::sleep(Duration::from_micros(rng.u64(0..4000)));
    }
}

/// The counters show that every envelope was sent or dropped.
fn all_are_accounted_for(pair: &Pair, given: u64) {
    wait_until("accounting for all", || {
        let stats = pair.one.stats().peers[&2].clone();
        stats.sent_frames + stats.dropped == given
    });
}

#[test]
fn through_cuts_what_arrives_is_in_order_and_nothing_twice() {
    let seed = fastrand::u64(..);
    let mut rng = fastrand::Rng::with_seed(seed);
    let pair = Pair::new(&options());
    let connects = || pair.one.stats().peers[&2].connects;
    let mut at_last_cut = 0;
    send_while(&pair, &mut rng, |_| {
        wait_until("a new connection", || connects() > at_last_cut);
        at_last_cut = connects();
        pair.proxy.cut();
    });
    all_are_accounted_for(&pair, (BURSTS * BURST_LEN).into());
    pair.gets_through("the end");
    let count = intact_and_in_order(&pair.second.events(), seed);
    assert!(count > 0, "seed {seed}");
    assert!(connects() > 4, "it was cut again and again, seed {seed}");
}

/// TCP's own checksum misses one error in 65,536.
#[test]
fn a_flipped_bit_ends_the_connection_and_never_reaches_the_handler() {
    let seed = fastrand::u64(..);
    let mut rng = fastrand::Rng::with_seed(seed);
    let pair = Pair::new(&options());
    send_while(&pair, &mut rng, |rng| {
        if pair.proxy.has_flipped() {
            pair.proxy.flip(Way::There, rng.usize(0..60_000));
        }
    });
    wait_until("all has flipped", || {
        pair.one.send(vec![envelope(2, Lane::Append, vec![0; 5000])]);
        pair.proxy.has_flipped()
    });
    pair.gets_through("the end");
    assert!(intact_and_in_order(&pair.second.events(), seed) > 0, "seed {seed}");
    let faults = pair.two.stats().faults;
    assert!(faults.values().sum::<u64>() > 0, "{faults:?}, seed {seed}");
}

/// Only signs of life and refusals go this way. Their checksums are verified, too.
#[test]
fn a_flipped_bit_on_the_way_back_is_noticed_too() {
    let pair = Pair::new(&options());
    pair.proxy.flip(Way::Back, 5);
    pair.first.wait_unreachable(2);
    wait_until("counting", || pair.one.stats().faults.values().sum::<u64>() > 0);
    pair.gets_through("the end");
}

/// An unplugged cable: no side is told, so both must notice it.
#[test]
fn a_half_open_connection_is_given_up_by_both_sides() {
    let pair = Pair::new(&options());
    wait_until("both lanes", || pair.two.stats().admitted == 2);
    pair.proxy.swallow(&[Way::There, Way::Back]);
    pair.first.wait_unreachable(2);
    wait_until("the dialler gives up", || pair.one.active_since(2).is_none());
    wait_until("the acceptor gives up", || pair.two.stats().admitted == 0);
    pair.proxy.heal();
    pair.gets_through("after it");
}

/// A cable that fails in one direction: without answers, a sender cannot know whether its messages arrive.
#[test]
fn silence_one_way_is_noticed_by_the_dialler_either_way() {
    for way in [Way::There, Way::Back] {
        let pair = Pair::new(&options());
        pair.proxy.swallow(&[way]);
        pair.first.wait_unreachable(2);
        wait_until("giving up", || pair.one.active_since(2).is_none());
        pair.proxy.heal();
        pair.gets_through("after it");
    }
}

#[test]
fn a_blocked_write_ends_when_the_keepalives_stop() {
    let pair = Pair::new(&options().write_timeout(HOUR));
    pair.gets_through("before it");
    let dropped = || pair.one.stats().peers[&2].dropped;
    let before = dropped();
    pair.proxy.swallow(&[Way::Back]);
    pair.proxy.stall(Way::There);

    let payloads = vec![Bytes::from(vec![1; 12 << 20])]; // more than the sockets hold
    pair.one.send(vec![Envelope { payloads, ..envelope(2, Lane::Append, "bulk") }]);
    wait_until("giving up the dead connection (O54)", || dropped() > before);
}

/// A frame that takes longer than the idle timeout does not count as silence, on either side.
#[test]
fn a_slow_link_is_not_a_dead_one() {
    let pair = Pair::new(&options().idle_timeout(LONG_IDLE).write_timeout(BOUND));
    wait_until("both lanes", || pair.one.stats().peers[&2].connects == 2);
    pair.proxy.rate(256 << 10);
    pair.proxy.delay(Duration::from_millis(1));
    let start = Instant::now();
    let bulk = Bytes::from(vec![7; 1 << 20]);
    pair.one.send(vec![Envelope { payloads: vec![bulk], ..envelope(2, Lane::Append, "bulk") }]);
    pair.one.send(vec![envelope(2, Lane::Message, "heartbeat")]);
    pair.second.wait_received(1);
    assert_eq!(pair.second.heads(Lane::Message), ["heartbeat"], "it does not wait for the bulk");
    pair.second.wait_received(2);
    assert!(start.elapsed() > 2 * LONG_IDLE, "too fast to mean anything: {:?}", start.elapsed());
    let stats = pair.one.stats().peers[&2].clone();
    assert_eq!((stats.connects, stats.dropped), (2, 0), "without a break");
}

/// A receiver that reads nothing but keeps the connection: memory and the duration of `send` stay bounded.
#[test]
fn a_receiver_that_reads_no_more_costs_no_more_than_a_queue() {
    const SENT: u64 = 1000;
    const BATCH: usize = 10;
    let flood = |options: TcpOptions| {
        let pair = Pair::new(&options.queue(64, 1 << 20).max_frame(64 << 10));
        wait_until("both lanes", || pair.one.stats().peers[&2].connects >= 2);
        pair.proxy.stall(Way::There);
        let pair = returns("sending", move || {
            let payload = Bytes::from(vec![1; 60 << 10]);
            for _ in 0..SENT / BATCH as u64 {
                let payloads = vec![payload.clone()];
                let bulk = Envelope { payloads, ..envelope(2, Lane::Append, "bulk") };
                pair.one.send(vec![bulk; BATCH]);
                std::thread::sleep(Duration::from_millis(2)); // lets the socket take as much as it can
            }
            pair
        });
        pair.first.wait_unreachable(2);
        assert!(pair.one.stats().peers[&2].dropped > SENT / 2);
        pair
    };

    flood(without_timeouts(options())).proxy.heal(); // here a `send` that waited for the socket would hang
    let pair = flood(options().write_timeout(IDLE / 5));
    all_are_accounted_for(&pair, SENT);
    pair.proxy.heal();
    pair.gets_through("after it");
}

/// When a connection breaks, messages on it are lost. The peer would reject the appends behind them, and the owner
/// sends all of them again. But messages that the owner does not repeat must still arrive.
#[test]
fn appends_behind_a_gap_are_not_sent() {
    let pair = Pair::new(&without_timeouts(options()));
    wait_until("both lanes", || pair.two.stats().admitted == 2);
    pair.proxy.stall(Way::There);
    let append = |number: u32| Envelope {
        payloads: vec![Bytes::from(vec![1; 64 << 10])],
        ..envelope(2, Lane::Append, number.to_be_bytes().to_vec())
    };

    pair.one.send((0..400).map(append).collect());
    let forward = envelope(2, Lane::Append, "forward");
    pair.one.send(vec![Envelope { shed: Shed::Last, ..forward }]);
    wait_until("sending some", || pair.one.stats().peers[&2].sent_frames > 0);
    pair.proxy.heal();
    pair.gets_through("after it");
    let heads = pair.second.heads(Lane::Append);
    let numbers = heads.iter().filter_map(|head| <[u8; 4]>::try_from(&head[..]).ok());
    let behind_a_gap = numbers.zip(0u32..).filter(|(head, n)| *head != n.to_be_bytes()).count();
    assert_eq!(behind_a_gap, 0, "appends arrived behind a gap");
    assert!(heads.iter().any(|head| head == "forward"), "a forwarded proposal was dropped");
}

/// Returns bytes for ever, slowly, and counts the calls.
#[derive(Clone, Default)]
struct Endless(Arc<AtomicU64>);

impl Endless {
    fn wait_until_partly_read(&self, running: &Outcome) {
        wait_until("sending some of it", || {
            running.assert_pending();
            self.0.load(Ordering::Relaxed) > 64
        });
    }
}

impl Read for Endless {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        std::thread::sleep(Duration::from_millis(1));
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(buffer.len().min(64 << 10))
    }
}

fn broken_snapshots(pair: &Pair) -> usize {
    let events = pair.second.events();
    events.iter().filter(|event| matches!(event, Event::BrokenSnapshot { .. })).count()
}

#[test]
fn a_snapshot_torn_or_damaged_on_its_way_is_not_accepted_and_the_next_one_is() {
    let pair = Pair::new(&options().idle_timeout(LONG_IDLE));
    let content = Endless::default();
    let running = pair.begin_snapshot(UNKNOWN_LEN, content.clone());
    content.wait_until_partly_read(&running);
    pair.proxy.cut();
    let result = running.get();
    let (lost, refused) = (
        matches!(result, Err(SnapshotSendError::Lost(_))),
        matches!(result, Err(SnapshotSendError::Refused(_))), // the receiver got half a frame and answered it
    );
    assert!(lost || refused, "{result:?}");
    assert_only_whole_snapshots_arrive(&pair);

    for after in [0, 100, 1 << 20, 2_500_000] {
        // A new pair, or the bit could be among the last bytes of an earlier, refused snapshot.
        let pair = Pair::new(&options().idle_timeout(LONG_IDLE));
        pair.gets_through("all lanes are connected");
        let repairs = || {
            let stats = &pair.one.stats().peers[&2];
            stats.connects + stats.snapshots_resumed
        };
        let before = repairs();
        pair.proxy.flip(Way::There, after);
        let result = pair.begin_snapshot(3 << 20, Cursor::new(vec![9; 3 << 20])).get();
        // The transfer may have resumed, or the bit may have been on a lane's connection.
        wait_until("the damage is noticed", || result.is_err() || repairs() > before);
        assert!(pair.proxy.has_flipped(), "after {after}: {result:?}");
        assert_only_whole_snapshots_arrive(&pair);
    }
}

fn assert_only_whole_snapshots_arrive(pair: &Pair) {
    wait_until("one that is whole", || {
        pair.begin_snapshot(3 << 20, Cursor::new(vec![9; 3 << 20])).get().is_ok()
    });
    let whole = |event: &Event| match event {
        Event::Snapshot { content, .. } => Some(content == &vec![9; 3 << 20]),
        _ => None,
    };
    assert!(pair.second.events().iter().filter_map(whole).all(|whole| whole));
}

/// Raft sends nothing to a follower while a snapshot is being sent to it.
#[test]
fn a_receiver_that_vanishes_under_a_snapshot_is_noticed_soon() {
    let pair = Pair::new(&options().idle_timeout(LONG_IDLE).snapshot_timeout(HOUR));
    let content = Endless::default();
    let running = pair.begin_snapshot(UNKNOWN_LEN, content.clone());
    content.wait_until_partly_read(&running);
    pair.proxy.swallow(&[Way::There, Way::Back]);
    let result = running.get();
    assert!(matches!(result, Err(SnapshotSendError::Lost(_))), "{result:?}");
    wait_until("the receiver notices", || broken_snapshots(&pair) == 1);
    pair.proxy.heal();

    // The same at the end, when everything is sent and only the answer is missing.
    let (arrive, arrived) = sync_channel(0);
    let (release, held) = sync_channel::<()>(0);
    let (arrive, held) = (Mutex::new(arrive), Mutex::new(held));
    *pair.second.after_snapshot.lock() = Box::new(move || {
        let _ = arrive.lock().send(());
        let _ = held.lock().recv();
        Ok(())
    });
    let running = pair.begin_snapshot(3, Cursor::new(b"abc"));
    arrived.recv_timeout(BOUND).expect("all of it arrives");
    pair.proxy.swallow(&[Way::There, Way::Back]);
    let result = running.get();
    assert!(matches!(result, Err(SnapshotSendError::Lost(_))), "{result:?}");
    drop(release);
}

/// A slow disk is allowed, because the receiver sends signs of life meanwhile.
#[test]
fn a_receiver_that_stores_slowly_is_waited_for() {
    let pair = Pair::new(&options());
    let slow = || {
        std::thread::sleep(4 * IDLE);
        Ok(())
    };
    *pair.second.before_snapshot.lock() = Box::new(slow);
    *pair.second.after_snapshot.lock() = Box::new(slow);
    // More than the buffers on the way can hold, so that the sender has to wait before most of it is sent.
    let len = 24 << 20;
    pair.begin_snapshot(len, io::repeat(3).take(len)).get().expect("it was only slow");
}

/// A slow disk of the sender is allowed too, because the sender pings meanwhile.
#[test]
fn a_sender_that_reads_its_content_slowly_is_waited_for() {
    let pair = Pair::new(&options());
    pair.begin_snapshot(3 << 20, SlowSecondRead(0).take(3 << 20)).get().expect("it was only slow");
}

/// A slow sender is not awaited for ever, because a snapshot without progress keeps others from being sent.
#[test]
fn a_sender_that_only_pings_is_given_up() {
    let pair = Pair::new(&options().snapshot_timeout(IDLE));
    let result = pair.begin_snapshot(3 << 20, SlowSecondRead(0).take(3 << 20)).get();
    assert!(result.is_err(), "it took four times as long as it may");
    wait_until("the receiver gives up", || broken_snapshots(&pair) == 1);
    assert!(pair.two.stats().faults.contains_key("timeout"));
}

/// Content whose second part is slow.
struct SlowSecondRead(usize);

impl Read for SlowSecondRead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0 += 1;
        std::thread::sleep(if self.0 == 2 { 4 * IDLE } else { Duration::ZERO });
        Ok(buffer.len().min(1 << 20))
    }
}

/// Each connection has one megabyte per second, and sixteen megabytes are queued.
#[test]
fn heartbeats_pass_a_full_append_lane_over_a_slow_network() {
    const APPENDS: usize = 16;
    const HEARTBEATS: usize = 20;
    let pair = Pair::new(&options());
    pair.proxy.rate(1 << 20);
    let bulk = Bytes::from(vec![7; 1 << 20]);
    let payloads = vec![bulk];
    let append = Envelope { payloads, ..envelope(2, Lane::Append, "bulk") };
    pair.one.send(vec![append; APPENDS]);
    for number in 0..HEARTBEATS as u8 {
        let heartbeat = envelope(2, Lane::Message, vec![number]);
        pair.one.send(vec![Envelope { shed: Shed::First, ..heartbeat }]);
    }
    wait_until("all heartbeats", || pair.second.heads(Lane::Message).len() == HEARTBEATS);
    assert!(pair.second.heads(Lane::Append).len() < APPENDS, "the bulk took its time");
}
