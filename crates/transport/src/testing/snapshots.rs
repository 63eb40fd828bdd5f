//! Checks the content and the outcome of snapshots.

use std::io::{self, Cursor, Read};
use std::thread;

use super::member::{
    POLL_INTERVAL, RECEIVER, SENDER, SNAPSHOT_HEAD, Snapshot, UNKNOWN_MEMBER, connected_pair,
};
use super::{Check, TransportFixture};
use crate::{Refusal, SnapshotEnvelope, SnapshotSendError, Transport};

/// More than a usual chunk, and no multiple of one.
const LARGE: u64 = (1 << 20) + 7;
const SMALL: u64 = 1000;

pub(super) fn checks<F: TransportFixture>() -> Vec<Check<F>> {
    vec![
        Check::new("snapshots arrive whole", snapshots_arrive_whole),
        Check::new("the length may be unknown", the_length_may_be_unknown),
        Check::new("bad content never looks complete", bad_content_never_looks_complete),
        Check::new("the outcome is the receiver's answer", the_outcome_is_the_receivers_answer),
        Check::new("every snapshot has an outcome", every_snapshot_has_an_outcome),
        Check::new("envelopes pass a snapshot", envelopes_pass_a_snapshot),
    ]
}

/// Bytes that depend only on `len`.
fn content(len: u64) -> Cursor<Vec<u8>> {
    let mut bytes = vec![0; len as usize];
    fastrand::Rng::with_seed(len).fill(&mut bytes);
    Cursor::new(bytes)
}

struct Unreadable;

impl Read for Unreadable {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("a bad sector"))
    }
}

/// Returns bytes for ever, slowly.
struct Endless;

impl Read for Endless {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        thread::sleep(POLL_INTERVAL);
        io::repeat(0).take(16 << 10).read(buffer)
    }
}

fn assert_all_sizes_arrive(fixture: &mut impl TransportFixture, declare: fn(u64) -> u64) {
    let (sender, receiver) = connected_pair(fixture);
    for size in [0, SMALL, LARGE] {
        let len = declare(size);
        sender.send_snapshot(RECEIVER, len, content(size)).wait().expect("a good snapshot failed");
        let sent = Snapshot {
            from: SENDER,
            head: SNAPSHOT_HEAD.into(),
            len,
            content: content(size).into_inner(),
        };
        let arrived = std::mem::take(&mut receiver.state().snapshots);
        assert!(arrived == [sent], "a snapshot of {size} bytes did not arrive once and unchanged");
    }
}

fn snapshots_arrive_whole<F: TransportFixture>(fixture: &mut F) {
    assert_all_sizes_arrive(fixture, |size| size);
}

fn the_length_may_be_unknown<F: TransportFixture>(fixture: &mut F) {
    assert_all_sizes_arrive(fixture, |_| SnapshotEnvelope::UNKNOWN_LEN);
}

fn bad_content_never_looks_complete<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = connected_pair(fixture);
    let unreadable = || Box::new(content(SMALL).chain(Unreadable));
    let cases: [(&str, u64, Box<dyn Read + Send>); 4] = [
        ("too short", SMALL + 1, Box::new(content(SMALL))),
        ("too long", SMALL - 1, Box::new(content(SMALL))),
        ("unreadable", LARGE, unreadable()),
        ("unreadable and of unknown length", SnapshotEnvelope::UNKNOWN_LEN, unreadable()),
    ];
    for (defect, len, content) in cases {
        let result = sender.send_snapshot(RECEIVER, len, content).wait();
        assert!(result.is_err(), "content that is {defect} was reported as delivered");
    }
    sender.send_snapshot(RECEIVER, SMALL, content(SMALL)).wait().expect("a good snapshot failed");
    assert_eq!(receiver.state().snapshots.len(), 1, "bad content ended with `Ok(0)`");
}

fn the_outcome_is_the_receivers_answer<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = connected_pair(fixture);
    let refusal = Refusal::rejected("the disk is full");
    receiver.state().refuses_snapshots = Some(refusal.clone());
    let result = sender.send_snapshot(RECEIVER, SMALL, content(SMALL)).wait();
    let is_told = matches!(&result, Err(SnapshotSendError::Refused(told)) if *told == refusal);
    assert!(is_told, "the receiver refused, but `done` got {result:?}");
}

fn every_snapshot_has_an_outcome<F: TransportFixture>(fixture: &mut F) {
    type Interrupt = fn(sender: &dyn Transport, receiver: &dyn Transport);
    let cases: [(&str, Interrupt); 3] = [
        ("the peer was removed", |sender, _| sender.remove_peer(RECEIVER)),
        ("the sender stopped", |sender, _| sender.stop()),
        ("the receiver stopped", |_, receiver| receiver.stop()),
    ];
    for (event, interrupt) in cases {
        let (sender, receiver) = connected_pair(fixture);
        let to_unknown = sender.send_snapshot(UNKNOWN_MEMBER, 0, io::empty());
        assert!(to_unknown.wait().is_err(), "a snapshot to an unknown peer succeeded");
        let running = sender.send_snapshot(RECEIVER, SnapshotEnvelope::UNKNOWN_LEN, Endless);
        sender.wait_for("a call of `receive_snapshot`", || receiver.state().snapshots_begun > 0);
        interrupt(&*sender.transport, &*receiver.transport);
        assert!(running.wait().is_err(), "a snapshot succeeded although {event}");
        let late = sender.send_snapshot(RECEIVER, 0, io::empty());
        assert!(late.wait().is_err(), "a snapshot began and succeeded after {event}");
        receiver.transport.stop();
        assert!(
            receiver.state().snapshots.is_empty(),
            "the content ended with `Ok(0)` when {event}"
        );
    }
}

fn envelopes_pass_a_snapshot<F: TransportFixture>(fixture: &mut F) {
    let (sender, receiver) = connected_pair(fixture);
    receiver.state().blocks_snapshots = true;
    let running = sender.send_snapshot(RECEIVER, SMALL, content(SMALL));
    sender.wait_for("a call of `receive_snapshot`", || receiver.state().snapshots_begun > 0);
    sender.deliver(&receiver, "beside a snapshot");
    receiver.state().blocks_snapshots = false;
    running.wait().expect("a good snapshot failed");
}
