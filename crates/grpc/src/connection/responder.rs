//! Encodes the answers to unary calls.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use bytes::{BufMut, Bytes, BytesMut};
use h2::server::SendResponse;
use prost::Message;
use tonic::Status;

use super::Call;
use crate::{
    budget::{Reservation, ReservedChunk},
    framing::MESSAGE_HEADER,
};

/// The size of the buffers that answers share, in bytes. An answer that its client does not read keeps its whole
/// buffer.
const BUFFER_BYTES: usize = 1 << 10;

/// Writes answers, and holds the headers, trailers and buffer that they share.
#[derive(Debug)]
pub struct Responder {
    head: HeaderMap,
    trailers: HeaderMap,
    buffer: BytesMut,
}

impl Default for Responder {
    fn default() -> Self {
        let kind = (header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
        Self {
            head: HeaderMap::from_iter([kind]),
            trailers: HeaderMap::from_iter([status]),
            buffer: BytesMut::new(),
        }
    }
}

impl Responder {
    /// Answers `call`, unless its client has gone or has cancelled it. `reservation` is kept until the answer is sent.
    pub fn send<H>(
        &mut self,
        call: &mut Call<H>,
        message: &impl Message,
        reservation: Option<Reservation>,
    ) {
        let len = message.encoded_len();
        if self.buffer.capacity() < MESSAGE_HEADER + len {
            self.buffer = BytesMut::with_capacity(BUFFER_BYTES.max(MESSAGE_HEADER + len));
        }
        self.buffer.put_u8(0); // not compressed
        self.buffer.put_u32(len as u32);
        message.encode_raw(&mut self.buffer);

        let mut data = self.buffer.split().freeze();
        if let Some(reservation) = reservation {
            data = Bytes::from_owner(ReservedChunk::new(data, Arc::new(reservation)));
        }

        drop(self.send_frames(&mut call.stream, data));
    }

    fn send_frames(&self, respond: &mut SendResponse<Bytes>, data: Bytes) -> Result<(), h2::Error> {
        let mut head = Response::new(());
        head.headers_mut().clone_from(&self.head);
        let mut stream = respond.send_response(head, false)?;
        stream.send_data(data, false)?;
        stream.send_trailers(self.trailers.clone())
    }

    /// Ends `call` with an error.
    pub fn error<H>(&self, call: &mut Call<H>, error: impl Into<Status>) {
        drop(call.stream.send_response(error.into().into_http(), true));
    }
}
