//! The commands of one member until they are answered, as a value without threads or clocks: which attempt is due, and
//! what a caller is told (V1).
//!
//! A command waits for its version, gets a number, and is attempted under that number in one session only, until it has
//! an answer or its deadline passes. Numbers continue across sessions, so a late result never meets another command.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use oarlock_raftnode::error::Busy;
use oarlock_raftnode::sessions::{ClientId, Outcome, Refusal, Request, SessionCommand};
use oarlock_raftnode::{Bytes, NodeEnd, ProposeError};

use crate::call::Resolver;
use crate::machine::SESSION_LIMITS;
use crate::{Error, Unknown};

/// The number of the attempt to open a session. Those of commands begin at 1.
const OPEN: u64 = 0;

/// The limit for all unanswered commands. Each counts [`COMMAND_OVERHEAD`] beside its length; one alone always fits.
const MAX_BYTES: usize = 64 << 20;
const COMMAND_OVERHEAD: usize = 256;

/// The result of an attempt. The output is `None` if the answer of an earlier attempt is lost.
pub(crate) type Attempted<O> = Result<Outcome<Option<O>>, ProposeError>;

/// A caller's encoded command.
pub(crate) struct Command<O> {
    pub(crate) data: Bytes,
    pub(crate) version: u32,
    pub(crate) deadline: Instant,
    pub(crate) resolver: Resolver<O>,
}

impl<O> Command<O> {
    const fn cost(&self) -> usize {
        self.data.len() + COMMAND_OVERHEAD
    }
}

