//! The frames of snapshots, against golden bytes and a second implementation.

use std::assert_matches;
use std::io;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use oarlock_transport::{Refusal, SnapshotSendError, TcpOptions, TcpTransport, Transport};

use crate::common::content::{MIB, UNKNOWN_LEN, begin_snapshot};
use crate::common::raw::{
    Greeting, Key, PING, Raw, SNAPSHOT_ACCEPTED, SNAPSHOT_CHUNK, SNAPSHOT_END, SNAPSHOT_RECEIVED,
    SNAPSHOT_RESUME, SNAPSHOT_START, code, frame, purpose,
};
use crate::common::{
    CLUSTER, Event, HOUR, tcp_member, wait_until, with_growing_timeout, without_timeouts,
};

const TRANSFER_ID: u64 = 0x0102_0304_0506_0708;
/// The usual input for checking a CRC-32, which is cbf43926.
const CONTENT: &[u8] = b"123456789";
const LEN: u64 = CONTENT.len() as u64;
/// The length of the content in eight bytes, and its CRC-32.
const DIGEST: &[u8] = b"\0\0\0\0\0\0\0\x09\xcb\xf4\x39\x26";
/// The number of bytes that arrive on the first connection.
const BREAK_AT: usize = 4;
const OFFSET: [u8; 8] = (BREAK_AT as u64).to_be_bytes();

fn start_payload() -> Vec<u8> {
    [LEN.to_be_bytes(), TRANSFER_ID.to_be_bytes()].concat()
}

/// Without signs of life, so that the tests know each frame.
fn options() -> TcpOptions {
    TcpOptions::new().idle_timeout(Duration::from_mins(10))
}

