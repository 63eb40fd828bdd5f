//! Clients that share a lock while the members that serve it crash, stand still and are cut off, with clocks that drift
//! and jump.
//!
//! Each member runs the server's own code for leases and locks. The clients check two properties:
//!
//! - A client that holds the lock knows its lease to be alive for the lease's length since it sent the last request
//!   that succeeded. No lease ends before, and no other client gets the lock before (contracts T1 to T4, T6). Only a
//!   leader whose own clock jumps ends leases early.
//! - Former holders keep writing, guarded by the create revision of their key, as `docs/operate/etcd-api.md` advises.
//!   No write takes effect after its client has lost the lock, whatever clocks do (T6).
//!
//! In runs with checkpoints, no recorded end is before the time that a client knows its lease to last (T8).

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use fastrand::Rng;
use oarlock_kv::{
    Level, Refusal, Rejection, Store,
    command::encode,
    pb::{PutRequest, RangeRequest, command::Op},
};
use oarlock_raftnode::testing::sim::{
    self, Case, Fault, Moment, Request, Response, Running, Services, Simulation,
};
use tokio::sync::oneshot;

use super::{
    super::{CommandResult, KvMachine},
    seeds,
};
use crate::{error::Error, replica::LeaseDeadlines};

mod client;
mod server;

use client::{Client, GUARDED};
use server::{NodeCall, Server};

const CLIENTS: i64 = 5;
/// How much faster the time of leases passes in runs with checkpoints, which only long leases have.
const CHECKPOINT_PACE: u32 = 60;

/// How often each event happened in all runs. A count of zero means that the case was not tested.
#[derive(Default)]
struct Counts {
    taken: Cell<u64>,
    renewed: Cell<u64>,
    expired: Cell<u64>,
    /// Revocations that were refused, mostly because another member led by then.
    overruled: Cell<u64>,
    /// Writes of the key that the lock protects.
    written: Cell<u64>,
    /// Jumps of a leader's clock, which end leases early.
    jumped: Cell<u64>,
    /// Recorded ends that were compared with a client's knowledge.
    recorded: Cell<u64>,
}

fn count(counter: &Cell<u64>) {
    counter.set(counter.get() + 1);
}

/// The index of the last entry in a member's state.
fn applied(on: &Running<'_, KvMachine>) -> u64 {
    on.machine.published().look(|_, applied| applied.index)
}

/// A question on its way to another member.
struct SentQuestion {
    to: u64,
    /// The time of arrival.
    at: Duration,
    question: Bytes,
    /// `None` for a duplicate, whose answer is dropped.
    answer: Option<oneshot::Sender<Result<Bytes, Error>>>,
}

/// A member's state at the last check.
#[derive(Default)]
struct Seen {
    start: u64,
    /// The index of the last applied entry.
    applied: u64,
    leases: BTreeSet<i64>,
    guarded: i64,
}

struct Locks {
    rng: Rng,
    counts: Rc<Counts>,
    clients: Vec<Client>,
    servers: BTreeMap<u64, Server>,
    seen: BTreeMap<u64, Seen>,
    /// The pending calls to the nodes, by number.
    node_calls: BTreeMap<u64, NodeCall>,
    questions: Vec<SentQuestion>,
    requests: u64,
    /// Whether revocations are also proposed for one term alone (O32). The entry names its term in any case (K3), and
    /// that is enough.
    binds: bool,
    /// The seconds of a lease that pass in a simulated second. Above 1, most members record checkpoints.
    pace: u32,
    /// The highest index that any member has applied.
    latest: u64,
}

