//! A client that repeats a call through one member after the other, until the call has a reply.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::net::{SocketAddr, TcpStream};
use std::path::{self, Path};
use std::thread;
use std::time::{Duration, Instant};

use oarlock_raftnode::sessions::ClientId;

use crate::Failure;
use crate::protocol::{Call, Reply, receive, send};
use crate::sql::{Answer, Statement};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than the node's `request_timeout`, so that a living member replies first.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// For calls that may wait for a copy of the database.
const COPY_TIMEOUT: Duration = Duration::from_mins(10);
const RETRY_FOR: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub struct Client {
    /// The first member is the one in use.
    members: Vec<SocketAddr>,
    connection: Option<BufReader<TcpStream>>,
    /// The session, and the number of its last transaction.
    session: Option<(ClientId, u64)>,
}

impl Client {
    pub fn new(members: Vec<SocketAddr>) -> Self {
        Self { members, connection: None, session: None }
    }

    /// Runs the statements as one transaction, once. After the outer error, the outcome is unknown.
    pub fn execute(&mut self, statements: impl Into<Vec<Statement>>) -> Result<Answer, Failure> {
        let (client, sequence) = match self.session.take() {
            Some((client, last)) => (client, last + 1),
            None => match self.call(&Call::Open)? {
                Reply::Opened(client) => (client, 1),
                other => return Err(unexpected(&other)),
            },
        };

        // After an error the next transaction opens a new session, because the cluster may have forgotten this one.
        let answer = self
            .answer_to(&Call::Execute { client, sequence, statements: statements.into() })
            .map_err(|error| format!("the outcome is unknown: {error}"))?;
        self.session = Some((client, sequence));
        Ok(answer)
    }

    /// A linearizable read.
    pub fn query(&mut self, statement: impl Into<Statement>) -> Result<Answer, Failure> {
        self.answer_to(&Call::Query(statement.into()))
    }

    /// Writes a backup. The file gets its name only when it is complete and durable.
    pub fn backup(&mut self, path: &Path) -> Result<(), Failure> {
        let reply = self.call(&Call::Backup)?;
        let (&Reply::Backup { bytes }, Some(connection)) = (&reply, self.connection.take()) else {
            return Err(unexpected(&reply));
        };

        let mut partial = path.as_os_str().to_owned();
        partial.push(".partial");
        let mut file = File::create(&partial)?;
        if io::copy(&mut connection.take(bytes), &mut file)? != bytes {
            return Err("the backup was cut off".into());
        }

        file.sync_all()?;
        fs::rename(partial, path)?;
        Ok(File::open(path::absolute(path)?.with_file_name("."))?.sync_all()?)
    }

    /// The library's `Status`, of the member in use.
    pub fn status(&mut self) -> Result<serde_json::Value, Failure> {
        match self.call(&Call::Status)? {
            Reply::Status(status) => Ok(status),
            other => Err(unexpected(&other)),
        }
    }

    /// Tries once to close the session. Sessions that stay open displace those of idle clients in time.
    pub fn close(mut self) {
        if let Some((client, _)) = self.session {
            let _ = self.attempt(&Call::Close(client));
        }
    }

    pub fn call(&mut self, call: &Call) -> Result<Reply, Failure> {
        let deadline = Instant::now() + RETRY_FOR;
        loop {
            let reason = match self.attempt(call) {
                Ok(Reply::Retry(reason)) => reason,
                Ok(Reply::Failed(reason)) => return Err(reason.into()),
                Ok(reply) => return Ok(reply),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(error.into());
                }
                Err(error) => error.to_string(),
            };
            if Instant::now() > deadline || self.members.is_empty() {
                return Err(reason.into());
            }

            self.connection = None;
            self.members.rotate_left(1);
            thread::sleep(RETRY_PAUSE);
        }
    }

    fn answer_to(&mut self, call: &Call) -> Result<Answer, Failure> {
        match self.call(call)? {
            Reply::Answer(answer) => Ok(answer),
            other => Err(unexpected(&other)),
        }
    }

    /// Drops the connection after an error, so that a late reply is not taken for that of the next call.
    fn attempt(&mut self, call: &Call) -> io::Result<Reply> {
        let mut connection = self.connection.take().map_or_else(|| self.connect(), Ok)?;
        let is_slow = matches!(call, Call::Backup | Call::Compact);
        let timeout = if is_slow { COPY_TIMEOUT } else { REPLY_TIMEOUT };
        connection.get_ref().set_read_timeout(Some(timeout))?;

        send(connection.get_ref(), call)?;
        let reply = receive(&mut connection)?;
        self.connection = Some(connection);
        Ok(reply)
    }

    fn connect(&self) -> io::Result<BufReader<TcpStream>> {
        let member = self.members.first().ok_or_else(|| io::Error::other("no member is given"))?;
        let stream = TcpStream::connect_timeout(member, CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
        Ok(BufReader::new(stream))
    }
}

fn unexpected(reply: &Reply) -> Failure {
    format!("unexpected reply: {reply:?}").into()
}
