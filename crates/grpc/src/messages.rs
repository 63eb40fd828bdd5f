//! Reads the messages of a gRPC request, within the [`RequestBudget`].

use std::io::Read;

use axum::{body::Body, http::HeaderMap};
use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use http_body_util::BodyExt;
use tonic::Status;

use crate::{
    LimitWarning,
    framing::{GRPC_ENCODING, MESSAGE_HEADER},
    request_budget::{RequestBudget, RequestMemory, Upload},
};

/// A message with gRPC's header, not compressed, and its memory.
pub type RequestMessage = (Bytes, RequestMemory);

/// The messages in the body of a request. The errors of its methods are those for the client.
#[derive(Debug)]
pub struct RequestMessages {
    body: Body,
    budget: RequestBudget,
    max_bytes: usize,
    is_gzip: bool,
    /// The bytes of the last frame that follow those in `message`.
    rest: Bytes,
    /// The header of the present message, as far as it has arrived.
    header: [u8; MESSAGE_HEADER],
    /// The present message with its header, as far as it has arrived.
    message: Upload,
}

impl RequestMessages {
    /// Reads messages of up to `max_bytes`, before and after they are unpacked.
    ///
    /// # Errors
    /// The headers name another compression than gzip.
    pub fn new(
        headers: &HeaderMap,
        body: Body,
        budget: &RequestBudget,
        max_bytes: usize,
    ) -> Result<Self, Status> {
        let is_gzip = match headers.get(&GRPC_ENCODING).map(|name| name.as_bytes()) {
            None | Some(b"identity") => false,
            Some(b"gzip") => true,
            Some(_) => {
                let mut status =
                    Status::unimplemented("oarlock: compress with gzip, or not at all");
                let accepted = tonic::metadata::MetadataValue::from_static("gzip,identity");
                status.metadata_mut().insert("grpc-accept-encoding", accepted);
                return Err(status);
            }
        };

        Ok(Self {
            body,
            budget: budget.clone(),
            max_bytes,
            is_gzip,
            rest: Bytes::new(),
            header: [0; MESSAGE_HEADER],
            message: budget.upload(),
        })
    }

    /// The next message of a stream; `None` at its end. No byte is lost if the future is dropped.
    ///
    /// # Errors
    /// The message is too large or malformed, there is no memory for it, or the client has cancelled the request.
    pub async fn next(&mut self) -> Result<Option<RequestMessage>, Status> {
        if self.receive().await? { self.take().map(Some) } else { Ok(None) }
    }

    /// The first message, once the body has ended. Until then the budget can drop it, as any incomplete body.
    ///
    /// # Errors
    /// As for [`next`](Self::next), and if there is no message.
    pub async fn single(mut self) -> Result<RequestMessage, Status> {
        if !self.receive().await? {
            return Err(Status::internal("oarlock: the request has no message"));
        }
        while self.read_frame().await? {}
        self.take()
    }

    /// Reads until the present message is complete. Returns `false` if the body ends before its first byte.
    async fn receive(&mut self) -> Result<bool, Status> {
        loop {
            let arrived = self.message.len();
            let whole = self.whole_len()?;
            if arrived == whole {
                return Ok(true);
            }
            let has_more = !self.rest.is_empty() || self.read_frame().await?;
            if !has_more {
                if arrived > 0 {
                    return Err(Status::internal("oarlock: the request ends within a message"));
                }
                return Ok(false);
            }

            let piece = &self.rest[..self.rest.len().min(whole - arrived)];
            if arrived < MESSAGE_HEADER {
                self.header[arrived..][..piece.len()].copy_from_slice(piece);
            }
            self.message.push(piece, whole)?;
            // Unlike after `advance`, an empty slice does not keep the frame's buffer.
            self.rest = self.rest.slice(piece.len()..);
        }
    }

    /// The length of the present message with its header, or only that of the header until it has arrived.
    fn whole_len(&self) -> Result<usize, Status> {
        if self.message.len() < MESSAGE_HEADER {
            return Ok(MESSAGE_HEADER);
        }
        let [_, len @ ..] = self.header;
        let len = u32::from_be_bytes(len) as usize;
        let max = self.max_bytes;
        if len > max {
            // grpc-go's text (`recvMsg` in its `rpc_util.go`), which etcd's clients know.
            let text = format!("grpc: received message larger than max ({len} vs. {max})");
            return Err(too_large(text));
        }
        Ok(MESSAGE_HEADER + len)
    }

    /// Replaces `rest` by the next frame's data. Returns `false` at the end of the body.
    async fn read_frame(&mut self) -> Result<bool, Status> {
        self.rest = Bytes::new();
        let Some(frame) = self.body.frame().await else { return Ok(false) };
        let frame = frame.map_err(|error| Status::from_error(error.into_inner()))?;
        self.rest = frame.into_data().unwrap_or_default();
        Ok(true)
    }

    fn take(&mut self) -> Result<RequestMessage, Status> {
        let (message, memory) = self.message.take()?;
        match self.header {
            [0, ..] => Ok((message, memory)),
            [1, ..] if self.is_gzip => self.unpack(&message[MESSAGE_HEADER..]),
            _ => Err(Status::internal("oarlock: a message is compressed without a grpc-encoding")),
        }
    }