impl Locks {
    fn new(seed: u64, pace: u32, counts: Rc<Counts>) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            clients: (1..=CLIENTS)
                .map(|number| Client::new(number, pace, Rc::clone(&counts)))
                .collect(),
            counts,
            servers: BTreeMap::new(),
            seen: BTreeMap::new(),
            node_calls: BTreeMap::new(),
            questions: Vec::new(),
            requests: 0,
            binds: seed.is_multiple_of(2),
            pace,
            latest: 0,
        }
    }

    /// Runs the tasks of a member's server, and passes its answers to the clients.
    fn run(&mut self, on: &Running<'_, KvMachine>, at: Moment) -> Result<(), String> {
        let Some(server) = self.servers.get_mut(&on.id) else { return Ok(()) };
        let ended = server.ends_leases_in(on.vitals.term);
        let jump = server.run(on, at);
        self.latest = self.latest.max(applied(on));
        let term = on.vitals.term;
        let is_deposed = self.servers.values().any(|other| other.leads_after(term));
        if ended && !jump.is_zero() && !is_deposed {
            // Neither the leader nor the clients can detect a jump, so leases may end early.
            for client in &mut self.clients {
                client.doubt(at.now);
            }
            count(&self.counts.jumped);
        }
        for number in 0..self.clients.len() {
            if self.clients[number].handle_answers(at.now, applied(on), self.latest) {
                count(&self.counts.taken);
                let mut others =
                    self.clients.iter().enumerate().filter(|(other, _)| *other != number);
                let holds = |client: &Client| client.holds && client.is_sure(at.now);
                if let Some((other, _)) = others.find(|(_, client)| holds(client)) {
                    return Err(format!("clients {other} and {number} hold the lock (T6)"));
                }
            }
        }
        Ok(())
    }

    /// Checks that no lease would be shortened if this member's state were that of a new leader.
    fn check_records(&self, on: &Running<'_, KvMachine>, now: Duration) -> Result<(), String> {
        let store = on.machine.published().store;
        for client in self.clients.iter().filter(|client| client.confirmed <= applied(on)) {
            let lease = store.with(|store| store.lease(client.lease));
            let Some(remaining) = lease.and_then(|lease| lease.remaining) else { continue };
            if client.is_sure(now + remaining / self.pace) {
                return Err(format!("the checkpoint of lease {} shortens it (T8)", client.lease));
            }
            if client.is_sure(now) {
                count(&self.counts.recorded);
            }
        }
        Ok(())
    }

    /// Compares a member's state with that at the last check.
    fn check(&mut self, on: &Running<'_, KvMachine>, now: Duration) -> Result<(), String> {
        let store = on.machine.published().store;
        let leases: BTreeSet<_> =
            store.with(|store| store.leases().map(|lease| lease.id).collect());
        let guarded = RangeRequest { key: GUARDED.into(), ..Default::default() };
        let guarded = store.range(&guarded).map_err(|error| error.to_string())?;
        let guarded =
            guarded.kvs.first().and_then(|kv| str::from_utf8(&kv.value).ok()?.parse().ok());

        let (start, applied) = (on.start, applied(on));
        let next = Seen { start, applied, leases, guarded: guarded.unwrap_or_default() };
        let seen = self.seen.entry(on.id).or_default();
        let before = std::mem::replace(seen, next);
        if before.start != on.start {
            return Ok(()); // it may have lost what it had not written
        }

        // A member that lags may only now see the end of an earlier lease with this id.
        let is_alive = |lease: &i64| {
            self.clients.iter().any(|client| {
                client.lease == *lease && client.is_sure(now) && client.granted <= before.applied
            })
        };
        if let Some(lease) = before.leases.difference(&seen.leases).find(|lease| is_alive(lease)) {
            return Err(format!(
                "lease {lease} has ended, and its client knows it to be alive (T1)"
            ));
        }

        if before.guarded > seen.guarded {
            let (later, former) = (before.guarded, seen.guarded);
            return Err(format!(
                "a holder of revision {former} has written after that of {later} (T6)"
            ));
        }
        if before.guarded < seen.guarded {
            count(&self.counts.written);
        }
        Ok(())
    }

    /// Turns the calls of a member's server into requests to its node, and questions to other members.
    fn requests(&mut self, on: u64, now: Duration) -> Vec<Request> {
        let node_calls = self.servers.get(&on).map(Server::node_calls).unwrap_or_default();
        let mut requests = Vec::new();
        for node_call in node_calls {
            self.requests += 1;
            let number = self.requests;
            match node_call {
                NodeCall::Confirmation(_) => requests.push(Request::ConfirmLeadership { number }),
                NodeCall::Proposal { term, ref command, .. } => {
                    requests.push(Request::Propose { number, term, command: command.clone() });
                }
                NodeCall::Answer { question, of, outcome } => {
                    self.post(of, question, outcome, now);
                    continue;
                }
            }
            self.node_calls.insert(number, node_call);
        }
        requests
    }

    /// A question may be lost, or come twice, or late (O33).
    fn post(
        &mut self,
        to: u64,
        question: Bytes,
        answer: oneshot::Sender<Result<Bytes, Error>>,
        now: Duration,
    ) {
        let rng = &mut self.rng;
        let mut arrival = || {
            let latest = if rng.u8(..8) == 0 { 3000 } else { 20 };
            now + Duration::from_millis(rng.u64(..latest))
        };
        let (first, second) = (arrival(), arrival());

        match self.rng.u8(..16) {
            0 => {
                self.questions.push(SentQuestion {
                    to,
                    at: Duration::MAX,
                    question,
                    answer: Some(answer),
                });
            }
            1 => {
                self.questions.push(SentQuestion {
                    to,
                    at: second,
                    question: question.clone(),
                    answer: None,
                });
                self.questions.push(SentQuestion { to, at: first, question, answer: Some(answer) });
            }
            _ => {
                self.questions.push(SentQuestion { to, at: first, question, answer: Some(answer) });
            }
        }
    }
}

