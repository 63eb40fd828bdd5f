//! Corrects the frames of clients that etcd serves, and `h2` would not.
//!
//! `h2` resets a stream whose `:authority` is not valid, or that uses the server's window before the client has
//! acknowledged it. It closes a connection at its 101st empty DATA frame. It has no setting for any of these.

mod authority;

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::LimitWarning;

/// The limit for the headers of a request, in bytes. Proxies allow about as much.
pub(super) const MAX_HEADER_BYTES: u32 = 64 << 10;

static LONG_HEADERS: LimitWarning = LimitWarning::new();

/// The first bytes of an HTTP/2 client (RFC 9113, 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of a frame's length, kind, flags and stream id, in bytes.
const FRAME_HEADER: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
const ACK: u8 = 0x1;
/// Stands in for the client's acknowledgement of the server's only settings. They raise limits, so they may count
/// from the start.
const SETTINGS_ACK: [u8; FRAME_HEADER] = [0, 0, 0, SETTINGS, ACK, 0, 0, 0, 0];
/// A kind of frame that is not assigned, which receivers ignore (RFC 9113, 5.5).
const IGNORED: u8 = 0xef;
const END_STREAM: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The longest frame that clients may send, unless the server allows longer ones, which this one never does.
const MAX_FRAME_BYTES: usize = 16 << 10;

/// A stream whose incoming bytes are corrected.
#[derive(Debug)]
pub(super) struct FrameFilter<T> {
    inner: T,
    parser: Parser,
    /// Bytes of a frame that has not arrived completely. The first `cleared` ones can be given out.
    pending: Vec<u8>,
    cleared: usize,
}

impl<T> FrameFilter<T> {
    pub(super) fn new(inner: T) -> Self {
        Self { inner, parser: Parser::Preface, pending: Vec::new(), cleared: 0 }
    }

    fn clear_pending(&mut self) {
        let Cleared { ready, len } = self.parser.clear(&mut self.pending);
        self.pending.truncate(len);
        self.cleared = ready;
    }
}

impl<T: AsyncRead + Unpin> FrameFilter<T> {
    /// Waits for the first bytes, and returns whether they begin HTTP/2. Later reads still return these bytes.
    /// Call it once, before them.
    pub(super) async fn speaks_http2(&mut self) -> io::Result<bool> {
        while self.parser == Parser::Preface {
            if self.inner.read_buf(&mut self.pending).await? == 0 {
                self.parser = Parser::Off;
            }
            self.clear_pending();
        }
        if self.parser == Parser::Off {
            return Ok(false);
        }

        self.pending.splice(PREFACE.len()..PREFACE.len(), SETTINGS_ACK);
        self.cleared += FRAME_HEADER;
        Ok(true)
    }

