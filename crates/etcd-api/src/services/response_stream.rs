//! Streams of answers that are made one after the other, whenever the connection has room for one.
//!
//! No task runs beside such a stream, so nothing is left when its client is gone.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tonic::{Status, codegen::tokio_stream::Stream};

/// Makes the answers of a stream.
pub(super) trait ResponseSource: Send + 'static {
    type Item: Send + 'static;

    /// The next answer; `None` ends the stream. An error is the last answer.
    fn next(&mut self) -> impl Future<Output = Option<Result<Self::Item, Status>>> + Send;
}

/// The answers of one stream.
pub(crate) struct ResponseStream<T>(Option<Next<T>>);

/// The next answer, with those after it.
type Next<T> = Pin<Box<dyn Future<Output = Option<(Result<T, Status>, ResponseStream<T>)>> + Send>>;

impl<T: Send + 'static> ResponseStream<T> {
    pub(super) fn of(mut source: impl ResponseSource<Item = T>) -> Self {
        Self(Some(Box::pin(async move {
            let item = source.next().await?;
            Some((item, Self::of(source)))
        })))
    }
}

impl<T> Stream for ResponseStream<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(next) = &mut self.0 else { return Poll::Ready(None) };
        let Some((item, rest)) = ready!(next.as_mut().poll(cx)) else {
            self.0 = None;
            return Poll::Ready(None);
        };
        *self = rest;
        Poll::Ready(Some(item))
    }
}
