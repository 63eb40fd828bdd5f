//! Answers of gRPC as the bodies of HTTP answers.

use std::{
    convert::Infallible,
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
    let (mut json, mut begin) = (Json::new(message, schema), String::new());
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
pub(super) struct Lines {
    messages: Messages,
    schema: &'static Message,
    /// The message of the present line.
    json: Option<Json>,
    /// The unsent part of the present line.
    piece: String,
}

impl Lines {
    /// The body that begins with a message that was already taken out of `messages`.
    pub(super) fn new(first: Bytes, messages: Messages, schema: &'static Message) -> Self {
        let mut lines = Self { messages, schema, json: None, piece: String::new() };
        lines.begin(first);
        lines
    }

    fn begin(&mut self, message: Bytes) {
        self.piece.push_str(r#"{"result":"#);
        self.json = Some(Json::new(message, self.schema));
    }
}

impl HttpBody for Lines {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        if this.json.is_none() {
            match ready!(this.messages.poll_next(cx)) {
                Some(Ok(message)) => this.begin(message),
                Some(Err(status)) => {
                    return Poll::Ready(Some(Ok(Frame::data(error::last_line(&status).into()))));
                }
                None => return Poll::Ready(None),
            }
        }
        if let Some(json) = &mut this.json {
            match json.write(&mut this.piece) {
                // The newline is sent with the end of the object. Some clients treat any chunk that ends in this way as
                // a whole answer.
                Ok(true) => {
                    this.piece.push_str("}\n");
                    this.json = None;
                }
                Ok(false) => {}
                Err(malformed) => {
                    this.json = None;
                    this.piece = error::last_line(&Status::internal(malformed.to_string()));
                }
            }
        }
        Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut this.piece).into()))))
    }
}
