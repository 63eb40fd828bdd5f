//! Answers reads from the present state.

use oarlock_kv::pb::RangeRequest;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{Call, answers::Answers};
use crate::{
    api::{Api, Dispatch, MemberState, Method},
    backend::Backend,
    connections, http2,
};

/// Answers reads within the task of their connection, while their bytes are in the processor's caches.
pub(super) trait AtOnce: Send + Sync {
    /// Answers the reads among `calls` if they need no round, as on a sole member (O24). Returns the other calls.
    fn answer(&self, calls: Vec<Call>) -> Vec<Call>;
}

pub(super) struct Reader<B> {
    api: Api<B>,
    workers: Handle,
    answers: Mutex<Answers>,
}

impl<B: Backend> Reader<B> {
    pub(super) fn new(api: Api<B>, workers: Handle) -> Self {
        Self { api, workers, answers: Mutex::new(Answers::new()) }
    }

    /// Answers reads, for which the present state is new enough.
    pub(super) fn read(&self, reads: Vec<(RangeRequest, Call)>, state: &MemberState) {
        if reads.len() > 1 {
            self.api.prefetch(reads.iter().map(|(request, _)| request));
        }
        let mut answers = self.answers.lock();
        for (request, mut call) in reads {
            match self.api.read_few(&request, &call.client, state) {
                Ok(Some((response, held))) => answers.send(&mut call.respond, &response, held),
                Ok(None) => {
                    let response = self.api.clone().read_many(request, call.client);
                    let response = async { Ok(connections::hold_until_sent(response.await)) };
                    self.workers.spawn(http2::respond_with(response, call.respond));
                }
                Err(error) => answers.error(&mut call.respond, error),
            }
        }
    }
}

impl<B: Backend> AtOnce for Reader<B> {
    fn answer(&self, calls: Vec<Call>) -> Vec<Call> {
        let is_read = |call: &Call| call.method == Method::Range;
        if !calls.iter().any(is_read) || !self.api.is_state_current() {
            return calls;
        }
        let state = self.api.member_state();
        let (mut reads, mut others) = (Vec::with_capacity(calls.len()), Vec::new());
        for call in calls {
            match is_read(&call).then(|| self.api.begin(&state, &call)) {
                Some(Ok(Dispatch::Read(request))) => reads.push((request, call)),
                _ => others.push(call), // the task refuses a faulty read
            }
        }
        self.read(reads, &state);
        others
    }
}
