//! Serves clients, with a thread for each connection. Every member takes every call.

use std::fs::File;
use std::io::{self, BufReader};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use oarlock_raftnode::ReadError;
use oarlock_raftnode::error::{ChangeMembersError, OperationError};
use oarlock_raftnode::sessions::{Request, SessionError};

use crate::Failure;
use crate::copy::Files;
use crate::member::Node;
use crate::protocol::{Call, Reply, receive, send};
use crate::sql::Database;

const MAX_CONNECTIONS: usize = 256;
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
const TASK_TIMEOUT: Duration = Duration::from_secs(5);
const COMPACT_TIMEOUT: Duration = Duration::from_mins(1);

/// Never returns.
pub fn serve(listener: &TcpListener, node: &Node, files: Files) {
    let files = Arc::new(files); // each connection holds a clone, so the clones count the connections
    loop {
        if let Err(error) = accept(listener, node, &files) {
            log::warn!("cannot accept a client: {error}");
            thread::sleep(Duration::from_millis(100));
        }
    }
}

fn accept(listener: &TcpListener, node: &Node, files: &Arc<Files>) -> io::Result<()> {
    let (stream, _) = listener.accept()?;
    if Arc::strong_count(files) > MAX_CONNECTIONS {
        return send(&stream, &Reply::Retry("too many connections".into()));
    }

    let handler =
        Handler { node: node.clone(), files: Arc::clone(files), reader: None, backup: None };
    thread::Builder::new().name("sql-client".into()).spawn(move || handler.run(&stream))?;
    Ok(())
}

struct Handler {
    node: Node,
    files: Arc<Files>,
    /// Opened at the first query.
    reader: Option<Database>,
    /// The file that follows the next reply.
    backup: Option<File>,
}

impl Handler {
    fn run(mut self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        stream.set_write_timeout(Some(IDLE_TIMEOUT))?;

        let mut lines = BufReader::new(stream);
        loop {
            let call = match receive(&mut lines) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return send(stream, &Reply::Failed(error.to_string()));
                }
                call => call?,
            };
            send(stream, &self.answer(call).unwrap_or_else(reply_to_error))?;
            if let Some(mut file) = self.backup.take() {
                io::copy(&mut file, &mut stream)?;
            }
        }
    }

    fn answer(&mut self, call: Call) -> Result<Reply, Failure> {
        let node = &self.node;
        Ok(match call {
            Call::Open => Reply::Opened(node.open_session().wait()?.client()),
            Call::Close(client) => node.close_session(client).wait().map(|()| Reply::Done)?,
            Call::Execute { client, sequence, statements } => {
                let finished = sequence.saturating_sub(1);
                let request =
                    Request::new(client, sequence, finished, serde_json::to_vec(&statements)?);
                Reply::Answer(node.propose_once(&request).wait()?.output)
            }
            Call::Query(statement) => {
                node.read_index().wait()?; // the database now has every write that was acknowledged before
                let reader = match &mut self.reader {
                    Some(reader) => reader,
                    none => none.insert(Database::reader(&self.files.database())?),
                };
                Reply::Answer(reader.run(&[statement])?)
            }
            Call::Backup => {
                let scratch = self.files.scratch();
                node.save_backup(&scratch.0, TASK_TIMEOUT).wait()?;
                let file = File::open(&scratch.0)?;
                let bytes = file.metadata()?.len();
                self.backup = Some(file);
                Reply::Backup { bytes }
            }
            Call::Add { peer_url } => {
                node.invite(peer_url, TASK_TIMEOUT).wait().map(|()| Reply::Done)?
            }
            Call::Remove { peer_url } => match node.remove(peer_url, TASK_TIMEOUT).wait() {
                Ok(()) | Err(OperationError::NoMember { .. }) => Reply::Done, // a call may be repeated
                Err(error) => return Err(error.into()),
            },
            Call::Compact => {
                node.compact_log(node.read_index().wait()?, COMPACT_TIMEOUT).wait()?;
                Reply::Done
            }
            Call::Status => Reply::Status(serde_json::to_value(node.status())?),
        })
    }
}

fn reply_to_error(error: Failure) -> Reply {
    use OperationError::{Members, Read};

    let may_retry = error.is::<ReadError>()
        || error.downcast_ref().is_some_and(SessionError::may_retry)
        || matches!(error.downcast_ref(), Some(Read(_) | Members(ChangeMembersError::Propose(_))));
    if may_retry { Reply::Retry(error.to_string()) } else { Reply::Failed(error.to_string()) }
}