    /// Waits for the beginning of an HTTP/2 request, which later reads still return. Returns `false` if the client
    /// sends much else, or nothing more. Call it only after [`speaks_http2`](Self::speaks_http2).
    pub(super) async fn sends_request(&mut self) -> io::Result<bool> {
        let mut at = PREFACE.len();
        while at < MAX_FRAME_BYTES {
            match self.pending.get(at..at + 4) {
                Some([.., HEADERS]) => {
                    let mut rest = self.pending.split_off(self.cleared);
                    let Cleared { ready, len } = self.parser.clear(&mut rest);
                    self.pending.extend_from_slice(&rest[..len]);
                    self.cleared += ready;
                    return Ok(true);
                }
                Some(&[a, b, c, _]) => {
                    at += FRAME_HEADER + u32::from_be_bytes([0, a, b, c]) as usize;
                }
                _ => {
                    if self.inner.read_buf(&mut self.pending).await? == 0 {
                        break;
                    }
                }
            }
        }
        Ok(false)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for FrameFilter<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            if this.cleared > 0 {
                let given = this.cleared.min(buf.remaining());
                buf.put_slice(&this.pending[..given]);
                this.pending.drain(..given);
                this.cleared -= given;
                return Poll::Ready(Ok(()));
            }

            if this.pending.is_empty() {
                // The common case: the bytes are corrected in the reader's buffer.
                let before = buf.filled().len();
                ready!(Pin::new(&mut this.inner).poll_read(cx, buf))?;
                let arrived = &mut buf.filled_mut()[before..];
                if arrived.is_empty() {
                    return Poll::Ready(Ok(())); // the end of the stream
                }

                let Cleared { ready, len } = this.parser.clear(arrived);
                this.pending.extend_from_slice(&arrived[ready..len]);
                buf.set_filled(before + ready);
                if ready > 0 {
                    return Poll::Ready(Ok(()));
                }
            }

            let mut more = [0; 4096];
            let mut more = ReadBuf::new(&mut more);
            ready!(Pin::new(&mut this.inner).poll_read(cx, &mut more))?;
            if more.filled().is_empty() {
                // The stream ended in the middle of a frame. The rest is passed on unchanged.
                this.parser = Parser::Off;
            }
            this.pending.extend_from_slice(more.filled());
            this.clear_pending();
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for FrameFilter<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

/// The state of the filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Parser {
    /// The beginning of the stream.
    Preface,
    /// HTTP/2. The next `skip` bytes belong to a frame that is passed on unchanged.
    Frames { skip: usize },
    /// HTTP/1, or the end of the stream.
    Off,
}

/// What the filter has made of some bytes.
struct Cleared {
    /// How many can be given out. The caller must pass the others again, with more bytes after them.
    ready: usize,
    /// How many are left after the corrections.
    len: usize,
}

impl Parser {
    /// Corrects `bytes`, which follow those that were cleared before.
    fn clear(&mut self, mut bytes: &mut [u8]) -> Cleared {
        let mut at = 0;
        if *self == Self::Preface {
            if bytes.len() < PREFACE.len() && PREFACE.starts_with(bytes) {
                return Cleared { ready: 0, len: bytes.len() };
            }
            if bytes.starts_with(PREFACE) {
                *self = Self::Frames { skip: 0 };
                at = PREFACE.len();
            } else {
                *self = Self::Off;
            }
        }

        let Self::Frames { skip } = self else {
            return Cleared { ready: bytes.len(), len: bytes.len() };
        };

        loop {
            let step = (*skip).min(bytes.len() - at);
            *skip -= step;
            at += step;

            let Some(&[a, b, c, kind, flags, ..]) = bytes.get(at..at + FRAME_HEADER) else { break };
            let mut len = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
            if len == 0 && is_hidden_when_empty(kind, flags) {
                bytes[at + 3] = IGNORED;
            }

            // `h2` does not tell when it refuses headers. Those beyond the limit fill at least two frames, unless they
            // consist of many short or repeated fields.
            if kind == CONTINUATION && len == MAX_FRAME_BYTES {
                LONG_HEADERS.log(format_args!(
                    "a request is near or beyond the limit of {} KiB of headers, from which on it gets status 431",
                    MAX_HEADER_BYTES >> 10
                ));
            }

            if kind == HEADERS && len <= MAX_FRAME_BYTES {
                let end = at + FRAME_HEADER + len;
                let Some(payload) = bytes.get_mut(at + FRAME_HEADER..end) else { break };
                let before =
                    usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);

                // Unreadable headers are passed on, and the server reports the error.
                if let Some(removed) = payload.get_mut(before..).and_then(authority::correct) {
                    len -= removed;
                    bytes[at + 1..at + 3].copy_from_slice(&(len as u16).to_be_bytes());
                    bytes.copy_within(end.., end - removed);
                    let left = bytes.len() - removed;
                    bytes = &mut bytes[..left];
                }
            }

            *skip = len;
            at += FRAME_HEADER;
        }
        Cleared { ready: at, len: bytes.len() }
    }
}

