//! The bodies of unary answers over gRPC. That of a long `Range` is made as fast as its client reads (K7).
//!
//! tonic encodes a message at once. For a long list, that copies all values and occupies a core that writes need.
//! The bytes here are the same as tonic's. This module does not know the connection.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll},
};

use axum::{
    body::{Body, HttpBody},
    http::{HeaderValue, header::CONTENT_TYPE},
    response::Response,
};
use bytes::{BufMut, Bytes};
use hyper::body::Frame;
use oarlock_grpc::{ConnectionBudget, MESSAGE_HEADER, ResponseMemory, trailers};
use oarlock_kv::{
    Listing, PendingReply, ReadError, Reply,
    pb::{RangeRequest, TxnRequest, TxnResponse},
};
use prost::Message;
use tonic::{Code, Status};

use super::{
    Api, ValidatedRead,
    reads::{check_size, reserve},
    shared_encoding::{EncodedResponses, has_shared_value},
    small_reads::ReadRequest,
};
use crate::{error::Error, node::Backend};

/// The longest answer that is made completely before its first byte is sent, in bytes. Such an answer cannot break off.
/// A longer one reserves this much for the pieces that are on their way.
pub(super) const MAX_BUFFERED_BYTES: usize = 4 << 20;

impl<B: Backend> Api<B> {
    /// Answers a read for which [`Api::read_few`] returned `None`. This may take long, so it belongs on a worker.
    pub(crate) async fn read_many(
        self,
        ValidatedRead { request, caller, generation }: ValidatedRead,
        budget: ConnectionBudget,
    ) -> Response {
        let answer = match &request {
            ReadRequest::Range(range) => {
                let answer = self.range_body(range, &budget).await;
                self.validator.authorize_again(generation, &caller, range).and(answer)
            }
            ReadRequest::Txn(txn) => {
                let answer = self.txn_body(txn, &budget).await;
                self.validator.authorize_again(generation, &caller, txn).and(answer)
            }
        };
        into_http(answer)
    }

    async fn range_body(
        &self,
        request: &RangeRequest,
        budget: &ConnectionBudget,
    ) -> Result<(RangeBody, ResponseMemory), Error> {
        if let Some(answer) = self.list(request, budget).await? {
            return Ok(answer);
        }
        let (message, memory) = self.read_range(request.clone(), Some(budget)).await?;
        Ok((RangeBody::whole(&message)?, memory))
    }

    async fn txn_body(
        &self,
        request: &TxnRequest,
        budget: &ConnectionBudget,
    ) -> Result<(RangeBody, ResponseMemory), Error> {
        let (message, memory) = self.read_txn(request, Some(budget)).await?;
        self.counts.reads.add_txn(&message);
        Ok((RangeBody::of_txn(message)?, memory))
    }

    /// Answers a write whose keys [`Api::complete_few`] did not read. This belongs on a worker, too.
    pub(crate) async fn complete_many(
        self,
        reply: PendingReply,
        budget: ConnectionBudget,
    ) -> Response {
        let answer = self.read_after_write(reply, Some(&budget)).await;
        into_http(answer.and_then(|(reply, memory)| {
            let body = match &reply {
                Reply::Put(message) => RangeBody::whole(message),
                Reply::DeleteRange(message) => RangeBody::whole(message),
                Reply::Txn(message) => RangeBody::whole(message),
                _ => Err(Error::WrongReply),
            };
            Ok((body?, memory))
        }))
    }

    /// `None` if the answer has to be made in another way: it is sorted, or the read has lost its revision.
    async fn list(
        &self,
        request: &RangeRequest,
        budget: &ConnectionBudget,
    ) -> Result<Option<(RangeBody, ResponseMemory)>, Error> {
        let Some(listing) = self.measure(request).await? else { return Ok(None) };
        let len = listing.remaining();
        let mut head = Vec::with_capacity(MESSAGE_HEADER);
        put_header(len, &mut head)?;
        let mut body = RangeBody::starting_with([head.into()]);
        let memory = reserve(Some(budget), len.min(MAX_BUFFERED_BYTES)).await?;

        let ahead = if len <= MAX_BUFFERED_BYTES { usize::MAX } else { 1 };
        for piece in body.listing.insert(listing).take(ahead) {
            let Ok(piece) = piece else { return Ok(None) };
            if !piece.is_empty() {
                body.ready.push_back(piece);
            }
            tokio::task::yield_now().await;
        }
        body.listing.take_if(|listing| listing.remaining() == 0); // releases the pin
        Ok(Some((body, memory)))
    }

