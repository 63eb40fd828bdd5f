//! C6: snapshots share a bandwidth, which slows nothing else.

use std::io::{self, Read};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_transport::{Identity, Lane, MemNetwork, SnapshotEnvelope, TcpOptions, Transport};

use crate::common::content::{MIB, begin_random, random_bytes};
use crate::common::{CLUSTER, Recorder, envelope, outcome, tcp_member, url, wait_until};

const RECEIVERS: [u64; 2] = [2, 3];
const BYTES_PER_SECOND: u64 = 200_000;

/// Sends half a second's bytes to each receiver at the same time.
fn assert_two_halves_take_a_second(sender: &impl Transport) {
    let (len, start) = (BYTES_PER_SECOND / 2, Instant::now());
    let running = RECEIVERS.map(|to| {
        let (done, outcome) = outcome();
        sender.send_snapshot(
            SnapshotEnvelope::new(to, "meta", len),
            Box::new(io::repeat(7).take(len)),
            done,
        );
        outcome
    });
    for outcome in running.iter() {
        outcome.get().expect("accepted");
    }
    assert!(start.elapsed() >= Duration::from_millis(950), "too fast: {:?}", start.elapsed());
}

#[test]
fn all_snapshots_share_one_bandwidth() {
    let (sender, _) =
        tcp_member(1, TcpOptions::new().snapshot_bandwidth(NonZeroU64::new(BYTES_PER_SECOND)));
    let _receivers = RECEIVERS.map(|id| {
        let (receiver, _) = tcp_member(id, TcpOptions::new());
        sender.add_peer(id, &[url(&receiver)]).expect("a good url");
        receiver
    });
    assert_two_halves_take_a_second(&sender);
}

#[test]
fn the_in_memory_network_has_a_bandwidth_too() {
    let network = MemNetwork::new(0);
    let start = |id| {
        let endpoint = Arc::new(network.endpoint(Identity::new(id, CLUSTER)));
        endpoint.start(Recorder::new());
        endpoint
    };
    let (sender, _receivers) = (start(1), RECEIVERS.map(start));
    for id in RECEIVERS.iter() {
        sender.add_peer(*id, &[]).expect("a good peer");
    }
    assert!(sender.set_snapshot_bandwidth(NonZeroU64::new(BYTES_PER_SECOND)), "`Arc` forwards it");
    assert_two_halves_take_a_second(&sender);
}

/// Three snapshots share one byte a second, so each waits longer for its turn than any timeout allows.
#[test]
fn the_lowest_bandwidth_delays_no_message_and_fires_no_timeout() {
    let timeout = Duration::from_millis(1500);
    let options = TcpOptions::new()
        .idle_timeout(timeout)
        .snapshot_timeout(timeout)
        .snapshot_grace(Duration::ZERO);
    let (sender, _) = tcp_member(1, options.clone().snapshot_bandwidth(Some(NonZeroU64::MIN)));

    let receivers = [2, 3, 4].map(|id| {
        let (receiver, inbox) = tcp_member(id, options.clone());
        sender.add_peer(id, &[url(&receiver)]).expect("a good url");
        let (done, outcome) = outcome();
        let content = Box::new(io::Cursor::new(random_bytes(MIB)));
        sender.send_snapshot(SnapshotEnvelope::new(id, "meta", MIB as u64), content, done);
        (id, receiver, inbox, outcome)
    });

    std::thread::sleep(2 * timeout);
    for (id, receiver, inbox, _) in &receivers {
        wait_until("a heartbeat", || {
            sender.send(vec![envelope(*id, Lane::Message, vec![0; 1000])]);
            !inbox.heads(Lane::Message).is_empty()
        });
        assert_eq!(receiver.stats().peers[&1].snapshots_received, 0, "the limit holds");
    }

    assert!(sender.set_snapshot_bandwidth(None));
    for (_, _, inbox, outcome) in &receivers {
        outcome.get().expect("no timeout has fired");
        inbox.assert_only_snapshot(&random_bytes(MIB));
    }
    begin_random(&sender, MIB).get().expect("the next snapshot has no limit either");
}
