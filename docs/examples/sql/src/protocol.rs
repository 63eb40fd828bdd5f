//! The protocol between clients and members: one line of JSON for a call, and one for its reply.

use std::io::{self, BufRead, Read, Write};

use oarlock_raftnode::sessions::ClientId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::sql::{Answer, Statement};

/// The longest line. It has room for the largest answer, even if JSON takes six bytes for each byte.
pub const MAX_LINE_BYTES: u64 = 8 << 20;

/// A client's call. Every call may be repeated, through any member.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    Open,
    Close(ClientId),
    /// One transaction. A session has one at a time, and numbers them from 1.
    Execute {
        client: ClientId,
        sequence: u64,
        statements: Vec<Statement>,
    },
    Query(Statement),
    Add {
        peer_url: String,
    },
    Remove {
        peer_url: String,
    },
    Backup,
    Compact,
    Status,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Opened(ClientId),
    Answer(Answer),
    /// A file of this length follows the line.
    Backup {
        bytes: u64,
    },
    Status(serde_json::Value),
    Done,
    /// The call may or may not have taken effect. Repeat it unchanged.
    Retry(String),
    /// Repeating the call will not help.
    Failed(String),
}

pub fn send(mut to: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    if line.len() as u64 > MAX_LINE_BYTES {
        return Err(too_long());
    }
    to.write_all(&line)
}

/// Fails with `InvalidData` if the line is malformed or too long.
pub fn receive<T: DeserializeOwned>(from: &mut impl BufRead) -> io::Result<T> {
    let mut line = Vec::new();
    let len = from.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? as u64;
    match line.last() {
        Some(b'\n') => serde_json::from_slice(&line)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)),
        _ if len == MAX_LINE_BYTES => Err(too_long()),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

fn too_long() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a line has at most {MAX_LINE_BYTES} bytes"))
}
