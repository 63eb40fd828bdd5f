//! How gRPC uses HTTP/2 (`PROTOCOL-HTTP2.md` of grpc/grpc).

use axum::http::{HeaderMap, HeaderValue, header::CONTENT_TYPE};
use bytes::Bytes;
use hyper::body::Frame;
use tonic::Status;

/// The bytes before each message: one for whether it is compressed, and four for its length.
pub const MESSAGE_HEADER: usize = 5;

/// Whether the content type is gRPC's, which `application/grpc-web` is not.
#[inline]
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    matches!(kind.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

/// The last frame of a response's body.
pub fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    // A text that is no valid header is left out. The code is written before.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}
