//! An HTTP/1.1 client that sends exactly the bytes that a test gives it.

use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::services::tests::Served;
use crate::wait::BOUND;

/// An answer, whose body is text until it is [parsed](Answer::parsed).
#[derive(Debug)]
pub(crate) struct Answer<B = String> {
    pub(crate) status: u16,
    /// The headers, in lower case.
    pub(crate) head: String,
    pub(crate) body: B,
}

impl Answer {
    #[track_caller]
    pub(crate) fn parsed(self) -> Answer<Value> {
        let Self { status, head, body } = self;
        let body = serde_json::from_str(&body).unwrap_or_else(|error| panic!("{error}: {body}"));
        Answer { status, head, body }
    }
}

/// Calls a method below `/v3/`.
pub(crate) async fn post(served: &Served, path: &str, body: &str) -> Answer {
    request(served, "POST", &format!("/v3/{path}"), "", body).await
}

/// Sends a request with more `headers`, each with its end of line.
pub(crate) async fn request(
    served: &Served,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> Answer {
    let host = if headers.starts_with("Host:") { "" } else { "Host: localhost\r\n" };
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\n{host}{headers}Connection: close\r\nContent-Length: {length}\r\n\r\n"
    );
    let mut stream = TcpStream::connect(served.address).await.expect("listens");
    stream.write_all(head.as_bytes()).await.expect("takes the head");
    // A server may answer before it has read all.
    let _ = stream.write_all(body.as_bytes()).await;
    read(&mut stream).await
}

/// Reads an answer up to its announced length, or to the end of the connection.
pub(crate) async fn read(stream: &mut TcpStream) -> Answer {
    let mut answer = Vec::new();
    while !is_complete(&answer) {
        if stream.read_buf(&mut answer).await.expect("answers") == 0 {
            break;
        }
    }
    let answer = String::from_utf8(answer).expect("text");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    let head = head.to_lowercase();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    let is_chunked = head.contains("transfer-encoding: chunked");
    let body = if is_chunked { unchunk(body) } else { body.to_owned() };
    Answer { status, head, body }
}

fn is_complete(answer: &[u8]) -> bool {
    let answer = String::from_utf8_lossy(answer);
    let Some((head, body)) = answer.split_once("\r\n\r\n") else { return false };
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    length.is_some_and(|length| length.parse() == Ok(body.len()))
}

fn unchunk(mut rest: &str) -> String {
    let mut body = String::new();
    loop {
        let (size, after) = rest.split_once("\r\n").expect("a chunk");
        let size = usize::from_str_radix(size, 16).expect("a size");
        if size == 0 {
            return body;
        }
        body.push_str(&after[..size]);
        rest = &after[size + 2..];
    }
}

/// A streamed answer.
pub(crate) struct Lines {
    stream: TcpStream,
    arrived: Vec<u8>,
}

impl Lines {
    /// Sends a request whose body ends, and reads the head of the answer.
    pub(crate) async fn open(served: &Served, path: &str, body: &str) -> Self {
        let length = body.len();
        let head =
            format!("POST /v3/{path} HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n\r\n");
        let mut stream = TcpStream::connect(served.address).await.expect("listens");
        stream.write_all(format!("{head}{body}").as_bytes()).await.expect("takes it");
        let mut lines = Self { stream, arrived: Vec::new() };
        let head = lines.until(b"\r\n\r\n").await.to_lowercase();
        assert!(head.starts_with("http/1.1 200"), "{head}");
        assert!(head.contains("transfer-encoding: chunked"), "{head}");
        lines
    }

    /// The next line. Checks that it is exactly one chunk.
    pub(crate) async fn next(&mut self) -> Value {
        let size = self.until(b"\r\n").await;
        let size = usize::from_str_radix(size.trim(), 16).expect("a size");
        while self.arrived.len() < size + 2 {
            self.more().await;
        }
        let line = String::from_utf8(self.arrived[..size].to_vec()).expect("text");
        self.arrived.drain(..size + 2);
        assert!(line.ends_with('\n'), "a chunk of {size} bytes is not a whole line");
        assert_eq!(line.matches('\n').count(), 1, "{line}");
        serde_json::from_str(&line).expect("JSON")
    }

    async fn until(&mut self, end: &[u8]) -> String {
        loop {
            let found = self.arrived.windows(end.len()).position(|window| window == end);
            if let Some(found) = found {
                let part = self.arrived.drain(..found + end.len()).collect();
                return String::from_utf8(part).expect("text");
            }
            self.more().await;
        }
    }

    async fn more(&mut self) {
        let read = tokio::time::timeout(BOUND, self.stream.read_buf(&mut self.arrived)).await;
        assert!(read.expect("an answer in time").expect("connected") > 0, "closed");
    }
}
