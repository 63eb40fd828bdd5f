//! O25: handlers and sources with natural mistakes deliver no part of a snapshot, over TCP or in memory.

use std::io::{self, IoSliceMut, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_transport::{Identity, MemNetwork, SnapshotSendError, TcpOptions, Transport};

use crate::common::content::{MIB, UNKNOWN_LEN, begin_snapshot, blocked};
use crate::common::{CLUSTER, Event, Load, Recorder, tcp_member, url, wait_until};

const READS_ONCE: Load = |len, content, stored| {
    stored.resize(len.min(4 * MIB as u64) as usize + 1, 0);
    content.read(stored).map(|count| stored.truncate(count))
};

const READS_TWO_SLICES: Load = |len, content, stored| {
    stored.resize(len as usize + 1, 0);
    let (head, body) = stored.split_at_mut(8);
    let count = content.read_vectored(&mut [IoSliceMut::new(head), IoSliceMut::new(body)])?;
    stored.truncate(count);
    Ok(())
};

const READS_EXACTLY: Load = |len, content, stored| {
    stored.resize(len as usize, 0);
    content.read_exact(stored)
};

const IGNORES_ERRORS: Load = |_, content, stored| content.read_to_end(stored).map(drop).or(Ok(()));

struct Pair {
    sender: Arc<dyn Transport>,
    receiver: Arc<dyn Transport>,
    inbox: Arc<Recorder>,
}

impl Pair {
    fn over_tcp() -> Self {
        let (sender, _) = tcp_member(1, TcpOptions::new());
        let (receiver, inbox) = tcp_member(2, TcpOptions::new());
        sender.add_peer(2, &[url(&receiver)]).expect("a good peer");
        Self { sender: Arc::new(sender), receiver: Arc::new(receiver), inbox }
    }

    fn in_memory() -> Self {
        let network = MemNetwork::new(1);
        let [sender, receiver] = [1, 2].map(|id| network.endpoint(Identity::new(id, CLUSTER)));
        let inbox = Recorder::new();
        sender.start(Recorder::new());
        receiver.start(inbox.clone());
        sender.add_peer(2, &[]).expect("a good peer");
        Self { sender: Arc::new(sender), receiver: Arc::new(receiver), inbox }
    }

    fn both(load: Load) -> [Self; 2] {
        let pairs = [Self::over_tcp(), Self::in_memory()];
        for pair in &pairs {
            *pair.inbox.load.lock() = Some(load);
        }
        pairs
    }

    fn send(&self, len: u64, content: impl Read + Send + 'static) -> Result<(), SnapshotSendError> {
        begin_snapshot(&self.sender, len, content).get()
    }

    /// The lengths of the snapshots that the handler has stored.
    fn stored(&self) -> Vec<usize> {
        let lengths = self.inbox.events().into_iter().filter_map(|event| match event {
            Event::Snapshot { content, .. } => Some(content.len()),
            _ => None,
        });
        lengths.collect()
    }
}

fn sevens(len: usize) -> impl Read + Send {
    io::repeat(7).take(len as u64)
}

struct Failing(io::ErrorKind);

impl Read for Failing {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(self.0.into())
    }
}

#[test]
fn one_read_gets_the_announced_length_although_the_source_stays_open() {
    for pair in [READS_ONCE, READS_TWO_SLICES].into_iter().flat_map(Pair::both) {
        let (_release, open) = blocked();
        let content = sevens(MIB).chain(sevens(2 * MIB)).chain(open);
        pair.send(3 * MIB as u64, content).expect("accepted");
        assert_eq!(pair.stored(), [3 * MIB], "O25");
    }
}

#[test]
fn a_source_that_stays_open_may_time_out_after_its_content() {
    for pair in Pair::both(READS_EXACTLY) {
        // On a busy machine, the source's error may overtake the handler's answer.
        let content = || sevens(5).chain(Failing(io::ErrorKind::WouldBlock));
        wait_until("an accepted snapshot", || pair.send(5, content()).is_ok());
    }
}

#[test]
fn a_read_of_unknown_length_returns_what_has_arrived() {
    let pair = Pair::in_memory();
    *pair.inbox.load.lock() = Some(READS_ONCE);
    let (_release, open) = blocked();
    pair.send(UNKNOWN_LEN, sevens(5).chain(open)).expect("the handler needs no more");
    assert_eq!(pair.stored(), [5]);
}

#[test]
fn a_handler_that_ignores_a_read_error_has_refused_the_snapshot() {
    for len in [4 * MIB as u64, UNKNOWN_LEN] {
        for pair in Pair::both(IGNORES_ERRORS) {
            let result = pair.send(len, sevens(2 * MIB).chain(Failing(io::ErrorKind::Other)));
            assert!(matches!(result, Err(SnapshotSendError::Content(_))), "O25: {result:?}");

            let counts = || {
                let stats = pair.receiver.stats().peers.remove(&1).unwrap_or_default();
                (stats.snapshots_received, stats.snapshots_refused)
            };
            wait_until("the handler's return", || counts() != (0, 0));
            assert_eq!(counts(), (0, 1), "O25");
        }
    }
}

/// Returns `false` if the machine was so busy that the transport may have stopped waiting for the extra byte.
fn assert_longer_source_is_refused(pair: &Pair, len: usize) -> bool {
    *pair.inbox.load.lock() = Some(READS_EXACTLY);
    let started = Instant::now();
    let (release, pause) = blocked();
    let content = sevens(len).chain(pause).chain(sevens(1));
    let running = begin_snapshot(&pair.sender, len as u64, content);
    std::thread::sleep(Duration::from_millis(50)); // the handler would have time to return
    drop(release);

    let result = running.get();
    let is_refused =
        matches!(result, Err(SnapshotSendError::WrongLength { .. })) && pair.stored().is_empty();
    assert!(is_refused || started.elapsed() >= Duration::from_millis(500), "O25: {result:?}");
    is_refused
}

#[test]
fn a_source_that_is_longer_than_announced_is_not_stored() {
    for len in [0, 5, MIB] {
        for pair in [Pair::over_tcp, Pair::in_memory] {
            wait_until("a refusal (O25)", || assert_longer_source_is_refused(&pair(), len));
        }
    }
}

#[test]
fn a_source_that_panics_is_named_as_the_cause() {
    struct Panicking;
    impl Read for Panicking {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            std::panic::resume_unwind(Box::new("a reader's bug"))
        }
    }
    for len in [5, 6] {
        for pair in Pair::both(READS_EXACTLY) {
            let result = pair.send(len, sevens(5).chain(Panicking));
            assert!(matches!(result, Err(SnapshotSendError::Content(_))), "{result:?}");
        }
    }
}
