//! Answers of gRPC as the bodies of HTTP answers.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::Frame;
use oarlock_etcd_proto::schema::Message;
use tonic::Status;

use super::{
    error,
    messages::Messages,
    write::{Json, Malformed},
};

/// The body for one message. A small one is complete at once, so that its length is known.
pub(super) fn single(message: Bytes, schema: &'static Message) -> Result<Body, Malformed> {
    let mut json = Json::new(message, schema);
    let mut begin = String::new();
    if json.write(&mut begin)? {
        return Ok(Body::from(begin));
    }
    Ok(Body::new(Single { json: Some(json), begin }))
}

struct Single {
    /// `None` once it is written.
    json: Option<Json>,
    /// The first piece, until it is sent.
    begin: String,
}

impl HttpBody for Single {
    type Data = Bytes;
    type Error = Malformed;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Malformed>>> {
        let mut piece = std::mem::take(&mut self.begin);
        if piece.is_empty() {
            let Some(json) = &mut self.json else { return Poll::Ready(None) };
            if json.write(&mut piece)? {
                self.json = None;
            }
        }
        Poll::Ready(Some(Ok(Frame::data(piece.into()))))
    }
}

/// The body for a stream of messages: one line for each, and one for an error at the end.
///
/// Each line is one frame, and so one chunk of HTTP/1, as in etcd. Clients such as `etcd3gw` parse each chunk alone.
pub(super) struct Lines {
    first: Option<Bytes>,
    messages: Messages,
    schema: &'static Message,
}

impl Lines {
    /// The memory of a line, as a multiple of what its message reserves. Base64 adds a third, and the names and numbers
    /// of an event take less than twice the overhead that is reserved for it.
    pub(super) const MEMORY_FACTOR: usize = 2;

    /// The body that begins with a message that was already taken out of `messages`.
    pub(super) fn new(first: Bytes, messages: Messages, schema: &'static Message) -> Self {
        Self { first: Some(first), messages, schema }
    }

    fn line(&self, message: Bytes) -> Result<String, Malformed> {
        let mut line = String::from(r#"{"result":"#);
        line.reserve(message.len() + message.len() / 2);
        Json::new(message, self.schema).write_all(&mut line)?;
        line.push_str("}\n");
        line.shrink_to_fit();
        Ok(line)
    }
}

impl HttpBody for Lines {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let next = match self.first.take() {
            Some(first) => Some(Ok(first)),
            None => ready!(self.messages.poll_next(cx)),
        };
        let line = match next {
            Some(Ok(message)) => self.line(message).unwrap_or_else(|malformed| {
                error::last_line(&Status::internal(malformed.to_string()))
            }),
            Some(Err(status)) => error::last_line(&status),
            None => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(Frame::data(line.into()))))
    }
}
