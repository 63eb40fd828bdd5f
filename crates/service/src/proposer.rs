//! Makes the attempts that the [`Queue`] asks for. A caller makes its command's first attempt itself, and the node's
//! threads deliver results; the thread `oarlock-service` repeats attempts, and ends commands at their deadlines.
//!
//! So a command proceeds whether or not its caller polls the future.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use oarlock_raftnode::requests::Results;
use oarlock_raftnode::sessions::Outcome;
use oarlock_raftnode::{Applied, Bytes, Levels, NodeEnd, NodeHandle, ProposeError};
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::findings::Difference;
use crate::migration::Versions;
use crate::queue::{Command, Queue};
use crate::{Call, Error};

/// The pause before an attempt is repeated, and the precision of deadlines.
const TICK: Duration = Duration::from_millis(20);
/// The timeout of an attempt to open a session doubles after each failure, up to this.
const MAX_BACKOFF: Duration = Duration::from_secs(15);
/// A limit for the node's request timeout, which keeps a deadline within the range of an `Instant`.
const MAX_TIMEOUT: Duration = Duration::from_hours(24);

type Output<O> = Outcome<Option<O>>;

pub(crate) struct Proposer<O> {
    pub(crate) handle: NodeHandle<Output<O>>,
    request_timeout: Duration,
    versions: Arc<Versions>,
    shared: Arc<Shared<O>>,
    /// `shared` again, as the node takes it.
    results: Arc<dyn Results<Output<O>>>,
}

struct Shared<O> {
    state: Mutex<State<O>>,
    has_work: Condvar,
    difference: Arc<Difference>,
}

struct State<O> {
    queue: Queue<O>,
    /// Whether the thread waits without a timeout, because there is no command.
    is_idle: bool,
    end: Option<NodeEnd>,
}

