//! A load generator that leaves the cores to the servers: one thread, and no gRPC library.
//!
//! With tonic, a call costs its client more processor time than it costs `oarlock`.

mod connection;

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use connection::Connection;
use mio::{Events, Interest, Poll, Token};

/// No call takes longer than this.
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// Clients that share connections evenly. Each one waits for its answer before it calls again.
pub(crate) struct LightClients {
    poll: Poll,
    connections: Vec<Connection>,
    clients: usize,
}

impl LightClients {
    /// Opens a connection to each of `urls`, for calls of the method at `path`. They send `tokens`, if any, by turns.
    pub(crate) fn connect(
        urls: &[String],
        tokens: &[String],
        clients: usize,
        path: &str,
    ) -> io::Result<Self> {
        let (poll, mut connections) = (Poll::new()?, Vec::new());
        let mut tokens = tokens.iter().map(String::as_str).cycle();
        for (at, url) in urls.iter().enumerate() {
            let mut connection =
                Connection::open(url.trim_start_matches("http://"), path, tokens.next())?;
            let interest = Interest::READABLE | Interest::WRITABLE;
            poll.registry().register(&mut connection.socket, Token(at), interest)?;
            connections.push(connection);
        }
        Ok(Self { poll, connections, clients })
    }

    /// Calls until `request` gives no more messages, and checks each answer. Returns the nanoseconds of each call.
    pub(crate) fn run(
        &mut self,
        mut request: impl FnMut(Instant) -> Option<Vec<u8>>,
        is_right: impl Fn(Vec<u8>) -> bool,
    ) -> io::Result<Vec<f64>> {
        let mut call = |connection: &mut Connection, now| match request(now) {
            Some(message) => connection.call(&message, now).map(|()| 1),
            None => Ok(0),
        };
        let mut begun = 0;
        for at in (0..self.connections.len()).cycle().take(self.clients) {
            begun += call(&mut self.connections[at], Instant::now())?;
        }
        self.connections.iter_mut().try_for_each(Connection::flush)?;

        let mut events = Events::with_capacity(self.connections.len());
        let (mut buffer, mut answers, mut latencies) = (vec![0; 64 << 10], Vec::new(), Vec::new());
        while latencies.len() < begun {
            match self.poll.poll(&mut events, Some(WAIT_TIMEOUT)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Ok(()) if events.is_empty() => return Err(ErrorKind::TimedOut.into()),
                polled => polled?,
            }
            for event in &events {
                let connection = &mut self.connections[event.token().0];
                connection.receive(&mut buffer, &mut answers)?;
                let now = Instant::now();
                for (since, answer) in answers.drain(..) {
                    if !is_right(answer) {
                        return Err(io::Error::other("an answer is wrong"));
                    }
                    latencies.push((now - since).as_nanos() as f64);
                    begun += call(connection, now)?;
                }
                connection.flush()?;
            }
        }
        Ok(latencies)
    }
}