impl Services<KvMachine> for Locks {
    fn work(&mut self, on: &Running<'_, KvMachine>, at: Moment) -> Result<Vec<Request>, String> {
        if on.machine.published().store.with(Store::level) < Level::History {
            return Ok(Vec::new()); // there are no leases yet
        }
        self.check(on, at.now)?;
        self.check_records(on, at.now)?;
        if self.servers.get(&on.id).is_none_or(|server| server.start != on.start) {
            self.servers.insert(on.id, Server::start(on, at, self.binds));
            if self.pace > 1 && self.rng.u8(..4) > 0 {
                on.machine.published().leases.enable_checkpoints();
            }
        }
        self.run(on, at)?;
        let server = &self.servers[&on.id];
        for sent in self.questions.extract_if(.., |it| it.to == on.id && it.at <= at.now) {
            server.ask(sent.question, sent.answer);
        }
        // Clients are connected to any member, and change often.
        let client = self.rng.usize(..self.clients.len());
        self.clients[client].act(&mut self.rng, server, at.now);
        self.run(on, at)?;
        Ok(self.requests(on.id, at.now))
    }

    fn handle_response(
        &mut self,
        on: &Running<'_, KvMachine>,
        at: Moment,
        number: u64,
        response: Response<CommandResult>,
    ) -> Result<(), String> {
        match (self.node_calls.remove(&number), response) {
            (Some(NodeCall::Confirmation(outcome)), response) => {
                let leads = match response {
                    Response::Leads(term) => Ok(term),
                    _ => Err(Error::NotLeader),
                };
                drop(outcome.send(leads));
            }
            (Some(NodeCall::Proposal { is_end, outcome, .. }), response) => {
                match response {
                    Response::Applied(Ok(_)) if is_end => count(&self.counts.expired),
                    Response::Applied(Err(Rejection::Refused(Refusal::LeaseNotFound))) => {}
                    _ if is_end => count(&self.counts.overruled),
                    _ => {}
                }

                let applied = match response {
                    Response::Applied(applied) => applied.map_err(Error::from),
                    Response::Refused => Err(Error::LeaderChanged),
                    _ => Err(Error::TimedOut),
                };
                drop(outcome.send(applied));
            }
            _ => {}
        }

        self.run(on, at)
    }
}

