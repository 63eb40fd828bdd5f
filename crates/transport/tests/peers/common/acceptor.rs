//! A stand-in for member 2 that holds up the handshakes of its diallers.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use super::raw::{Greeting, Key, PREFACE, Raw, TO_DIALLER, WELCOME, frame, purpose};
use super::{BOUND, CLUSTER};

const NONCE: u64 = 5;

/// A listener that sends the welcome of member 2 when the test tells it to.
pub(crate) struct SlowAcceptor(TcpListener);

impl SlowAcceptor {
    pub(crate) fn new() -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").expect("a port"))
    }

    pub(crate) fn on(listener: TcpListener) -> Self {
        listener.set_nonblocking(true).expect("an option of every socket");
        Self(listener)
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.0.local_addr().expect("bound"))
    }

    /// The next connection, after its hello was read.
    #[track_caller]
    pub(crate) fn next(&self) -> (TcpStream, Greeting) {
        self.next_within(BOUND).expect("the member dials")
    }

    /// As [`next`](Self::next), for a connection that need not be made.
    pub(crate) fn next_within(&self, time: Duration) -> Option<(TcpStream, Greeting)> {
        let end = Instant::now() + time;
        let stream = loop {
            match self.0.accept() {
                Ok((stream, _)) => break stream,
                Err(_) if Instant::now() >= end => return None,
                Err(_) => std::thread::sleep(Duration::from_millis(2)),
            }
        };
        stream.set_nonblocking(false).expect("an option of every socket");
        stream.set_read_timeout(Some(BOUND)).expect("a timeout");
        let mut raw = Raw { stream, send: Key::GREETING, receive: Key::GREETING };
        let (_, head) = raw.read_answer().expect("a hello");
        Some((raw.stream, prost::Message::decode(&head[..]).expect("a greeting")))
    }

    pub(crate) fn welcome(mut stream: &TcpStream) {
        stream.write_all(&welcome_bytes()).expect("it reads");
    }

    /// Sends the welcome and one more frame, which arrive together.
    pub(crate) fn welcome_and_send(
        mut stream: &TcpStream,
        hello: &Greeting,
        kind: u8,
        head: &[u8],
    ) {
        let next = frame(&mut Key::of(TO_DIALLER, hello.nonce, NONCE), kind, head, &[]);
        stream.write_all(&[welcome_bytes(), next].concat()).expect("it reads");
    }
}

fn welcome_bytes() -> Vec<u8> {
    let greeting = Greeting {
        cluster: CLUSTER,
        from: 2,
        nonce: NONCE,
        max_frame: 1 << 20,
        max_payloads: 1,
        purpose: purpose::MESSAGE,
        ..Greeting::of_member()
    };
    let head = prost::Message::encode_to_vec(&greeting);
    let welcome = frame(&mut Key::GREETING.clone(), WELCOME, &head, &[]);
    [&PREFACE[..], &welcome].concat()
}
