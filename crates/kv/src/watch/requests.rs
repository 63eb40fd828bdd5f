//! Handles the requests on a watch stream: create, cancel and progress.

use bytes::Bytes;

use super::{
    cursor::Cursor,
    stream::{NO_WATCH, Stream, Watch, compacted_response, header},
};
use crate::{
    Refusal, Store,
    pb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion},
    span::{End, Span},
};

/// The limit of unsent answers, as in etcd. At the limit, the client's further requests have to wait.
const MAX_UNSENT_ANSWERS: usize = 128;

/// Why a watch is refused. The client gets the text; that of the first three is etcd's.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum WatchRejection {
    #[error(transparent)]
    Store(#[from] Refusal),
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    #[error("oarlock: a watch id must not be negative")]
    NegativeId,
    #[error("oarlock: too many watches on one stream: open another one")]
    TooMany,
}

impl From<RequestUnion> for WatchRequest {
    fn from(request: RequestUnion) -> Self {
        Self { request_union: Some(request) }
    }
}

impl Stream {
    /// Whether to read the next request from the client. If not, first send what [`next`](Self::next) returns.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.answers.len() < MAX_UNSENT_ANSWERS
    }

    /// The number of watches, for callers that limit the total number of watches across several streams. A watch that a
    /// compaction has ended counts until the client cancels it.
    #[must_use]
    pub fn watches(&self) -> usize {
        self.watches.len()
    }

    /// Bytes of the keys and range ends of its watches.
    #[must_use]
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Takes a request of the client. The answer, if it gets one, comes from [`next`](Self::next).
    pub fn receive(&mut self, request: &WatchRequest) {
        let shared = self.shared.clone();
        let store = shared.0.store.read();
        match &request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request, &store),
            Some(RequestUnion::CancelRequest(request)) => {
                self.cancel(request.watch_id, store.revision(), String::new());
            }
            Some(RequestUnion::ProgressRequest(_)) => self.is_progress_requested = true,
            None => {}
        }
    }

    /// Answers a create request that the client has no permission for, or that cannot be served for another reason that
    /// the store does not know.
    pub fn refuse(&mut self, reason: impl Into<String>) {
        let revision = self.shared.with(Store::revision);
        self.push_refusal(reason.into(), revision);
    }

    /// Ends each watch for which `deny` gives a reason, and returns their ids. `deny` gets the watch's key and range
    /// end; an empty key comes as `\0`. Call this when [`users_generation`](crate::Shared::users_generation) has
    /// changed.
    ///
    /// The client gets a response with `canceled` and the reason. No further event of the watch is sent, not even the
    /// rest of a response that was split.
    pub fn cancel_where(
        &mut self,
        mut deny: impl FnMut(&[u8], &[u8]) -> Option<String>,
    ) -> Vec<i64> {
        let denied = self.watches.iter().filter_map(|(id, watch)| {
            let span = &watch.as_ref()?.cursor.span;
            Some((*id, deny(&span.from, span.range_end())?))
        });
        let denied: Vec<(i64, String)> = denied.collect();

        let revision = self.shared.with(Store::revision);
        let mut canceled = Vec::with_capacity(denied.len());
        for (id, reason) in denied {
            self.parts.retain(|part| part.watch_id != id);
            self.cancel(id, revision, reason);
            canceled.push(id);
        }
        canceled
    }

    fn push_refusal(&mut self, cancel_reason: String, revision: i64) {
        self.answers.push_back(WatchResponse {
            header: header(revision),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason,
            ..Default::default()
        });
    }

    fn create(&mut self, request: &WatchCreateRequest, store: &Store) {
        // Copies the keys, which may be slices that would keep a larger buffer in memory.
        let key = if request.key.is_empty() { &[0][..] } else { &request.key };
        let [key, end] = [key, &request.range_end].map(Bytes::copy_from_slice);
        let key_bytes = key.len() + end.len();
        let span = Span::new(&key, &end);

        let id = match self.check(request, &span, key_bytes) {
            Ok(id) => id,
            Err(refused) => return self.push_refusal(refused.to_string(), store.revision()),
        };
        self.answers.push_back(WatchResponse {
            header: header(store.revision()),
            watch_id: id,
            created: true,
            ..Default::default()
        });

        let start = match request.start_revision {
            0 => 0,
            start => store.first_needed(&span, start),
        };
        if start != 0 && start < store.first_change() {
            let compact_revision = store.compact_revision_for(start);
            let canceled = WatchResponse { compact_revision, ..compacted_response(id, store) };
            self.answers.push_back(canceled);
            self.watches.insert(id, None);
            return;
        }

        let next = if start == 0 { store.revision() + 1 } else { start };
        let hub = &self.shared.0.hub;
        let number = hub.add(self.number, id, &span, store, &self.shared.0.pins);
        let watch = Watch {
            cursor: Cursor::new(span, next, request),
            number,
            start: request.start_revision,
            is_behind: false,
            ticket: 0,
            splits: request.fragment,
            wants_progress: request.progress_notify,
            had_events: false,
        };
        self.progress_watches += usize::from(watch.wants_progress);
        self.key_bytes += key_bytes;
        self.watches.insert(id, Some(Box::new(watch)));
        self.set_behind(id, next, store);
    }

    /// Checks a create request, and returns the id for the new watch.
    fn check(
        &mut self,
        request: &WatchCreateRequest,
        span: &Span,
        key_bytes: usize,
    ) -> Result<i64, WatchRejection> {
        if request.start_revision < 0 {
            return Err(Refusal::Compacted.into());
        }
        if matches!(&span.end, End::Before(end) if *end <= span.from) {
            return Err(WatchRejection::EmptyRange);
        }
        if self.watches.len() >= self.settings.watches
            || self.key_bytes + key_bytes > self.settings.key_bytes
        {
            return Err(WatchRejection::TooMany);
        }

        match request.watch_id {
            ..0 => Err(WatchRejection::NegativeId),
            0 => {
                while self.watches.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                Ok(self.next_id - 1)
            }
            id if self.watches.contains_key(&id) => Err(WatchRejection::DuplicateId),
            id => Ok(id),
        }
    }

    fn cancel(&mut self, watch_id: i64, revision: i64, cancel_reason: String) {
        self.end(watch_id);
        if self.watches.remove(&watch_id).is_some() {
            let header = header(revision);
            let response = WatchResponse {
                header,
                watch_id,
                canceled: true,
                cancel_reason,
                ..Default::default()
            };
            self.answers.push_back(response);
        }
    }

    /// Ends the watch `id`, and keeps the id in use.
    pub(super) fn end(&mut self, id: i64) {
        let Some(watch) = self.watches.get_mut(&id).and_then(Option::take) else { return };
        self.shared.0.hub.remove(watch.number, &watch.cursor.span);
        self.mailbox.pending.lock().watches.remove(&id);
        if watch.is_behind {
            self.forget_behind(watch.ticket);
        }
        self.progress_watches -= usize::from(watch.wants_progress);
        let span = &watch.cursor.span;
        self.key_bytes -= span.from.len() + span.range_end().len();
    }
}