    async fn measure(&self, request: &RangeRequest) -> Result<Option<Listing>, Error> {
        let store = self.backend.kv();
        let Some(mut measuring) = store.list(request)? else { return Ok(None) };
        while measuring.step() == Ok(false) {
            tokio::task::yield_now().await;
        }
        Ok(measuring.finish(self.header_at(0)).ok())
    }
}

/// The response with one message, and the memory that its handler has reserved.
pub(super) fn unary_response(response: tonic::Response<impl Message>) -> Response {
    let (_, message, mut extensions) = response.into_parts();
    let memory = extensions.remove().unwrap_or_default();
    into_http(RangeBody::whole(&message).map(|body| (body, memory)))
}

fn into_http(answer: Result<(RangeBody, ResponseMemory), Error>) -> Response {
    match answer {
        Ok((body, memory)) => grpc_response(Body::new(body), memory),
        Err(error) => Status::from(error).into_http(),
    }
}

/// The response with a `body` of gRPC's messages and trailers.
pub(super) fn grpc_response(body: Body, memory: ResponseMemory) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response.extensions_mut().insert(memory);
    response
}

/// Appends gRPC's header of a message of `bytes`.
pub(super) fn put_header(bytes: usize, to: &mut Vec<u8>) -> Result<(), Error> {
    check_size(bytes)?;
    to.put_u8(0); // not compressed
    to.put_u32(bytes as u32);
    Ok(())
}

/// The parts of an answer that were not sent yet, in their order.
struct RangeBody {
    ready: VecDeque<Bytes>,
    listing: Option<Listing>,
    status: Option<Status>,
}

impl RangeBody {
    fn starting_with(pieces: impl IntoIterator<Item = Bytes>) -> Self {
        Self {
            ready: pieces.into_iter().collect(),
            listing: None,
            status: Some(Status::new(Code::Ok, "")),
        }
    }

    /// Encodes `message` at once, because its values would keep whole pages of the store in memory (K6).
    fn whole(message: &impl Message) -> Result<Self, Error> {
        let len = message.encoded_len();
        let mut encoded = Vec::new();
        put_header(len, &mut encoded)?;
        encoded.reserve_exact(len);
        message.encode_raw(&mut encoded);
        Ok(Self::starting_with([encoded.into()]))
    }

    /// As [`whole`](Self::whole), but long values are shared with the store. The answer's memory counts them too,
    /// because they outlive a compaction.
    fn of_txn(message: TxnResponse) -> Result<Self, Error> {
        if !has_shared_value(&message) {
            return Self::whole(&message);
        }

        let mut encoded = EncodedResponses::default();
        encoded.push_txn(message)?;
        Ok(Self::starting_with(std::iter::from_fn(|| encoded.pop())))
    }

    fn next_piece(&mut self) -> Option<Result<Bytes, ReadError>> {
        self.ready.pop_front().map(Ok).or_else(|| self.listing.as_mut()?.next())
    }
}

impl HttpBody for RangeBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let status = match self.next_piece() {
            Some(Ok(piece)) if piece.is_empty() => {
                cx.waker().wake_by_ref(); // other tasks have their turn
                return Poll::Pending;
            }
            Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
            Some(Err(error)) => {
                // Go's clients show no status that arrives within a message.
                log::warn!(
                    target: "oarlock_server::api::range_body",
                    "a long list broke off, which its client may report as \"unexpected EOF\": {error}"
                );
                self.status.take().map(|_| Error::from(error).into())
            }
            None => self.status.take(),
        };
        Poll::Ready(status.map(|status| Ok(trailers(&status))))
    }
}
