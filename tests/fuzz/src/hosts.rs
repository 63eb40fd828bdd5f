//! Two hosts without threads, whose messages are changed on their way. The target `records` has Raft's own messages.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host::raftnode::hosted::with_seeded_ids;
use oarlock_host::raftnode::transport::{
    Envelope, Identity, PeerError, PeerInfo, SnapshotDone, SnapshotEnvelope, SnapshotSendError,
    Stats, Transport,
};
use oarlock_host::raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView};
use oarlock_host::{Group, HostBuilder, ManualHost, StateMachine, group_config, grouplog};
use oarlock_wal::testing::SimDisk;
use parking_lot::Mutex;

use super::input::Bytes;
use super::protobuf;

/// The field of a message that holds a message of a node.
const NODE_MESSAGE: u32 = 6;
const STEP: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone)]
pub(crate) struct Empty;

impl StateMachine for Empty {
    type Output = ();

    fn apply(&mut self, _: &Committed<'_>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(Self))
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

impl SnapshotView for Empty {
    fn write_to(&mut self, _: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}

/// A transport that keeps what is sent.
#[derive(Default)]
struct Outbox(Mutex<Vec<Envelope>>);

impl Transport for Outbox {
    fn send(&self, envelopes: Vec<Envelope>) {
        self.0.lock().extend(envelopes);
    }

    fn send_snapshot(&self, to: SnapshotEnvelope, _: Box<dyn Read + Send>, done: SnapshotDone) {
        done(Err(SnapshotSendError::UnknownPeer { id: to.to })); // small ones travel in messages
    }

    fn add_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
        Ok(())
    }

    fn update_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
        Ok(())
    }

    fn remove_peer(&self, _: u64) {}

    fn active_since(&self, _: u64) -> Option<Instant> {
        Some(Instant::now())
    }

    fn pause(&self) {}

    fn resume(&self) {}

    fn stop(&self) {}

    fn stats(&self) -> Stats {
        Stats::default()
    }
}

type Clock = Arc<Mutex<Instant>>;

/// A host on a simulated disk.
pub(crate) struct Side {
    pub(crate) host: ManualHost<fn(Group) -> Empty>,
    identity: Identity,
    outbox: Arc<Outbox>,
}

impl Side {
    pub(crate) fn start(
        id: u32,
        disk: &SimDisk,
        clock: &Clock,
    ) -> Result<Self, oarlock_host::Error> {
        let clock = Arc::clone(clock);
        let outbox = Arc::new(Outbox::default());
        let mut identity = Identity::new(0, 0);
        let host = HostBuilder::new(id, "/host")
            .hosts([(1, ""), (2, ""), (3, "")])
            .workers(1)
            .config(group_config().max_request_bytes(16 << 10))
            .log(log_options(disk))
            .snapshot_vfs(Arc::new(disk.clone()))
            .start_manual(
                (|_| Empty) as fn(Group) -> Empty,
                move || *clock.lock(),
                |own| {
                    identity = own;
                    Arc::clone(&outbox)
                },
            )?;
        Ok(Self { host, identity, outbox })
    }

    /// Does some of each kind of work. Returns whether there was any.
    pub(crate) fn work(&mut self) -> bool {
        let host = &mut self.host;
        host.pass()
            | host.write()
            | host.sync()
            | host.apply(|_| true)
            | host.job()
            | host.long_job()
    }
}

pub(crate) fn log_options(disk: &SimDisk) -> grouplog::Options {
    let wal = oarlock_wal::Options::new().segment_size(256 << 10).vfs(Arc::new(disk.clone()));
    grouplog::Options::new().wal(wal).threads(false)
}

struct Pair<'a> {
    sides: [Side; 2],
    clock: Clock,
    /// For each change: the number of messages before it, and what [`protobuf::changed`] reads.
    changes: Bytes<'a>,
    messages_before_change: u8,
}