impl<O: Send + 'static> Proposer<O> {
    pub(crate) fn start(
        handle: NodeHandle<Output<O>>,
        versions: Arc<Versions>,
        difference: Arc<Difference>,
    ) -> io::Result<Arc<Self>> {
        let state = Mutex::new(State { queue: Queue::new(), is_idle: false, end: None });
        let shared = Arc::new(Shared { state, has_work: Condvar::new(), difference });
        let request_timeout = handle.config().effective_request_timeout().min(MAX_TIMEOUT);
        let proposer =
            Arc::new(Self { handle, request_timeout, versions, results: shared.clone(), shared });
        let running = Arc::clone(&proposer);
        thread::Builder::new().name("oarlock-service".into()).spawn(move || running.run())?;
        Ok(proposer)
    }

    pub(crate) fn propose(&self, data: Bytes, version: u32, deadline: Instant) -> Call<O> {
        let (resolver, call) = Call::new();
        let has_leader = self.handle.leader() != 0;

        let mut state = self.shared.state.lock();
        state.queue.has_leader = has_leader;
        if version > state.queue.version() {
            let reached = MutexGuard::unlocked(&mut state, || self.version());
            state.queue.raise_version(reached);
        }
        if let Some(end) = &state.end {
            return Call::failed(Error::ended(end.clone()));
        }

        state.queue.push(Command { data, version, deadline, resolver });
        let was_idle = std::mem::take(&mut state.is_idle);
        self.attempt(state);
        if was_idle {
            self.shared.has_work.notify_one();
        }
        call
    }

    /// The answer to a command that was proposed without a session.
    pub(crate) fn answer_of(&self, outcome: Output<O>) -> Result<O, Error> {
        self.shared.vetted(outcome).into_output().flatten().ok_or(Error::Answer)
    }

    /// The highest version of commands that may be proposed (V2, V9).
    pub(crate) fn version(&self) -> u32 {
        self.versions.in_force(self.handle.levels().machine)
    }

    /// Ends all commands, and the thread.
    pub(crate) fn end(&self, end: NodeEnd) {
        let mut state = self.shared.state.lock();
        state.queue.end(&end);
        state.end = Some(end);
        self.shared.has_work.notify_one();
        deliver(state);
    }

    /// Makes the attempts that are due. The node may deliver a refusal during that, so the lock is released first.
    fn attempt(&self, mut state: MutexGuard<'_, State<O>>) {
        let attempts: Vec<_> = std::iter::from_fn(|| state.queue.next_attempt()).collect();
        if attempts.is_empty() {
            return deliver(state);
        }

        // An attempt lasts as long as its command, because a second one would only queue behind it (O54). The node
        // itself repeats a proposal that was lost on its way, or that another leader has replaced.
        let latest = attempts.iter().filter_map(|(number, _)| state.queue.deadline(*number)).max();
        let deadline = latest.unwrap_or_else(|| self.open_deadline(state.queue.failed_opens));
        deliver(state);
        let encoded = attempts.into_iter().map(|(number, command)| (number, command.encode()));
        self.handle.propose_many_by(encoded, &self.results, deadline);
    }

    /// The deadline of an attempt to open a session. With a fixed timeout, slower commits would never open one.
    fn open_deadline(&self, failures: u32) -> Instant {
        let doubled = self.request_timeout.saturating_mul(2_u32.saturating_pow(failures));
        Instant::now() + doubled.min(MAX_BACKOFF.max(self.request_timeout))
    }

    fn run(&self) {
        let mut next_tick = Instant::now();
        loop {
            if Instant::now() >= next_tick {
                self.tick();
                next_tick = Instant::now() + TICK;
            }

            let mut state = self.shared.state.lock();
            state.is_idle = state.queue.is_empty();
            if state.end.is_some() {
                return;
            }
            if state.is_idle {
                self.shared.has_work.wait(&mut state);
            } else if !state.queue.has_attempt() {
                self.shared.has_work.wait_until(&mut state, next_tick);
            }
            self.attempt(state);
        }
    }

    fn tick(&self) {
        if let Some(end) = self.handle.end() {
            return self.end(end);
        }

        let version = self.version();
        let has_leader = self.handle.leader() != 0;
        let mut state = self.shared.state.lock();
        state.queue.has_leader = has_leader;
        let late = state.queue.tick(Instant::now(), version);
        deliver(state);
        for Command { version, resolver, .. } in late {
            resolver.resolve(Err(self.lacks_version(version)));
        }
    }

    /// Names the members that do not have the version `needed`.
    pub(crate) fn lacks_version(&self, needed: u32) -> Error {
        let status = self.handle.level_status();
        let cluster = self.handle.cluster();
        // The status names those that are below this member's own levels. If it is held, that may be nobody.
        let below = (status.reads.machine < needed)
            .then(|| self.handle.wait_machine_level(needed, Duration::ZERO).err())
            .flatten()
            .map_or(status.held_back_by, |error| error.held_back_by);

        let others = below.iter().filter(|member| member.id != self.handle.id());
        let others = others.map(|member| (member.id, member.reads));
        let mut held_back_by = Vec::new();
        for (id, reads) in others.chain([(self.handle.id(), Some(status.reads))]) {
            let Some(member) = cluster.member(id) else { continue };
            let url = member.peer_urls.join(",");
            held_back_by.push(match reads {
                Some(Levels { machine, .. }) if machine < needed => {
                    format!("{url} has version {machine} or is held at it by `max_version`")
                }
                Some(_) => continue,
                None => format!("{url} is not connected"),
            });
        }

        if held_back_by.is_empty() {
            return Error::Refused(ProposeError::NoLeader);
        }
        Error::Version { needed, held_back_by }
    }
}

impl<O> Shared<O> {
    /// A state that differs gives no answer, even to a command that was proposed before that was known (V13).
    fn vetted(&self, outcome: Output<O>) -> Output<O> {
        match outcome {
            Outcome::Applied(_) | Outcome::Repeated(_) if self.difference.is_found() => {
                Outcome::Applied(None)
            }
            other => other,
        }
    }
}

impl<O: Send> Results<Output<O>> for Shared<O> {
    fn take(&self, results: Vec<(u64, Result<Applied<Output<O>>, ProposeError>)>) {
        let mut state = self.state.lock();
        for (number, result) in results {
            state.queue.handle(number, result.map(|applied| self.vetted(applied.output)));
        }
        if state.queue.has_attempt() {
            self.has_work.notify_one();
        }
        deliver(state);
    }
}

/// Releases the lock, and then wakes the callers that have results, since they will want it next.
fn deliver<O>(mut state: MutexGuard<'_, State<O>>) {
    let results = std::mem::take(&mut state.queue.results);
    drop(state);
    for (resolver, result) in results {
        resolver.resolve(result);
    }
}
