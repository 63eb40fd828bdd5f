//! The client's side of a session: the numbers of its requests.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{ClientId, Request};

/// Numbers the requests of one client. It belongs to no member, and cannot be cloned, because two commands with the
/// same number would count as one.
///
/// Call [`request`](Self::request), propose the request and retry it as often as needed, and then
/// [`finish`](Self::finish) it.
#[derive(Debug)]
pub struct Session {
    client: ClientId,
    last: u64,
    unfinished: BTreeSet<u64>,
}

impl Session {
    /// Starts numbering the requests of a session that has had none yet.
    #[must_use]
    pub const fn new(client: ClientId) -> Self {
        Self { client, last: 0, unfinished: BTreeSet::new() }
    }

    /// The id of the session.
    #[must_use]
    pub const fn client(&self) -> ClientId {
        self.client
    }

    /// Gives a command the next number.
    #[must_use]
    pub fn request(&mut self, data: impl Into<Bytes>) -> Request {
        self.last += 1;
        self.unfinished.insert(self.last);
        Request::new(self.client, self.last, self.finished(), data)
    }

    /// Updates the `finished` number of an unfinished request. Call it before you retry after
    /// [`Refusal::TooManyAnswers`](crate::Refusal::TooManyAnswers).
    pub fn renew(&self, request: &mut Request) {
        request.finished = self.finished();
    }

    /// Declares that the request will not be proposed again, because it has its answer or was given up. A request that
    /// is never finished blocks the session after [`Limits::answers`](crate::Limits::answers) further ones. So if
    /// a task can be cancelled while it waits for the answer, call this from a guard's `drop`.
    pub fn finish(&mut self, request: &Request) {
        if request.client == self.client {
            self.unfinished.remove(&request.sequence);
        }
    }

    fn finished(&self) -> u64 {
        self.unfinished.first().map_or(self.last, |first| first - 1)
    }
}
