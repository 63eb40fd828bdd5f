//! Requests that can be repeated: client sessions as in the Raft dissertation, section 6.3.
//!
//! After [`OutcomeUnknown`](crate::ProposeError::OutcomeUnknown) a plain proposal must not be repeated, because it may
//! take effect, even after a read has not found it. A [`Request`] of a session may be repeated: through any member,
//! after restarts and snapshots. It takes effect once, and every attempt gets the first answer.
//!
//! 1. Implement [`SessionMachine`] for your state machine, and start the node with [`Sessions::new`] around it.
//! 2. A client gets a [`Session`] from [`NodeHandle::open_session`](crate::NodeHandle::open_session).
//! 3. The client numbers each command with [`Session::request`], and gives the request to
//!    [`NodeHandle::propose_once`](crate::NodeHandle::propose_once) until it has an answer.
//! 4. The client calls [`Session::finish`]. Its next request lets the cluster forget the answer.
//!
//! A request that is never finished blocks its session in the end. A server cancels a handler at any `await` when its
//! client disconnects, so let a guard finish the request. A cancelled request may still take effect.
//!
//! ```
//! use std::sync::Mutex;
//!
//! use oarlock_raftnode::NodeHandle;
//! use oarlock_raftnode::sessions::{Outcome, Request, Session, SessionError};
//!
//! /// Finishes its request when it is dropped.
//! struct Unfinished<'a> {
//!     session: &'a Mutex<Session>,
//!     request: Request,
//! }
//!
//! impl Drop for Unfinished<'_> {
//!     fn drop(&mut self) {
//!         self.session.lock().unwrap().finish(&self.request);
//!     }
//! }
//!
//! async fn add_one(members: &[NodeHandle<Outcome<u64>>], session: &Mutex<Session>) -> Result<u64, SessionError> {
//!     let request = session.lock().unwrap().request(vec![1]);
//!     let guard = Unfinished { session, request };
//!
//!     let mut result = members[0].propose_once(&guard.request).await;
//!     for other in &members[1..] {
//!         if result.as_ref().is_err_and(SessionError::may_retry) {
//!             result = other.propose_once(&guard.request).await;
//!         }
//!     }
//!     Ok(result?.output)
//! }
//! ```
//!
//! When and through which member to repeat is the client's choice, so no call here does it. `oarlock-service` repeats
//! through its own member until a deadline.
//!
//! Plain proposals still work, also with `propose_in_term`; their output is [`Outcome::Applied`]. `examples/counter.rs`
//! is a whole program.
//!
//! A client in another process keeps the [`Session`] itself ([`Session::new`]), and sends the fields of each
//! [`Request`] to a member in the service's own protocol.
//!
//! Sessions are a layer around a state machine. They know nothing of Raft, clocks, or a member's settings: which
//! answers are kept follows from the log alone ([`Limits`]).

mod client;
pub use client::{SessionError, SessionPending};

#[cfg(feature = "testing")]
pub(crate) mod conformance;

pub use oarlock_sessions::{
    ClientId, Limits, Outcome, ParseClientIdError, Record, Refusal, Request, Session,
    SessionCommand, SessionMachine, SessionStore, Sessions, SessionsError,
};
