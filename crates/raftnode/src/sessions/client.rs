//! The calls that propose the commands of sessions.

use std::pin::Pin;
use std::task::{Context, Poll};

use oarlock_core::{Applied, ProposeError};
use oarlock_sessions::{ClientId, Limits, Outcome, Refusal, Request, Session, SessionCommand};

use crate::{NodeHandle, Pending};

/// Why an attempt at a command of a session has no answer.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The proposal failed, or its outcome is unknown. Repeating it is safe in both cases.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The entry was committed, and refused.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The cluster is below the level of [`Sessions::from_level`](super::Sessions::from_level). Nothing was
    /// proposed. [`NodeHandle::wait_machine_level`] waits for the level, or names the members that hold it back.
    #[error("the cluster has not reached the machine level at which sessions begin")]
    BelowLevel,
}

oarlock_logstore::debug_as_message!(SessionError);

impl SessionError {
    /// Whether the same call may succeed later, or through another member.
    #[must_use]
    pub const fn may_retry(&self) -> bool {
        !matches!(self, Self::Refused(_) | Self::Propose(ProposeError::TooLarge { .. }))
    }
}

/// The pending result of a command of a session. Like a [`Pending`], it can be waited for or awaited.
#[derive(Debug)]
#[must_use = "the request continues, but its result is lost"]
pub struct SessionPending<O, T> {
    /// `None` below the level of sessions.
    proposal: Option<Pending<Applied<Outcome<O>>, ProposeError>>,
    extract: Extract<O, T>,
}

/// Takes the result from the kind of outcome that a command has.
type Extract<O, T> = fn(Applied<Outcome<O>>) -> Option<T>;

impl<O, T> SessionPending<O, T> {
    /// Blocks until there is a result, as [`Pending::wait`] does.
    ///
    /// # Errors
    /// [`SessionError`].
    pub fn wait(self) -> Result<T, SessionError> {
        let proposal = self.proposal.ok_or(SessionError::BelowLevel)?;
        result(proposal.wait()?, self.extract)
    }
}

impl<O, T> Future for SessionPending<O, T> {
    type Output = Result<T, SessionError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let proposal = self.proposal.as_mut().ok_or(SessionError::BelowLevel)?;
        Pin::new(proposal).poll(context).map(|applied| result(applied?, self.extract))
    }
}

fn result<O, T>(applied: Applied<Outcome<O>>, extract: Extract<O, T>) -> Result<T, SessionError> {
    match applied.output {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => extract(applied).ok_or(SessionError::BelowLevel),
    }
}

/// # Sessions
///
/// For a node whose state machine has [`Sessions`](super::Sessions).
impl<O: Send + 'static> NodeHandle<Outcome<O>> {
    /// Opens a session. After an error, open another one: a session that is never used is forgotten in time.
    pub fn open_session(&self) -> SessionPending<O, Session> {
        let command = SessionCommand::Open(oarlock_core::util::ids::random_id());
        self.propose_command(&command, |applied| match applied.output {
            Outcome::Opened(client) => Some(Session::new(client)),
            _ => None,
        })
    }

    /// Makes one attempt at a request. However many attempts are made, on whichever members, the request takes effect
    /// once, and each has the output of that time. Index and term are those of this attempt's entry.
    pub fn propose_once(&self, request: &Request) -> SessionPending<O, Applied<O>> {
        let command = SessionCommand::Request(request.clone());
        self.propose_command(&command, |Applied { index, term, output }| {
            Some(Applied { index, term, output: output.into_output()? })
        })
    }

    /// Forgets a session and its answers. A session that is unknown is no error.
    pub fn close_session(&self, client: ClientId) -> SessionPending<O, ()> {
        self.propose_command(&SessionCommand::Close(client), done)
    }

    /// Sets how much all members keep for sessions, by an entry of the log.
    pub fn limit_sessions(&self, limits: Limits) -> SessionPending<O, ()> {
        self.propose_command(&SessionCommand::Limits(limits), done)
    }

    fn propose_command<T>(
        &self,
        command: &SessionCommand,
        extract: Extract<O, T>,
    ) -> SessionPending<O, T> {
        SessionPending {
            proposal: self.has_session_level().then(|| self.propose(command.encode())),
            extract,
        }
    }
}

fn done<O>(applied: Applied<Outcome<O>>) -> Option<()> {
    matches!(applied.output, Outcome::Done).then_some(())
}
