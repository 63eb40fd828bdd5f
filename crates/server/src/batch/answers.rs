//! Encodes the answers to unary calls.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use bytes::{BufMut, Bytes, BytesMut};
use h2::server::SendResponse;
use oarlock_kv::Reply;
use prost::Message;
use tonic::Status;

use super::MESSAGE_HEADER;
use crate::room::{Held, Piece};

/// The size of the buffers that answers share, in bytes. An answer that its client does not read keeps its whole
/// buffer.
const BUFFER: usize = 1 << 10;

/// Writes answers, and holds the headers, trailers and buffer that they share.
pub(super) struct Answers {
    head: HeaderMap,
    trailers: HeaderMap,
    buffer: BytesMut,
}

impl Answers {
    pub(super) fn new() -> Self {
        let kind = (header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
        Self {
            head: HeaderMap::from_iter([kind]),
            trailers: HeaderMap::from_iter([status]),
            buffer: BytesMut::new(),
        }
    }

    pub(super) fn reply(
        &mut self,
        respond: &mut SendResponse<Bytes>,
        reply: &Reply,
        held: Option<Held>,
    ) {
        match reply {
            Reply::Put(response) => self.send(respond, response, held),
            Reply::DeleteRange(response) => self.send(respond, response, held),
            Reply::Txn(response) => self.send(respond, response, held),
            other => drop(respond.send_response(crate::api::mismatch(other).into_http(), true)),
        }
    }

    /// Sends an answer. An error means that the client has gone, or has cancelled its request.
    pub(super) fn send(
        &mut self,
        respond: &mut SendResponse<Bytes>,
        message: &impl Message,
        held: Option<Held>,
    ) {
        let len = message.encoded_len();
        if self.buffer.capacity() < MESSAGE_HEADER + len {
            self.buffer = BytesMut::with_capacity(BUFFER.max(MESSAGE_HEADER + len));
        }
        self.buffer.put_u8(0); // not compressed
        self.buffer.put_u32(len as u32);
        message.encode_raw(&mut self.buffer);
        let mut data = self.buffer.split().freeze();
        if let Some(held) = held {
            data = Bytes::from_owner(Piece::new(data, Arc::new(held)));
        }
        let mut head = Response::new(());
        head.headers_mut().clone_from(&self.head);
        let send = || {
            let mut stream = respond.send_response(head, false)?;
            stream.send_data(data, false)?;
            stream.send_trailers(self.trailers.clone())
        };
        let sent: Result<(), h2::Error> = send();
        drop(sent);
    }

    pub(super) fn error(&self, respond: &mut SendResponse<Bytes>, error: impl Into<Status>) {
        drop(respond.send_response(error.into().into_http(), true));
    }
}
