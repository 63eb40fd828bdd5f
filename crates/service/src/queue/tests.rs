//! The queue against the real sessions, with attempts that are lost, late, refused or unanswered.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::{Committed, StateMachine};
use serde::{Deserialize, Serialize};

use super::*;
use crate::machine::{self, SessionedMachine, Shared};
use crate::{Call, Service, codec};

/// Records the commands, and answers with their position.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Journal(Vec<u64>);

impl Service for Journal {
    type Command = u64;
    type Output = usize;
    fn apply(&mut self, command: u64) -> usize {
        self.0.push(command);
        self.0.len() - 1
    }
}

struct World {
    queue: Queue<usize>,
    cluster: SessionedMachine<Journal>,
    shared: Arc<Shared<Journal>>,
    index: u64,
    now: Instant,
}

impl World {
    fn new() -> Self {
        let (cluster, shared) = machine::new(Path::new(""));
        Self { queue: Queue::new(), cluster, shared, index: 0, now: Instant::now() }
    }

    fn propose(&mut self, command: u64, version: u32) -> Call<usize> {
        let (data, _) = codec::encode_command::<Journal>(&command).expect("a number");
        let ((resolver, call), deadline) = (Call::new(), self.now + Duration::from_secs(10));
        self.queue.push(Command { data, version, deadline, resolver });
        call
    }

    fn apply(&mut self, attempt: &SessionCommand) -> Outcome<Option<usize>> {
        self.index += 1;
        self.cluster.apply(&Committed::new(self.index, 1, &attempt.encode())).expect("it decodes")
    }

    /// Answers attempts until none is due. Returns how many there were.
    fn answer_all(&mut self) -> usize {
        let mut count = 0;
        while let Some((number, attempt)) = self.queue.next_attempt() {
            let outcome = self.apply(&attempt);
            self.queue.handle(number, Ok(outcome));
            count += 1;
        }
        self.deliver();
        count
    }

    fn tick(&mut self, seconds: u64, version: u32) -> Vec<Command<usize>> {
        self.now += Duration::from_secs(seconds);
        self.queue.tick(self.now, version)
    }

    fn deliver(&mut self) {
        for (resolver, result) in self.queue.results.drain(..) {
            resolver.resolve(result);
        }
    }

    fn journal(&self) -> Vec<u64> {
        self.shared.state.read().expect("no panic").0.clone()
    }
}

/// A command takes effect at most once, and once if it is answered (V1).
#[test]
fn a_command_takes_effect_once_if_answered_and_never_if_refused() {
    let (mut answered, mut refused, mut late, mut forgotten) = (0, 0, 0, 0);
    for seed in 0..200 {
        let (mut world, mut rng) = (World::new(), fastrand::Rng::with_seed(seed));
        let (mut calls, mut in_flight, mut delayed) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..600 {
            in_flight.extend(std::iter::from_fn(|| world.queue.next_attempt()));
            match rng.u8(..20) {
                0..4 => calls.push(world.propose(calls.len() as u64, 0)),
                4..6 => drop(world.tick(rng.u64(..4), 0)),
                6 if !delayed.is_empty() => {
                    world.apply(&delayed.swap_remove(rng.usize(..delayed.len())));
                }
                7 if rng.u8(..8) == 0 => {
                    if let Session::Open(client) = world.queue.session {
                        world.apply(&SessionCommand::Close(client));
                    }
                }
                _ if in_flight.is_empty() => {}
                kind => {
                    let (number, attempt) = in_flight.swap_remove(rng.usize(..in_flight.len()));
                    let unknown =
                        ProposeError::OutcomeUnknown(oarlock_raftnode::error::Unknown::Deadline);
                    let result = match kind {
                        ..11 => Err(ProposeError::Transferring),
                        11..13 => Err(unknown).inspect_err(|_| delayed.push(attempt)),
                        13..15 => Err(unknown).inspect_err(|_| _ = world.apply(&attempt)),
                        _ => Ok(world.apply(&attempt)),
                    };
                    world.queue.handle(number, result);
                }
            }
        }

        world.queue.end(&NodeEnd::Stopped);
        world.deliver();
        assert!(world.queue.is_empty(), "seed {seed}");
        for attempt in delayed.iter().chain(in_flight.iter().map(|(_, attempt)| attempt)) {
            world.apply(attempt);
        }

        let journal = world.journal();
        for (command, call) in (0..).zip(calls) {
            let times = journal.iter().filter(|applied| **applied == command).count();
            assert!(times <= 1, "V1, seed {seed}: {command} took effect {times} times");
            match call.wait() {
                Ok(position) => {
                    assert_eq!(journal[position], command, "V1, seed {seed}: another's answer");
                    answered += 1;
                }
                Err(error) if error.is_definite() => {
                    assert_eq!(times, 0, "V1, seed {seed}: {command} took effect after {error}");
                    refused += 1;
                }
                Err(Error::OutcomeUnknown(Unknown::SessionForgotten)) => forgotten += 1,
                Err(_) => late += 1,
            }
        }
    }

    assert!([answered, refused, late, forgotten].iter().all(|count| *count > 100));
}

