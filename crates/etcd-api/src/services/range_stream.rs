//! `etcdserverpb.KV/RangeStream`: a range in many messages, all of one revision (K7).
//!
//! Merged, the messages are the answer of `Range`. Only the last has the header, `more` and `count`, as in etcd 3.7.

use std::collections::VecDeque;

use axum::{body::Body, response::Response};
use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use oarlock_grpc::trailers;
use oarlock_kv::{ListingParts, pb::RangeRequest};
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::Status;

use super::{
    Api,
    range_body::{MAX_BUFFERED_BYTES, grpc_response, put_header},
    reads::reserve,
    response_stream::{ResponseSource, ResponseStream},
    stream_shutdown::Ended,
};
use crate::{error::Error, node::Backend, validation::Validated};

/// The number of `RangeStreamResponse.range_response`.
const RANGE_RESPONSE: u32 = 1;

impl<B: Backend> Api<B> {
    pub(super) async fn range_stream(
        &self,
        validated: Validated<'_, RangeRequest>,
    ) -> Result<Response, Status> {
        if !validated.request.serializable {
            self.confirm(&validated).await?; // the read sees every answered write (O24)
        }

        let store = self.backend.kv();
        // The listing outlives the memory that was reserved for the request's buffer (S6).
        let request = RangeRequest {
            key: Bytes::copy_from_slice(&validated.request.key),
            range_end: Bytes::copy_from_slice(&validated.request.range_end),
            ..validated.request
        };
        let Some(mut measuring) = store.list(&request).map_err(Error::from)? else {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        };

        self.counts.reads.add_ranges(1);
        while !measuring.step().map_err(Error::from)? {
            tokio::task::yield_now().await;
        }
        let listing = measuring.finish(self.header_at(0)).map_err(Error::from)?;
        self.authorize_again(&validated)?; // the rights may have ended meanwhile (U4)

        let caller = validated.caller;
        let memory = reserve(caller.budget(), listing.remaining().min(MAX_BUFFERED_BYTES)).await?;
        let frames = Frames {
            parts: Some(listing.into_parts()),
            ready: VecDeque::new(),
            ended: Box::pin(self.stream_shutdown.ended(caller.requires_leader)),
        };
        Ok(grpc_response(Body::new(StreamBody::new(ResponseStream::of(frames))), memory))
    }
}

/// The body of the answer. A message is made when the client has read those before it.
struct Frames {
    /// `None` after the trailers.
    parts: Option<ListingParts>,
    /// The pieces of the present message that were not sent yet.
    ready: VecDeque<Bytes>,
    /// Resolves when the stream has to end.
    ended: Ended,
}

impl Frames {
    /// Makes the next message. Returns `false` after the last one.
    async fn make_message(&mut self) -> Result<bool, Error> {
        while self.ready.is_empty() {
            tokio::select! {
                biased;
                error = &mut self.ended => return Err(error),
                () = tokio::task::yield_now() => {}
            }
            let Some(part) = self.parts.as_mut().and_then(Iterator::next) else { return Ok(false) };
            self.ready = part?.into();
        }

        let len: usize = self.ready.iter().map(Bytes::len).sum();
        let mut field = Vec::new();
        encode_key(RANGE_RESPONSE, WireType::LengthDelimited, &mut field);
        encode_varint(len as u64, &mut field);

        let mut head = Vec::new();
        put_header(field.len() + len, &mut head)?;
        self.ready.push_front([head, field].concat().into());
        Ok(true)
    }
}

impl ResponseSource for Frames {
    type Item = Frame<Bytes>;

    async fn next(&mut self) -> Option<Result<Frame<Bytes>, Status>> {
        self.parts.as_ref()?;
        let made = if self.ready.is_empty() { self.make_message().await } else { Ok(true) };
        let status = match made {
            Ok(true) => return self.ready.pop_front().map(|piece| Ok(Frame::data(piece))),
            Ok(false) => Status::ok(""),
            Err(error) => error.into(),
        };
        self.parts = None; // releases the revision
        Some(Ok(trailers(&status)))
    }
}