/// Whether `h2` must not see such a frame if it is empty: data that ends no stream, or the acknowledgement of settings.
const fn is_hidden_when_empty(kind: u8, flags: u8) -> bool {
    match kind {
        DATA => flags & END_STREAM == 0,
        SETTINGS => flags & ACK != 0,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const END_HEADERS: u8 = 0x4;

    // Fields of HPACK's static table (RFC 7541, appendix A).
    const EMPTY_AUTHORITY: u8 = 0x81;
    const METHOD_POST: u8 = 0x83;
    const PATH_ROOT: u8 = 0x84;
    const SCHEME_HTTP: u8 = 0x86;
    /// The name `:authority`. The length and the bytes of its value follow.
    const AUTHORITY_IS: u8 = 0x41;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame =
            vec![0, (payload.len() >> 8) as u8, payload.len() as u8, kind, flags, 0, 0, 0, 1];
        frame.extend_from_slice(payload);
        frame
    }

    /// `:method POST`, an authority, and a header as text.
    fn headers(authority: &[u8], huffman: bool) -> Vec<u8> {
        const TABLE_SIZE_4096: [u8; 3] = [0x3f, 0xe1, 0x1f];
        let mut block = TABLE_SIZE_4096.to_vec();
        block.extend([METHOD_POST, AUTHORITY_IS, authority.len() as u8 | u8::from(huffman) << 7]);
        block.extend_from_slice(authority);
        block.extend_from_slice(b"\x40\x02te\x08trailers");
        block
    }

    fn stream(authority: &[u8], huffman: bool) -> Vec<u8> {
        let block = headers(authority, huffman);
        const PAD_LENGTH_AND_PRIORITY: &[u8] = &[2, 0, 0, 0, 0, 9];
        let padded = [PAD_LENGTH_AND_PRIORITY, &block, &[0, 0]].concat();
        [
            PREFACE,
            &frame(SETTINGS, 0, b"012345"),
            &frame(HEADERS, END_HEADERS, &block),
            &frame(DATA, END_STREAM, b"http://data"),
            &frame(HEADERS, END_HEADERS | PADDED | PRIORITY, &padded),
        ]
        .concat()
    }

    /// Reads through the filter. The bytes arrive `chunk` at a time.
    async fn read(bytes: Vec<u8>, chunk: usize) -> Vec<u8> {
        let (mut from, to) = tokio::io::duplex(chunk);
        let writer = tokio::spawn(async move {
            from.write_all(&bytes).await.expect("read to the end");
        });
        let mut out = Vec::new();
        FrameFilter::new(to).read_to_end(&mut out).await.expect("no error");
        writer.await.expect("no panic");
        out
    }

    #[tokio::test]
    async fn an_invalid_authority_is_replaced_wherever_reads_end() {
        // `https://www.example.com` and `www.example.com` in HPACK's Huffman code.
        const URL: &[u8] = b"\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";
        const NAME: &[u8] = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";

        for (given, huffman, is_valid) in [
            (&b"http://127.0.0.1:2379/"[..], false, false),
            (b"#initially=[http://a:1]", false, false),
            (b"a:1,b:1", false, false),
            (b"a:1%2Cb:1", false, false),
            (URL, true, false),
            (NAME, true, true),
            (b"[::1]:2379", false, true),
        ] {
            let given = stream(given, huffman);
            let expected = if is_valid { given.clone() } else { stream(b"-", false) };
            for chunk in [1, 2, 3, 7, 24, 33, 34, 60, 1000] {
                assert_eq!(read(given.clone(), chunk).await, expected, "{chunk} bytes at a time");
            }
        }
    }

    #[tokio::test]
    async fn empty_authorities_and_empty_data_are_left_out() {
        let given = [
            frame(HEADERS, END_HEADERS, &[METHOD_POST, EMPTY_AUTHORITY, SCHEME_HTTP]),
            frame(DATA, 0, b""),
            frame(DATA, END_STREAM, b""),
        ];
        let expected = [
            frame(HEADERS, END_HEADERS, &[METHOD_POST, SCHEME_HTTP]),
            frame(IGNORED, 0, b""),
            frame(DATA, END_STREAM, b""),
        ];
        let [given, expected] = [given, expected].map(|it| [PREFACE, &it.concat()].concat());
        assert_eq!(read(given, 1000).await, expected);
    }

    #[tokio::test]
    async fn a_client_may_use_the_window_before_it_acknowledges_it() {
        const WINDOW: u32 = 1 << 20;
        let settings = [0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];
        let request = [
            frame(HEADERS, END_HEADERS, &[METHOD_POST, SCHEME_HTTP, PATH_ROOT]),
            frame(DATA, 0, &[0; 16_000]).repeat(5),
        ];
        let ends = [&SETTINGS_ACK[..], &frame(DATA, END_STREAM, b"")].concat();
        let (mut client, server) = tokio::io::duplex(WINDOW as usize);
        client.write_all(&[PREFACE, &settings].concat()).await.expect("there is room");

        let mut server = FrameFilter::new(server);
        assert!(server.speaks_http2().await.expect("no error"));
        let mut builder = h2::server::Builder::new();
        builder.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
        let mut server = builder.handshake::<_, bytes::Bytes>(server).await.expect("HTTP/2");

        let _client = tokio::spawn(async move {
            const WINDOW_UPDATE: [u8; 4] = [0, 0, 4, 8];
            let mut received = Vec::new();
            while !received.windows(4).any(|head| head == WINDOW_UPDATE) {
                client.read_buf(&mut received).await.expect("the connection lives");
            }
            client.write_all(&[request.concat(), ends].concat()).await.expect("there is room");
            client
        });

        let (request, _respond) = server.accept().await.expect("a request").expect("no error");
        tokio::spawn(async move { server.accept().await.map(drop) });
        let (mut body, mut len) = (request.into_body(), 0);
        while let Some(data) = body.data().await {
            len += data.expect("the stream lives").len();
        }
        assert_eq!(len, 80_000);
    }

    #[tokio::test]
    async fn plain_http_and_broken_frames_pass_unchanged() {
        let cut = stream(b"http://127.0.0.1:2379", false);
        for bytes in [
            b"POST http:// HTTP/1.1\r\n\r\n".to_vec(),
            b"P".to_vec(),
            Vec::new(),
            [PREFACE, &frame(HEADERS, 0, &[AUTHORITY_IS, 0xff, 0xff, 0xff, 0xff, 1])].concat(),
            [PREFACE, &frame(HEADERS, 0, &[AUTHORITY_IS, 60, b'h'])].concat(),
            cut[..PREFACE.len() + 30].to_vec(),
        ] {
            for chunk in [1, 1000] {
                assert_eq!(read(bytes.clone(), chunk).await, bytes);
            }
        }
    }

    proptest! {
        /// No input causes a panic, or adds bytes.
        #[test]
        fn arbitrary_bytes_come_through(bytes in proptest::collection::vec(any::<u8>(), 0..200), flags: u8) {
            for mut whole in [[PREFACE, &bytes].concat(), [PREFACE, &frame(HEADERS, flags, &bytes)].concat()] {
                let Cleared { ready, len } = Parser::Preface.clear(&mut whole);
                prop_assert!(ready <= len && len <= whole.len());
            }
        }
    }
}