struct Numbered<O> {
    command: Command<O>,
    /// The session of the first attempt. Another one would not know whether the command has taken effect.
    client: Option<ClientId>,
    /// The attempts that were not definitely refused, including one in progress.
    undecided: u32,
    /// The last definite refusal.
    refusal: Option<ProposeError>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Session {
    Closed,
    Opening,
    /// Opening has failed, and is repeated at the next tick.
    Failed,
    Open(ClientId),
}

pub(crate) struct Queue<O> {
    session: Session,
    /// The attempts to open a session that have failed in a row.
    pub(crate) failed_opens: u32,
    /// Why no session could be opened last.
    refusal: ProposeError,
    /// Whether the member knows a leader. Without one, an attempt would only make the outcome unknown.
    pub(crate) has_leader: bool,
    /// The version that all members have.
    version: u32,
    /// Commands of later versions. They have no number yet, which would hold up the session's window.
    held: Vec<Command<O>>,
    numbered: BTreeMap<u64, Numbered<O>>,
    last_number: u64,
    /// Numbers whose attempt is due.
    due: BTreeSet<u64>,
    /// Numbers that are due again at the next tick.
    failed: Vec<u64>,
    bytes: usize,
    /// No command has an earlier deadline.
    earliest: Option<Instant>,
    /// Results to deliver, once the queue's lock is released.
    pub(crate) results: Vec<(Resolver<O>, Result<O, Error>)>,
}

impl<O> Queue<O> {
    pub(crate) const fn new() -> Self {
        Self {
            session: Session::Closed,
            failed_opens: 0,
            refusal: ProposeError::NoLeader,
            has_leader: true,
            version: 0,
            held: Vec::new(),
            numbered: BTreeMap::new(),
            last_number: OPEN,
            due: BTreeSet::new(),
            failed: Vec::new(),
            bytes: 0,
            earliest: None,
            results: Vec::new(),
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn push(&mut self, command: Command<O>) {
        if !self.is_empty() && self.bytes + command.cost() > MAX_BYTES {
            let busy = Error::Refused(ProposeError::Busy(Busy::Requests));
            return self.results.push((command.resolver, Err(busy)));
        }
        self.bytes += command.cost();
        self.earliest = Some(self.earliest.unwrap_or(command.deadline).min(command.deadline));
        self.number_or_hold(command);
    }

    fn number_or_hold(&mut self, command: Command<O>) {
        if command.version > self.version {
            return self.held.push(command); // until every member can read it (V2)
        }
        self.last_number += 1;
        let numbered = Numbered { command, client: None, undecided: 0, refusal: None };
        self.numbered.insert(self.last_number, numbered);
        self.due.insert(self.last_number);
    }

    /// The highest number up to which no answer is needed.
    fn finished(&self) -> u64 {
        self.numbered.keys().next().map_or(self.last_number, |first| first - 1)
    }

    /// The first due number, unless the session would refuse it as too far ahead.
    fn next_due(&self) -> Option<u64> {
        let first = self.due.first().copied().filter(|_| self.has_leader);
        first.filter(|due| due - self.finished() <= SESSION_LIMITS.answers)
    }

    pub(crate) fn has_attempt(&self) -> bool {
        matches!(self.session, Session::Closed | Session::Open(_)) && self.next_due().is_some()
    }

    /// The next attempt to make, with the number under which its result goes to [`handle`](Self::handle).
    pub(crate) fn next_attempt(&mut self) -> Option<(u64, SessionCommand)> {
        let number = self.next_due()?;
        let client = match self.session {
            Session::Open(client) => client,
            Session::Opening | Session::Failed => return None,
            Session::Closed => {
                self.session = Session::Opening;
                return Some((OPEN, SessionCommand::Open(oarlock_raftnode::hosted::random_id())));
            }
        };

        self.due.remove(&number);
        let finished = self.finished();
        let numbered = self.numbered.get_mut(&number)?;
        numbered.undecided += 1;
        let client = *numbered.client.get_or_insert(client);
        let request = Request::new(client, number, finished, numbered.command.data.clone());
        Some((number, SessionCommand::Request(request)))
    }

    /// The deadline of the command with this number; `None` for the attempt to open a session.
    pub(crate) fn deadline(&self, number: u64) -> Option<Instant> {
        self.numbered.get(&number).map(|numbered| numbered.command.deadline)
    }

    pub(crate) fn handle(&mut self, number: u64, result: Attempted<O>) {
        if number == OPEN {
            return self.handle_open(result);
        }

        let error = match result {
            Ok(Outcome::Applied(output) | Outcome::Repeated(output)) => {
                return self.finish(number, |_| output.ok_or(Error::Answer));
            }
            // The limit of answers was lowered through the handle.
            Ok(Outcome::Refused(Refusal::TooManyAnswers { .. })) => {
                ProposeError::Busy(Busy::Requests)
            }
            Ok(_) => {
                let client = self.numbered.get(&number).and_then(|numbered| numbered.client);
                if client.map(Session::Open) == Some(self.session) {
                    self.session = Session::Closed;
                }
                let unknown = Error::OutcomeUnknown(Unknown::SessionForgotten);
                return self.finish(number, |_| Err(unknown));
            }
            Err(error) => error,
        };

        let Some(numbered) = self.numbered.get_mut(&number) else { return };
        let is_final = matches!(error, ProposeError::TooLarge { .. }) && numbered.undecided == 1;
        if is_final {
            return self.finish(number, |_| Err(Error::Refused(error)));
        }
        if error.is_definite() {
            numbered.undecided -= 1;
            numbered.refusal = Some(error);
        }
        self.failed.push(number);
    }

    fn handle_open(&mut self, result: Attempted<O>) {
        self.failed_opens = if result.is_ok() { 0 } else { self.failed_opens.saturating_add(1) };
        (self.session, self.refusal) = match result {
            Ok(Outcome::Opened(client)) => (Session::Open(client), ProposeError::NoLeader),
            Err(error) if error.is_definite() => (Session::Failed, error),
            _ => (Session::Failed, ProposeError::NoLeader),
        };
    }

    /// Makes failed attempts due again, releases the commands up to `version`, and ends those whose deadline has
    /// passed. Returns those of them that still waited for their version.
    pub(crate) fn tick(&mut self, now: Instant, version: u32) -> Vec<Command<O>> {
        if self.session == Session::Failed {
            self.session = Session::Closed;
        }
        let failed = self.failed.drain(..);
        self.due.extend(failed.filter(|number| self.numbered.contains_key(number)));
        self.raise_version(version);

        if self.earliest.is_none_or(|earliest| now < earliest) {
            return Vec::new();
        }

        let late = self.numbered.iter().filter(|(_, numbered)| numbered.command.deadline <= now);
        for number in late.map(|(number, _)| *number).collect::<Vec<_>>() {
            // Without an attempt, the command lacked a leader, a session, or a place in its window.
            let waited_for = match self.session {
                _ if !self.has_leader => ProposeError::NoLeader,
                Session::Open(_) => ProposeError::Busy(Busy::Requests),
                _ => self.refusal.clone(),
            };
            self.finish(number, |numbered| match numbered.undecided {
                0 => Err(Error::Refused(numbered.refusal.take().unwrap_or(waited_for))),
                _ => Err(Error::OutcomeUnknown(Unknown::Deadline)),
            });
        }

        let late: Vec<_> = self.held.extract_if(.., |command| command.deadline <= now).collect();
        self.bytes -= late.iter().map(Command::cost).sum::<usize>();
        let commands =
            self.held.iter().chain(self.numbered.values().map(|numbered| &numbered.command));
        self.earliest = commands.map(|command| command.deadline).min();
        late
    }

    pub(crate) const fn version(&self) -> u32 {
        self.version
    }

    pub(crate) fn raise_version(&mut self, version: u32) {
        if version > self.version {
            self.version = version;
            for command in std::mem::take(&mut self.held) {
                self.number_or_hold(command);
            }
        }
    }

    /// Ends all commands, because the member has ended.
    pub(crate) fn end(&mut self, end: &NodeEnd) {
        self.raise_version(u32::MAX);
        while let Some(&number) = self.numbered.keys().next() {
            self.finish(number, |numbered| match numbered.undecided {
                0 => Err(Error::ended(end.clone())),
                _ => Err(Error::OutcomeUnknown(Unknown::Ended(end.clone()))),
            });
        }
    }

    fn finish(&mut self, number: u64, result: impl FnOnce(&mut Numbered<O>) -> Result<O, Error>) {
        let Some(mut numbered) = self.numbered.remove(&number) else { return };
        self.due.remove(&number);
        self.bytes -= numbered.command.cost();
        let result = result(&mut numbered);
        self.results.push((numbered.command.resolver, result));
    }
}

#[cfg(test)]
mod tests;