/// The kinds of faults of which each seed has some.
const FAULTS: [Fault; 12] = [
    Fault::Crash,
    Fault::Torn,
    Fault::Pause,
    Fault::Partition,
    Fault::OneWay,
    Fault::Transfer,
    Fault::Loss,
    Fault::Double,
    Fault::Delay,
    Fault::SlowDisk,
    Fault::Drift,
    Fault::Jump,
];

fn simulation(case: Case, pace: u32, counts: Rc<Counts>) -> Simulation<KvMachine> {
    let command = |n: u64| {
        let value = n.to_string().into();
        let put = PutRequest { key: "other".into(), value, ..Default::default() };
        encode(Op::Put(put)).expect("not too deep")
    };
    let clock: fn() -> Duration =
        if pace == 1 { sim::clock } else { || sim::clock() * CHECKPOINT_PACE };
    let machine = move || KvMachine::with_leases(LeaseDeadlines::with_clock(clock));
    Simulation::new(case, machine, command)
        .services(move |seed| Locks::new(seed, pace, Rc::clone(&counts)))
}

/// Runs the faults and members that `seed` chooses.
fn run_seed(seed: u64, pace: u32, counts: &Rc<Counts>) {
    let mut rng = Rng::with_seed(seed);
    let faults = FAULTS.into_iter().filter(|_| rng.bool()).collect::<Vec<_>>();
    let members = if rng.u8(..4) == 0 { 5 } else { 3 };
    let simulation = simulation(seed.into(), pace, Rc::clone(counts))
        .members(members)
        .faults(faults)
        .time(Duration::from_secs(30));
    simulation.run().unwrap_or_else(|failure| panic!("{failure}"));
}

/// The seeds to run. The short form stops as soon as `is_enough`.
fn seeds_until(is_enough: impl Fn() -> bool) -> impl Iterator<Item = u64> {
    seeds::range(12).take_while(move |_| !(super::is_short() && is_enough()))
}

/// `OARLOCK_SEEDS` says which seeds to run.
#[test]
fn no_checkpoint_shortens_a_lease_whichever_members_fail() {
    let counts = Rc::new(Counts::default());
    let seen = || [&counts.recorded, &counts.renewed].map(Cell::get);
    let is_enough = || seen().iter().all(|count| *count > 50);
    for seed in seeds_until(is_enough) {
        run_seed(seed, CHECKPOINT_PACE, &counts);
    }
    assert!(is_enough(), "ends compared, leases renewed: {:?}", seen());
}

/// `CASE` repeats a failure, `OARLOCK_SEEDS` says how many seeds to run.
#[test]
#[expect(clippy::print_stdout, reason = "it shows a failure that is repeated")]
fn no_two_clients_hold_a_lock_and_no_lease_ends_early() {
    let counts = Rc::new(Counts::default());
    if let Ok(case) = std::env::var("CASE") {
        let simulation = simulation(case.parse().expect("a case"), 1, counts);
        let (trace, result) = simulation.run_in_words();
        for line in trace.iter() {
            println!("{line}");
        }
        result.unwrap_or_else(|failure| panic!("{failure}"));
        return;
    }

    let Counts { taken, renewed, expired, overruled, written, jumped, .. } = &*counts;
    let seen = || [taken, renewed, expired, overruled, written, jumped].map(Cell::get);
    let is_enough =
        || seen().iter().zip([15, 150, 15, 5, 15, 0]).all(|(count, least)| *count > least);
    for seed in seeds_until(is_enough) {
        run_seed(seed, 1, &counts);
    }
    let counts = seen();
    assert!(
        is_enough(),
        "locks taken, leases renewed, leases expired, revocations refused, writes by holders, jumps: {counts:?}"
    );
}