/// The other tests of this file show that the transport writes and reads the frames that `frame` makes of these values.
#[test]
fn the_frames_for_resuming_match_their_golden_bytes() {
    let ability =
        prost::Message::encode_to_vec(&Greeting { resumes_snapshots: true, ..Greeting::default() });
    let first_frame =
        |kind, head: &[u8], payloads: &[&[u8]]| frame(&mut { Key::GREETING }, kind, head, payloads);
    let encoded = [
        ability,
        first_frame(SNAPSHOT_START, b"meta", &[&start_payload()]),
        first_frame(SNAPSHOT_RESUME, &TRANSFER_ID.to_be_bytes(), &[]),
        first_frame(SNAPSHOT_RECEIVED, &OFFSET, &[]),
        first_frame(SNAPSHOT_END, DIGEST, &[]),
    ];
    let hex =
        encoded.map(|bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    let golden = include_str!("../golden/snapshot-resume-1.hex")
        .lines()
        .filter(|line| !line.starts_with('#'));
    assert_eq!(golden.collect::<Vec<_>>(), hex);
}

fn greeting(from: u64, to: u64) -> Greeting {
    Greeting { purpose: purpose::SNAPSHOT, cluster: CLUSTER, from, to, ..Greeting::of_member() }
}

/// Sends the first part of the content as member 1, and waits for its acknowledgement.
fn send_first_part(receiver: &TcpTransport) -> Raw {
    let mut raw = send_start(receiver, 1);
    assert_eq!(raw.next(), (SNAPSHOT_RECEIVED, 0u64.to_be_bytes().into()));
    raw.send(SNAPSHOT_CHUNK, b"", &[&CONTENT[..BREAK_AT]]);
    assert_eq!(raw.next(), (SNAPSHOT_RECEIVED, OFFSET.into()));
    raw
}

fn ask_to_resume(receiver: &TcpTransport, from: u64, transfer_id: u64) -> Raw {
    let mut raw = Raw::admitted(receiver.local_addrs()[0], &greeting(from, 2));
    raw.send(SNAPSHOT_RESUME, &transfer_id.to_be_bytes(), &[]);
    raw
}

fn resume_with(receiver: &TcpTransport, rest: &[u8]) -> Raw {
    let mut raw = ask_to_resume(receiver, 1, TRANSFER_ID);
    assert_eq!(raw.next(), (SNAPSHOT_RECEIVED, OFFSET.into()));
    raw.send(SNAPSHOT_CHUNK, b"", &[rest]);
    assert_eq!(raw.next(), (SNAPSHOT_RECEIVED, LEN.to_be_bytes().into()));
    raw.send(SNAPSHOT_END, DIGEST, &[]);
    raw
}

#[test]
fn only_the_same_peer_with_the_same_id_resumes_a_transfer() {
    let (receiver, inbox) = tcp_member(2, options());
    drop(send_first_part(&receiver));
    let other_peer = 3;
    for (from, transfer_id) in [(other_peer, TRANSFER_ID), (1, TRANSFER_ID + 1)] {
        let mut raw = ask_to_resume(&receiver, from, transfer_id);
        let answer = raw.next();
        assert_eq!(raw.refusal_in(&answer).code, code::REJECTED);
    }
    assert_eq!(resume_with(&receiver, &CONTENT[BREAK_AT..]).next().0, SNAPSHOT_ACCEPTED);
    inbox.assert_only_snapshot(CONTENT);
}

/// Each frame is intact and the length is right, but the second connection continues at the wrong byte.
#[test]
fn the_checksum_covers_the_content_of_all_connections() {
    let (receiver, inbox) = tcp_member(2, options());
    drop(send_first_part(&receiver));
    let raw = resume_with(&receiver, &CONTENT[..CONTENT.len() - BREAK_AT]);
    assert_eq!(raw.refusal().code, code::PROTOCOL);
    inbox.wait_broken_snapshot();
}

/// Member 1, and a listener that it takes for member 2.
fn sender(options: TcpOptions) -> (TcpTransport, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (sender, _) = tcp_member(1, options);
    sender
        .add_peer(2, &[format!("http://{}", listener.local_addr().expect("bound"))])
        .expect("a good url");
    (sender, listener)
}

#[test]
fn the_sender_continues_at_the_offset_that_the_receiver_names() {
    let (sender, listener) = sender(options());
    let running = begin_snapshot(&sender, LEN, CONTENT);
    let mut raw = Raw::accept(&listener, &greeting(2, 1));
    let (kind, start) = raw.next();
    let (head_and_len, transfer_id) = start.split_last_chunk::<8>().expect("an id");
    assert_eq!(
        (kind, head_and_len),
        (SNAPSHOT_START, &[b"meta", &LEN.to_be_bytes()[..]].concat()[..])
    );
    assert_eq!(raw.next(), (SNAPSHOT_CHUNK, CONTENT.into()));

    drop(raw);
    let mut raw = Raw::accept(&listener, &greeting(2, 1));
    assert_eq!(raw.next(), (SNAPSHOT_RESUME, transfer_id.into()));
    raw.send(SNAPSHOT_RECEIVED, &OFFSET, &[]);
    assert_eq!(raw.next(), (SNAPSHOT_CHUNK, CONTENT[BREAK_AT..].into()));
    assert_eq!(raw.next(), (SNAPSHOT_END, DIGEST.into()));
    raw.send(SNAPSHOT_ACCEPTED, b"", &[]);
    running.get().expect("accepted");
}

#[test]
fn the_sender_stops_at_a_full_window() {
    let window = 8 * MIB;
    let (sender, listener) = sender(TcpOptions::new());
    let _running = begin_snapshot(&sender, UNKNOWN_LEN, io::repeat(7));
    let mut raw = Raw::accept(&listener, &greeting(2, 1));
    let mut unacknowledged = 0;
    loop {
        match raw.next() {
            (SNAPSHOT_CHUNK, chunk) => unacknowledged += chunk.len(),
            (PING, _) if unacknowledged >= window => break,
            _ => {}
        }
        assert!(unacknowledged <= window, "the window is exceeded");
    }
}

#[test]
fn the_snapshot_timeout_limits_each_pause_and_not_the_whole_transfer() {
    with_growing_timeout(Duration::from_millis(250), |timeout| {
        let (receiver, _) = tcp_member(2, options().snapshot_timeout(timeout));
        let mut raw = send_first_part(&receiver);
        for byte in CONTENT[BREAK_AT..].chunks(1) {
            std::thread::sleep(timeout / 4);
            let ping = frame(&mut raw.send, PING, b"", &[]);
            let chunk = frame(&mut raw.send, SNAPSHOT_CHUNK, b"", &[byte]);
            raw.write(&[ping, chunk].concat());
            if !matches!(raw.read(), Ok((SNAPSHOT_RECEIVED, _))) {
                return Err("the receiver has given up".into());
            }
        }
        raw.send(SNAPSHOT_END, DIGEST, &[]);
        assert_eq!(raw.next().0, SNAPSHOT_ACCEPTED);
        Ok(())
    });
}

/// A receiver with a slow disk stops reading, so the shorter timeout for writes must not end the transfer.
#[test]
fn a_blocked_write_is_given_up_after_the_snapshot_timeout() {
    let timeout = Duration::from_millis(500);
    let (sender, listener) =
        sender(options().write_timeout(timeout / 25).snapshot_timeout(timeout));
    let start = Instant::now();
    let outcome = begin_snapshot(&sender, 1 << 30, io::repeat(7));
    let _unread = Raw::accept(&listener, &greeting(2, 1));
    let error = outcome.get().expect_err("nothing is read");
    assert!(start.elapsed() >= timeout, "after {:?}: {error}", start.elapsed());
}

#[test]
fn a_blocked_write_is_given_up_when_the_keepalives_stop() {
    let idle = Duration::from_millis(500);
    let (sender, listener) = sender(options().idle_timeout(idle).write_timeout(idle / 25));
    let outcome = begin_snapshot(&sender, 1 << 30, io::repeat(7));
    let _unread = Raw::accept(&listener, &greeting(2, 1));
    assert_matches!(outcome.get(), Err(SnapshotSendError::Lost(_)));
}

fn send_start(receiver: &TcpTransport, from: u64) -> Raw {
    let mut raw = Raw::admitted(receiver.local_addrs()[0], &greeting(from, 2));
    raw.send(SNAPSHOT_START, b"meta", &[&start_payload()]);
    raw
}

/// A handler outlives its connection. Without the limit, a process that claims many ids could start many threads.
#[test]
fn no_more_snapshot_handlers_run_than_connections_are_admitted() {
    let (receiver, inbox) = tcp_member(2, without_timeouts(options()).max_admitted(1));
    let _blocks_the_handler = inbox.before_snapshot.lock();
    let first = send_start(&receiver, 1);
    inbox.wait_snapshot_begun();
    drop(first);
    wait_until("the end of its connection", || receiver.stats().admitted == 0);
    assert_eq!(send_start(&receiver, 3).refusal().code, code::BUSY);
}

/// A sender must not fill the receiver's disk beyond the length that the handler has agreed to.
#[test]
fn a_chunk_beyond_the_declared_length_is_refused_and_never_read() {
    let (receiver, inbox) = tcp_member(2, without_timeouts(options()));
    let mut raw = send_first_part(&receiver);
    raw.send(SNAPSHOT_CHUNK, b"", &[&CONTENT[BREAK_AT - 1..]]);
    assert_eq!(raw.refusal().code, code::PROTOCOL);
    inbox.wait("a read error before the last chunk", |events| {
        let is_broken =
            |event: &Event| matches!(event, Event::BrokenSnapshot { read: ..=BREAK_AT, .. });
        events.iter().any(is_broken)
    });
}

#[test]
fn a_paused_member_receives_no_snapshot() {
    let (receiver, inbox) = tcp_member(2, without_timeouts(options()));
    receiver.pause();
    assert_eq!(send_start(&receiver, 1).refusal().code, code::BUSY);
    assert_eq!(inbox.snapshots_begun(), 0);
}

#[test]
fn a_damaged_chunk_and_a_refused_snapshot_are_counted_by_their_labels() {
    let (receiver, inbox) = tcp_member(2, without_timeouts(options()).snapshot_grace(HOUR));
    let full = || Refusal::rejected("full");
    *inbox.after_snapshot.lock() = Box::new(move || Err(full()));
    let mut raw = send_first_part(&receiver);
    let mut chunk = frame(&mut raw.send, SNAPSHOT_CHUNK, b"", &[&CONTENT[BREAK_AT..]]);
    *chunk.last_mut().expect("bytes") ^= 1;
    raw.write(&chunk);
    wait_until("the count of the fault", || receiver.stats().faults.get("checksum") == Some(&1));
    assert_eq!(resume_with(&receiver, &CONTENT[BREAK_AT..]).refusal().code, code::REJECTED);
    assert_eq!(receiver.stats().refused.get(full().label()), Some(&1));
}