#[test]
fn an_attempt_without_an_answer_is_repeated_and_gets_the_first_answer() {
    let mut world = World::new();
    let first = world.propose(6, 0);
    world.answer_all();
    let second = world.propose(7, 0);
    let (number, attempt) = world.queue.next_attempt().expect("it is due");
    world.apply(&attempt);
    let unknown = ProposeError::OutcomeUnknown(oarlock_raftnode::error::Unknown::Snapshot);
    world.queue.handle(number, Err(unknown));
    assert_eq!(world.answer_all(), 0, "the repetition waits for a tick");
    world.tick(0, 0);
    assert_eq!(world.answer_all(), 1);
    assert_eq!((first.wait().ok(), second.wait().ok()), (Some(0), Some(1)));
    assert_eq!(world.journal(), [6, 7]);
}

#[test]
fn commands_beyond_the_window_of_a_session_wait_for_the_oldest() {
    let mut world = World::new();
    let mut calls = vec![world.propose(0, 0)];
    world.answer_all();
    calls.extend((1..3000).map(|command| world.propose(command, 0)));
    let (oldest, _) = world.queue.next_attempt().expect("it is due");
    assert_eq!(world.answer_all(), 1023);
    world.queue.handle(oldest, Err(ProposeError::Transferring));
    world.tick(0, 0);
    assert_eq!(world.answer_all(), 3000 - 1024);
    assert!(calls.into_iter().all(|call| call.wait().is_ok()));
}

/// No member skips a command, or a part of one (V2).
#[test]
fn a_command_waits_for_its_version_and_holds_up_no_other() {
    let mut world = World::new();
    let (next, never) = (world.propose(1, 1), world.propose(2, 2));
    let old: Vec<_> = (10..2010).map(|command| world.propose(command, 0)).collect();
    world.answer_all();
    assert_eq!(world.journal(), Vec::from_iter(10..2010), "V2");
    assert!(world.tick(9, 1).is_empty());
    world.answer_all();
    assert_eq!(next.wait().ok(), Some(old.len()));
    assert_eq!(world.tick(1, 1).iter().map(|late| late.version).collect::<Vec<_>>(), [2]);
    assert!(world.queue.is_empty());
    drop(never);
}

#[test]
fn commands_beyond_the_limit_of_bytes_are_refused_at_once() {
    let mut queue = Queue::<()>::new();
    let data = Bytes::from(vec![0; 1 << 20]);
    for _ in 0..65 {
        let ((resolver, _), data) = (Call::new(), data.clone());
        queue.push(Command { data, version: 0, deadline: Instant::now(), resolver });
    }
    let is_busy = |(_, result): &(_, Result<(), Error>)| {
        matches!(result, Err(Error::Refused(ProposeError::Busy(Busy::Requests))))
    };
    assert_eq!(
        (queue.numbered.len(), queue.results.iter().filter(|it| is_busy(it)).count()),
        (63, 2)
    );
}

/// V6. Versions may word their answers differently, and must still apply the same commands.
#[test]
fn long_answers_end_no_session_and_are_not_kept() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Echo;
    impl Service for Echo {
        type Command = usize;
        type Output = String;
        fn apply(&mut self, len: usize) -> String {
            "x".repeat(len)
        }
    }

    let (mut cluster, _) = machine::new::<Echo>(Path::new(""));
    let mut apply = |index, command: SessionCommand| {
        cluster.apply(&Committed::new(index, 1, &command.encode())).expect("it decodes")
    };
    let request = |client, number, len| {
        let (data, _) = codec::encode_command::<Echo>(&len).expect("a number");
        SessionCommand::Request(Request::new(ClientId::new(client, 0), number, 0, data))
    };

    for client in 1..=5 {
        apply(client, SessionCommand::Open(0));
        for number in 1..=1000 {
            drop(apply(9, request(client, number, 16_000)));
        }
    }
    assert!(matches!(apply(9, request(1, 1001, 20_000)), Outcome::Applied(Some(_))), "V6");
    assert_matches!(apply(9, request(1, 1001, 20_000)), Outcome::Repeated(None));
    assert_matches!(apply(9, request(1, 1, 16_000)), Outcome::Repeated(Some(_)));
}
