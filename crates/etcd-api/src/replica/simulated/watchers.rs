//! A thousand clients that watch keys while members crash, are cut off, compact and install snapshots.
//!
//! A watcher whose member is gone goes to another one, and begins there after what it got last. So it must get every
//! change that it wants once, and in order (contracts E2 to E4).

use std::{cell::Cell, rc::Rc, time::Duration};

use bytes::Bytes;
use fastrand::Rng;
use oarlock_kv::{
    Store,
    command::encode,
    pb::{
        Compaction, DeleteRangeRequest, Event, PutRequest, RequestOp, TxnRequest,
        WatchCreateRequest, WatchProgressRequest, WatchResponse, command::Op, request_op::Request,
        watch_request::RequestUnion,
    },
    watch::{Settings, Stream},
};
use oarlock_raftnode::testing::sim::{Fault, Running, Simulation, Subscribers};

use super::{
    super::KvMachine,
    history::{History, revision},
};

const WATCHERS: usize = 1000;

/// The number of watchers that act after each apply. So most watchers are some commands behind.
const AT_ONCE: usize = 20;

/// Keys are few, so that watchers have much to see.
const KEYS: u64 = 8;

fn key(number: u64) -> Bytes {
    format!("key{number:02}").into()
}

/// The `number`th command of a run, when `latest` is the latest revision.
fn command(seed: u64, number: u64, latest: i64) -> Bytes {
    let mut rng = Rng::with_seed(seed << 32 | number);
    let put = |key| PutRequest { key, value: number.to_string().into(), ..Default::default() };
    let first = rng.u64(..KEYS);
    let op = match rng.u8(..20) {
        0..10 => Op::Put(put(key(first))),
        10..13 => Op::DeleteRange(DeleteRangeRequest { key: key(first), ..Default::default() }),
        13..15 => Op::DeleteRange(DeleteRangeRequest {
            key: key(first),
            range_end: key(first + 3),
            ..Default::default()
        }),
        15..19 => {
            let change = |at| match rng.u8(..3) {
                0 => Request::RequestDeleteRange(DeleteRangeRequest {
                    key: key(at),
                    ..Default::default()
                }),
                _ => Request::RequestPut(put(key(at))),
            };
            let changes = (first..KEYS).map(change);
            let success = changes.map(|request| RequestOp { request: Some(request) }).collect();
            Op::Txn(TxnRequest { success, ..Default::default() })
        }
        _ => Op::Compaction(Compaction { revision: latest - rng.i64(0..10) }),
    };
    encode(op).expect("not too deep")
}

/// How often each event happened in all runs. A count of zero means that the case was not tested.
#[derive(Default)]
struct Counts {
    events: Cell<u64>,
    moves: Cell<u64>,
    compacted: Cell<u64>,
    progress: Cell<u64>,
    /// The latest revision in the present run.
    latest: Cell<i64>,
}

fn count(counter: &Cell<u64>, more: usize) {
    counter.set(counter.get() + more as u64);
}

/// A client, and what it watches.
struct Watcher {
    request: WatchCreateRequest,
    /// Whether the watcher resumes after the last header's revision, as APISIX does, or after the last change, as
    /// etcd's own client does.
    trusts_headers: bool,
    /// The first revision whose changes the watcher has not received.
    next: i64,
    connection: Option<Connection>,
}

struct Connection {
    /// The member's id, and the number of its start.
    to: (u64, u64),
    stream: Stream,
    /// The first parts of a response.
    parts: Vec<Event>,
}

impl Watcher {
    fn new(rng: &mut Rng) -> Self {
        let first = rng.u64(..KEYS);
        let range_end = match rng.u8(..8) {
            0 => "\0".into(),
            1 => key(first + rng.u64(1..4)),
            _ => Bytes::new(),
        };
        let request = WatchCreateRequest {
            key: key(first),
            range_end,
            filters: (0..2).filter(|_| rng.u8(..10) == 0).collect(),
            prev_kv: rng.bool(),
            progress_notify: rng.bool(),
            fragment: rng.bool(),
            ..Default::default()
        };
        Self { request, trusts_headers: rng.bool(), next: 0, connection: None }
    }

    fn connect(&mut self, to: &Running<'_, KvMachine>, history: &History) {
        self.next = self.next.max(history.first);
        let settings =
            Settings::default().fragment_bytes(200).progress_interval(Duration::from_secs(10));
        let store = to.machine.published().store;
        let mut stream = store.watch(settings, || {});
        let request = WatchCreateRequest { start_revision: self.next, ..self.request.clone() };
        stream.receive(&RequestUnion::CreateRequest(request).into());
        let to = (to.id, to.start);
        self.connection = Some(Connection { to, stream, parts: Vec::new() });
    }

