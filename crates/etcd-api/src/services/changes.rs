//! Changes of keys, for requests that wait for one: a watch like those of clients, without a stream to the client.

use std::collections::VecDeque;

use bytes::Bytes;
use oarlock_kv::pb::{Event, WatchCreateRequest, watch_request::RequestUnion};
use tonic::Status;

use super::{Api, watch::Session};
use crate::{error::Error, node::Backend, validation::Caller};

/// The changes of one key, or of a range.
pub(super) struct Changes<B> {
    watch: Session<B>,
    events: VecDeque<Event>,
}

impl<B: Backend> Changes<B> {
    /// Watches `key`, or the keys from there up to `range_end`, from `revision` on.
    pub(super) async fn new(
        api: &Api<B>,
        caller: &Caller,
        key: Bytes,
        range_end: Bytes,
        revision: i64,
    ) -> Result<Self, Error> {
        let mut watch = api.session(caller);
        let create =
            WatchCreateRequest { key, range_end, start_revision: revision, ..Default::default() };
        watch.receive(RequestUnion::CreateRequest(create).into()).await?;
        Ok(Self { watch, events: VecDeque::new() })
    }

    /// The next change. `None` if a compaction has overtaken the watch: then look at the keys again.
    pub(super) async fn next(&mut self) -> Result<Option<Event>, Status> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(Some(event));
            }

            // The changes may all be there, and tonic sends nothing while an observer stays ready (S14).
            tokio::task::yield_now().await;
            let response = self.watch.next().await?;
            if response.canceled && response.compact_revision == 0 {
                let refused = Error::Refused(response.cancel_reason);
                return Err(self.watch.denial.take().unwrap_or(refused).into());
            }
            if response.canceled {
                return Ok(None);
            }
            self.events = response.events.into();
        }
    }
}
