//! The clients of the counter: plain ones that a model judges, and ones with sessions that repeat their requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use oarlock_linearizability::SequentialModel;
use oarlock_sessions::{Limits, Outcome, Refusal, Request, Session, SessionCommand};
use oarlock_sim::sim::{self, Clients, Moment, Response, Running, Services, Turn};

use crate::services::counter::Machine;

/// The number of clients with sessions, and of the unanswered requests of each.
const CLIENTS: usize = 3;
const IN_FLIGHT: usize = 3;

/// Clients without sessions, and their model. An operation is the number that it adds: 1, or 0 for a read.
pub(crate) struct Plain;

impl SequentialModel for Plain {
    type State = u64;
    type Operation = u64;
    type Answer = u64;
    type Key = ();

    fn initial(&self) -> u64 {
        0
    }

    fn step(&self, count: &u64, add: &u64, answer: Option<&u64>) -> Option<u64> {
        Some(count + add).filter(|count| answer.is_none_or(|answer| answer == count))
    }
}

impl Clients<Machine> for Plain {
    type Model = Self;

    fn model(&self) -> Self {
        Self
    }

    fn next_write(&self, _: &mut Turn<'_, Self>) -> (u64, Bytes) {
        (1, Bytes::new())
    }

    fn written(&self, _: &u64, output: Outcome<u64>) -> u64 {
        output.into_output().expect("a plain command has an output")
    }

    fn next_read(&self, _: &mut Turn<'_, Self>) -> u64 {
        0
    }

    fn read(&self, _: &u64, machine: &Machine) -> u64 {
        machine.inner().data.plain
    }
}

/// How often requests had each kind of answer, in all runs of a search.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    first: AtomicU64,
    repeated: AtomicU64,
    forgotten: AtomicU64,
    too_many: AtomicU64,
}

impl Answers {
    pub(crate) fn has_every_kind(&self) -> bool {
        let counts = [&self.first, &self.repeated, &self.forgotten, &self.too_many];
        counts.iter().all(|count| count.load(Ordering::Relaxed) > 0)
    }
}

#[derive(Default)]
struct Client {
    session: Option<Session>,
    unanswered: Vec<Request>,
}

/// Clients that repeat each request through any member until they hear an answer.
pub(crate) struct Repeaters {
    random: fastrand::Rng,
    clients: [Client; CLIENTS],
    /// The client and the command of each attempt, by its number.
    attempts: Vec<(usize, SessionCommand)>,
    next_attempt: Duration,
    answers: Arc<Answers>,
}

impl Repeaters {
    pub(crate) fn new(seed: u64, answers: Arc<Answers>) -> Self {
        let (random, clients) = (fastrand::Rng::with_seed(seed), Default::default());
        Self { random, clients, attempts: Vec::new(), next_attempt: Duration::ZERO, answers }
    }

    fn next_command(&mut self, client: usize, number: u64) -> SessionCommand {
        let (Client { session, unanswered }, random) =
            (&mut self.clients[client], &mut self.random);
        let Some(session) = session else { return SessionCommand::Open(number) };
        match random.u8(..40) {
            0 => SessionCommand::Close(session.client()),
            // Each of these limits is sometimes too small for the clients.
            1 | 2 => SessionCommand::Limits(Limits::new(
                random.u64(2..6),
                random.u64(1..5),
                random.u64(200..1_000),
            )),
            _ => {
                let place = random.usize(..IN_FLIGHT).min(unanswered.len());
                if place == unanswered.len() {
                    unanswered.push(session.request(number.to_be_bytes().to_vec()));
                }
                session.renew(&mut unanswered[place]);
                SessionCommand::Request(unanswered[place].clone())
            }
        }
    }
}

impl Services<Machine> for Repeaters {
    fn work(&mut self, _: &Running<'_, Machine>, at: Moment) -> Result<Vec<sim::Request>, String> {
        let is_pause = at.now.as_secs() % 3 == 2; // together with the simulator's own clients
        if is_pause || at.now < self.next_attempt {
            return Ok(Vec::new());
        }
        self.next_attempt = at.now + Duration::from_millis(self.random.u64(..150));
        let (client, number) = (self.random.usize(..CLIENTS), self.attempts.len() as u64);
        let command = self.next_command(client, number);
        let proposal = sim::Request::Propose { number, term: None, command: command.encode() };
        self.attempts.push((client, command));
        Ok(vec![proposal])
    }

    fn handle_response(
        &mut self,
        on: &Running<'_, Machine>,
        _: Moment,
        number: u64,
        response: Response<Outcome<u64>>,
    ) -> Result<(), String> {
        let Response::Applied(outcome) = response else { return Ok(()) };
        let (client, command) = &self.attempts[number as usize];
        let client = &mut self.clients[*client];
        if let Outcome::Opened(id) = outcome {
            client.session.get_or_insert(Session::new(id));
        }

        let SessionCommand::Request(request) = command else { return Ok(()) };
        let first = on.machine.inner().data.first_answer(&request.data);
        let place = client.unanswered.iter().position(|open| open.data == request.data);
        let count = match outcome {
            Outcome::Applied(answer) if Some(answer) == first => &self.answers.first,
            Outcome::Repeated(answer) if Some(answer) == first => &self.answers.repeated,
            Outcome::Refused(Refusal::UnknownClient(_)) => &self.answers.forgotten,
            Outcome::Refused(Refusal::TooManyAnswers { .. }) => &self.answers.too_many,
            Outcome::Refused(Refusal::Finished { .. }) if place.is_none() => return Ok(()),
            _ => return Err(format!("a request gets {outcome:?}, and first got {first:?} (O40)")),
        };
        count.fetch_add(1, Ordering::Relaxed);

        let is_lost = self.random.u8(..3) == 0;
        let Some((place, session)) = place.zip(client.session.as_mut()).filter(|_| !is_lost) else {
            return Ok(());
        };
        match outcome {
            Outcome::Refused(Refusal::UnknownClient(_)) => *client = Client::default(),
            Outcome::Refused(_) => {}
            _ => session.finish(&client.unanswered.remove(place)),
        }
        Ok(())
    }
}