    /// The member that it is connected to, if that still runs.
    fn member<'a, 'b>(
        &self,
        members: &'a [Running<'b, KvMachine>],
    ) -> Option<&'a Running<'b, KvMachine>> {
        let to = self.connection.as_ref()?.to;
        members.iter().find(|member| (member.id, member.start) == to)
    }

    /// Takes the next response from `member`, if there is one, and compares it with what has happened.
    fn read(
        &mut self,
        now: Duration,
        member: &Running<'_, KvMachine>,
        history: &History,
        counts: &Counts,
    ) -> Result<bool, String> {
        let Some(connection) = &mut self.connection else { return Ok(false) };
        let Some(response) = connection.stream.next(now) else { return Ok(false) };
        let WatchResponse { header, events, compact_revision, fragment, .. } = response;

        if compact_revision > 0 {
            if compact_revision <= self.next {
                return Err(format!(
                    "a watch from {} ends, and {compact_revision} is the first revision there (E5)",
                    self.next
                ));
            }
            count(&counts.compacted, 1);
            self.next = member.machine.published().store.with(Store::revision) + 1; // it lists the keys anew
            self.connect(member, history);
        } else if response.canceled {
            return Err(format!("a watch is canceled: {}", response.cancel_reason));
        } else if !response.created {
            let is_progress = events.is_empty();
            connection.parts.extend(events);
            if !fragment {
                let events = std::mem::take(&mut connection.parts);
                let reached = header.unwrap_or_default().revision;
                self.check(&events, reached, history)?;
                count(&counts.events, events.len());
                count(&counts.progress, is_progress.into());
                let last = events.last().filter(|_| !self.trusts_headers).map(revision);
                self.next = self.next.max(last.unwrap_or(reached) + 1);
            }
        }

        Ok(true)
    }

    /// Checks that `events` are exactly the changes up to the revision `reached` that the watcher still lacks.
    fn check(&self, events: &[Event], reached: i64, history: &History) -> Result<(), String> {
        if reached > history.revision {
            return Err(format!("a watch has reached {reached} before anybody has (E4)"));
        }
        if reached + 1 < self.next {
            return Err(format!(
                "a watch from {} is told of progress to {reached} (E4)",
                self.next
            ));
        }
        if let Some(again) = events.iter().map(revision).find(|revision| *revision < self.next) {
            return Err(format!("a watch from {} gets a change of {again} (E2)", self.next));
        }

        let mut got = events.iter();
        for wanted in history.wanted(&self.request, self.next..=reached) {
            let Some(event) = got.next() else {
                let what = if events.is_empty() { "progress overtakes" } else { "a watch misses" };
                let missed = revision(wanted);
                return Err(format!("{what} a change (E2, E4)\n{missed}, when told of {reached}"));
            };
            let is_same = (event.r#type, &event.kv) == (wanted.r#type, &wanted.kv);
            if !is_same {
                return Err(format!("a watch misses a change (E2)\n{wanted:?}\nit gets {event:?}"));
            }
            if event.prev_kv != wanted.prev_kv.clone().filter(|_| self.request.prev_kv) {
                return Err(format!("a change is shown with what it did not replace\n{event:?}"));
            }
        }

        match got.next() {
            Some(event) => Err(format!("a watch gets a change twice (E2)\n{event:?}")),
            None => Ok(()),
        }
    }
}

/// All watchers of a run.
struct Crowd {
    watchers: Vec<Watcher>,
    history: History,
    rng: Rng,
    now: Duration,
    counts: Rc<Counts>,
}

impl Crowd {
    fn new(seed: u64, counts: Rc<Counts>) -> Self {
        counts.latest.set(1);
        let mut rng = Rng::with_seed(seed);
        let watchers = (0..WATCHERS).map(|_| Watcher::new(&mut rng)).collect();
        Self { watchers, history: History::default(), rng, now: Duration::ZERO, counts }
    }
}

impl Subscribers<KvMachine> for Crowd {
    fn follow(&mut self, at: usize, members: &[Running<'_, KvMachine>]) -> Result<(), String> {
        members[at].machine.published().store.with(|store| self.history.follow(store))?;
        self.counts.latest.set(self.history.revision);
        self.now += Duration::from_secs(1);
        for _ in 0..AT_ONCE {
            let watcher = self.rng.usize(..self.watchers.len());
            let watcher = &mut self.watchers[watcher];
            let member = watcher.member(members).filter(|_| self.rng.u8(..50) > 0);
            let Some(member) = member else {
                count(&self.counts.moves, watcher.connection.is_some().into());
                watcher.connect(&members[self.rng.usize(..members.len())], &self.history);
                continue;
            };
            if self.rng.u8(..20) == 0
                && let Some(connection) = &mut watcher.connection
            {
                let ask = RequestUnion::ProgressRequest(WatchProgressRequest {});
                connection.stream.receive(&ask.into());
            }
            for _ in 0..self.rng.usize(..4) {
                watcher.read(self.now, member, &self.history, &self.counts)?;
            }
        }
        Ok(())
    }

    fn end(&mut self, members: &[Running<'_, KvMachine>]) -> Result<(), String> {
        for watcher in &mut self.watchers {
            if watcher.member(members).is_none() {
                watcher.connect(&members[self.rng.usize(..members.len())], &self.history);
            }
            let member = watcher.member(members).ok_or("it has just connected")?;
            while watcher.read(self.now, member, &self.history, &self.counts)? {}
            let rest = watcher.next..=self.history.revision;
            if let Some(missing) = self.history.wanted(&watcher.request, rest).next() {
                return Err(format!("a watch never gets a change (E2)\n{missing:?}"));
            }
        }
        Ok(())
    }
}

#[test]
fn a_thousand_watchers_see_each_change_once_whatever_fails() {
    let counts = Rc::new(Counts::default());
    let usual = if super::is_short() { 2 } else { 4 };
    let seeds = super::seeds::range(usual);
    let count = seeds.end - seeds.start;

    for seed in seeds {
        let [seen, counts] = [&counts, &counts].map(Rc::clone);
        let command = move |number| command(seed, number, seen.latest.get());
        let mut run = Simulation::new(seed, KvMachine::default, command)
            .subscribers(move |seed| Crowd::new(seed, Rc::clone(&counts)));
        if seed % 2 == 1 {
            // Members that were cut off often come back to a snapshot, with watchers that stayed with them.
            run = run.members(3).faults([Fault::Partition, Fault::Snapshots]);
        }
        run.run().unwrap_or_else(|failure| panic!("{failure}"));
    }

    let Counts { events, moves, compacted, progress, .. } = &*counts;
    let counts = [events, moves, compacted, progress].map(Cell::get);
    assert!(counts.iter().all(|times| *times > 100 * count), "{counts:?}");
}
