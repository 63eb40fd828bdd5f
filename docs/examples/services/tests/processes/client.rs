//! A client that repeats each request through the next member, until one answers.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::process::{Process, eventually};

pub struct Client(Vec<SocketAddr>);

impl Client {
    pub fn of<'a>(members: impl IntoIterator<Item = &'a Process>) -> Self {
        Self(members.into_iter().map(|member| member.http).collect())
    }

    /// The status and the body of the answer to a request such as `POST /jobs`.
    #[track_caller]
    pub fn with_key(&self, key: &str, request: &str, body: Value) -> (u16, Value) {
        let mut members = self.0.iter().cycle();
        let (status, text) = eventually(request, || {
            let answer = send(*members.next()?, key, request, &body).and_then(receive);
            answer.ok().filter(|(status, _)| *status != 503)
        });
        (status, serde_json::from_str(&text).unwrap_or(text.into()))
    }

    /// The same with a new key.
    #[track_caller]
    pub fn ask(&self, request: &str, body: Value) -> (u16, Value) {
        static KEYS: AtomicU64 = AtomicU64::new(0);
        self.with_key(&KEYS.fetch_add(1, Ordering::Relaxed).to_string(), request, body)
    }

    #[track_caller]
    pub fn ok(&self, request: &str, body: Value) -> Value {
        let (status, answer) = self.ask(request, body);
        assert_eq!(status, 200, "{request}: {answer}");
        answer
    }
}

pub fn send(to: SocketAddr, key: &str, request: &str, body: &Value) -> io::Result<TcpStream> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let head =
        format!("{request} HTTP/1.0\r\nIdempotency-Key: {key}\r\nContent-Type: application/json");
    let mut stream = TcpStream::connect(to)?;
    stream
        .write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    Ok(stream)
}

pub fn receive(mut stream: TcpStream) -> io::Result<(u16, String)> {
    let mut text = String::new();
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    stream.read_to_string(&mut text)?;
    let (head, body) = text.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((head[9..12].parse().unwrap(), body.into()))
}
