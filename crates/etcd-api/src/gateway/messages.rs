//! The messages of a gRPC answer, and its status.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::{
    body::{Body, HttpBody},
    response::Response,
};
use bytes::{Buf, Bytes};
use oarlock_grpc::MESSAGE_HEADER;
use tonic::{Code, Status};

/// Writes the length into the first [`MESSAGE_HEADER`] bytes of `message`, which the caller has filled with zeros.
pub(super) fn frame(mut message: Vec<u8>) -> Bytes {
    // Longer messages are refused by their size before.
    let len = u32::try_from(message.len().saturating_sub(MESSAGE_HEADER)).unwrap_or(u32::MAX);
    message[1..MESSAGE_HEADER].copy_from_slice(&len.to_be_bytes());
    message.into()
}

/// The messages that a method answers.
pub(super) struct Messages {
    body: Body,
    arrived: Bytes,
    /// Known from the headers if there is no message.
    status: Option<Status>,
}

impl Messages {
    pub(super) fn new(response: Response) -> Self {
        let (head, body) = response.into_parts();
        let status = Status::from_header_map(&head.headers);
        Self { body, arrived: Bytes::new(), status }
    }

    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// The next message. An error is the last one.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if let Some(message) = self.take() {
                return Poll::Ready(Some(Ok(message)));
            }
            if let Some(status) = self.status.take() {
                self.body = Body::empty();
                self.status = Some(Status::ok("")); // an error is told once
                let is_error = status.code() != Code::Ok;
                return Poll::Ready(is_error.then_some(Err(status)));
            }

            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.push(data),
                    Err(frame) => {
                        self.status = frame.trailers_ref().and_then(Status::from_header_map);
                    }
                },
                Some(Err(error)) => self.status = Some(Status::internal(error.to_string())),
                None => self.status = Some(Status::internal("oarlock: an answer without a status")),
            }
        }
    }

    fn push(&mut self, data: Bytes) {
        self.arrived = if self.arrived.is_empty() {
            data // the usual case: nothing is copied
        } else {
            // The second piece of a message makes room for all of it, so later ones copy only themselves.
            let missing = self.message_end().unwrap_or(0).saturating_sub(self.arrived.len());
            let mut all = Vec::from(std::mem::take(&mut self.arrived));
            all.reserve_exact(missing.max(data.len()));
            all.extend_from_slice(&data);
            all.into()
        };
    }

    /// The length of the first message with its header, once that header has arrived.
    fn message_end(&self) -> Option<usize> {
        Some(MESSAGE_HEADER + self.arrived.get(1..MESSAGE_HEADER)?.get_u32() as usize)
    }

    fn take(&mut self) -> Option<Bytes> {
        let end = self.message_end()?;
        if self.arrived.len() < end {
            return None;
        }

        // An empty remainder would keep the buffer of a large message.
        let is_all = self.arrived.len() == end;
        let mut message =
            if is_all { std::mem::take(&mut self.arrived) } else { self.arrived.split_to(end) };
        message.advance(MESSAGE_HEADER);
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_in_many_pieces_is_gathered_in_one_buffer() {
        let message = frame([vec![0; MESSAGE_HEADER], vec![7; 100_000]].concat());
        let (mut messages, mut buffers) = (Messages::new(Response::default()), Vec::new());
        for piece in message.chunks(1000) {
            assert_eq!(messages.take(), None);
            messages.push(message.slice_ref(piece));
            buffers.push(messages.arrived.as_ptr());
        }
        buffers.dedup();
        assert_eq!(buffers.len(), 2, "the first piece, and the whole message");
        assert_eq!(messages.take(), Some(message.slice(MESSAGE_HEADER..)));
    }
}