impl Pair<'_> {
    fn advance(&mut self, steps: u32) {
        for _ in 0..steps {
            *self.clock.lock() += STEP;
            for side in &self.sides {
                side.host.tick();
            }
            // Changed messages can make two members answer each other without end.
            for _ in 0..50 {
                if !(self.exchange(0, 1) | self.exchange(1, 0)) {
                    break;
                }
            }
        }
    }

    /// Lets one side work, and delivers what it has sent. Returns whether anything has happened.
    fn exchange(&mut self, from: usize, to: usize) -> bool {
        let has_worked = self.sides[from].work();
        let sent = std::mem::take(&mut *self.sides[from].outbox.0.lock());
        let has_sent = !sent.is_empty();
        for bundle in sent.into_iter().filter(|bundle| bundle.to == to as u64 + 1) {
            let head = self.changed(&bundle.head).into();
            let handler = self.sides[to].host.handler();
            let _ = handler.receive(from as u64 + 1, bundle.lane, head, bundle.payloads);
        }
        has_worked || has_sent
    }

    fn changed(&mut self, mut head: &[u8]) -> Vec<u8> {
        let mut bundle = Vec::new();
        while let Some(message) = protobuf::split_prefixed(&mut head) {
            let fields = protobuf::fields(message).expect("a message is protobuf");
            let is_of_node = fields.iter().any(|(number, _)| *number == NODE_MESSAGE);
            let mut message = message.to_vec();
            if !is_of_node && !self.changes.is_empty() {
                while self.messages_before_change == 0 && !self.changes.is_empty() {
                    message = protobuf::changed(&message, &mut self.changes);
                    self.messages_before_change = self.changes.byte();
                }
                self.messages_before_change = self.messages_before_change.saturating_sub(1);
            }
            protobuf::put_prefixed(&message, &mut bundle);
        }
        bundle
    }
}

/// The first byte chooses what the hosts do. Changes of one host's hello follow, with their length, and then those of
/// messages.
pub fn hosts(data: &[u8]) {
    with_seeded_ids(|| run(data, &[SimDisk::new(), SimDisk::new()]));
}

pub(crate) fn run(data: &[u8], disks: &[SimDisk; 2]) {
    fastrand::seed(1);
    let mut data = Bytes(data);
    let story = data.byte() % 4;
    let hello_changes = data.field();
    let mut hello_changes = Bytes(&hello_changes);

    let clock = Arc::new(Mutex::new(Instant::now()));
    let sides = [1, 2].map(|id| Side::start(id, &disks[id as usize - 1], &clock).expect("starts"));
    for (from, to) in [(&sides[0], &sides[1]), (&sides[1], &sides[0])] {
        let mut hello = from.host.handler().hello(to.identity.id).to_vec();
        while !hello_changes.is_empty() {
            hello = protobuf::changed(&hello, &mut hello_changes);
        }
        if to.host.handler().admit(&PeerInfo::from_identity(&from.identity, hello.into())).is_err()
        {
            return;
        }
        to.host.handler().unreachable(3);
    }

    let first = sides[0].host.host().clone();
    let messages_before_change = data.byte();
    let mut pair = Pair { sides, clock, changes: data, messages_before_change };
    let founders: &[u32] = [&[1][..], &[1], &[1, 2], &[1, 2, 3]][usize::from(story)];
    let _ = first.create_everywhere(7, founders.iter().copied());
    pair.advance(30);

    match story {
        0 => drop(first.add_member(7, 2)),
        1 => drop(first.move_member(7, 1, 2, TIMEOUT)),
        2 => drop(first.remove_everywhere(7, TIMEOUT)),
        _ => {
            let planned = first.plan_rescue([3], TIMEOUT);
            pair.advance(30);
            if let Ok(Ok(plan)) = planned.wait_timeout(Duration::ZERO) {
                drop(first.rescue(&plan, TIMEOUT));
            }
        }
    }
    pair.advance(40);
}