    fn unpack(&self, packed: &[u8]) -> Result<RequestMessage, Status> {
        let mut decoder = MultiGzDecoder::new(packed);
        let mut unpacked = self.budget.upload();
        let max = self.max_bytes;

        // gzip ends with the unpacked length of its last member (RFC 1952, 2.3.1). That only chooses the buffer's
        // steps.
        let announced = packed.last_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize);
        let announced = MESSAGE_HEADER + announced.min(max);
        unpacked.push(&[0; MESSAGE_HEADER], announced)?;

        let mut piece = [0; 16 << 10];
        loop {
            let len = decoder.read(&mut piece).map_err(|error| {
                Status::internal(format!(
                    "grpc: failed to decompress the received message: {error}"
                ))
            })?;
            if len == 0 {
                break;
            }
            if unpacked.len() - MESSAGE_HEADER + len > max {
                let text =
                    format!("grpc: received message after decompression larger than max {max}");
                return Err(too_large(text));
            }
            unpacked.push(&piece[..len], announced)?;
        }

        let (message, memory) = unpacked.take()?;
        let mut message = Vec::from(message);
        let len = (message.len() - MESSAGE_HEADER) as u32;
        message[1..MESSAGE_HEADER].copy_from_slice(&len.to_be_bytes());
        Ok((message.into(), memory))
    }
}

fn too_large(text: String) -> Status {
    static TOO_LARGE: LimitWarning = LimitWarning::new();
    TOO_LARGE.log(format_args!("refused a request beyond the limit for a gRPC message: {text}"));
    Status::resource_exhausted(text)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};
    use tonic::{Code, codegen::tokio_stream};

    use super::*;

    fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
        [&[flag][..], &(message.len() as u32).to_be_bytes(), message].concat()
    }

    fn packed(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(message).expect("memory");
        framed(1, &encoder.finish().expect("memory"))
    }

    /// The messages of `body`, which arrives in frames of `size`.
    fn messages(body: &[u8], size: usize, budget: &RequestBudget) -> RequestMessages {
        let frames = body.chunks(size).map(|it| Ok::<_, !>(Bytes::copy_from_slice(it)));
        let body = Body::from_stream(tokio_stream::iter(frames.collect::<Vec<_>>()));
        let headers =
            HeaderMap::from_iter([(GRPC_ENCODING.clone(), "gzip".parse().expect("text"))]);
        RequestMessages::new(&headers, body, budget, 100_000).expect("gzip")
    }

    #[tokio::test]
    async fn messages_are_found_wherever_the_frames_end() {
        let (budget, long) = (RequestBudget::new(1 << 20), [7; 300]);
        let body = [framed(0, b""), packed(&long), framed(0, b"abc")].concat();
        for size in 1..=body.len() {
            let mut messages = messages(&body, size, &budget);
            for expected in [&b""[..], &long, b"abc"] {
                let (message, _) = messages.next().await.expect("valid").expect("a message");
                assert_eq!(message, framed(0, expected), "in frames of {size}");
            }
            assert!(messages.next().await.expect("valid").is_none());
        }
    }

    /// A stream whose client reads no answers is not asked for its next message.
    #[tokio::test]
    async fn no_frame_is_kept_after_its_last_message() {
        let frame = Bytes::from(framed(0, &[7; 50_000]));
        let (headers, budget) = (HeaderMap::new(), RequestBudget::new(1 << 20));
        let messages = RequestMessages::new(&headers, frame.clone().into(), &budget, 100_000);
        let mut messages = messages.expect("not compressed");
        messages.next().await.expect("valid").expect("a message");
        assert!(frame.is_unique(), "S6: the frame is kept, and not counted");
    }

    #[tokio::test]
    async fn a_message_counts_with_its_unpacked_size() {
        let (budget, body) = (RequestBudget::new(160_000), packed(&[0; 100_000]));
        let first = messages(&body, 100, &budget).single().await.expect("it fits");
        assert_eq!(budget.used(), 100_005);
        let second = messages(&body, 100, &budget).single().await;
        assert_eq!(second.expect_err("it does not fit").code(), Code::ResourceExhausted);
        drop(first);
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn malformed_and_oversized_messages_are_refused() {
        let budget = RequestBudget::new(1 << 20);
        for (body, text) in [
            (vec![], "has no message"),
            (vec![0, 0, 0], "ends within a message"),
            (vec![0, 0, 0, 0, 2, 9], "ends within a message"),
            (vec![0, 255, 255, 255, 255], "larger than max (4294967295 vs. 100000)"),
            (packed(&[0; 100_001]), "after decompression larger than max"),
            (framed(1, b"no gzip"), "failed to decompress"),
            (framed(2, b""), "without a grpc-encoding"),
        ] {
            let error = messages(&body, 64, &budget).single().await.expect_err(text);
            assert!(error.message().contains(text), "{error}");
        }
        assert_eq!(budget.used(), 0);
    }
}
