//! Commands that a client may repeat on any member. The client keeps its session's id and counts its requests.

use oarlock_raftnode::NodeHandle;
use oarlock_raftnode::sessions::{ClientId, Outcome, Request};
use serde::Serialize;
use serde_json::json;

use crate::machine::{Output, encode};
use crate::reply::{Failure, Reply, number, refused};

/// A node whose state machine has sessions.
pub type Node = NodeHandle<Outcome<Output>>;

/// Handles `open`, `close SESSION`, and `once SESSION NUMBER ...`, whose remaining words `parse` reads.
pub async fn handle<C: Serialize>(
    node: &Node,
    words: &[&str],
    parse: fn(&[&str]) -> Result<C, Failure>,
) -> Reply {
    match *words {
        ["open"] => {
            let client = node.open_session().await?.client();
            Ok(json!(format!("{}-{}", client.index, client.token)))
        }
        ["close", session] => Ok(json!(node.close_session(client_id(session)?).await?)),
        ["once", session, sequence, ref command @ ..] => {
            let sequence: u64 = number(sequence)?;
            // A client has one request at a time, so each number finishes all lower numbers.
            let finished = sequence.checked_sub(1).ok_or_else(|| refused("numbers begin at 1"))?;
            let data = encode(&parse(command)?);
            let request = Request::new(client_id(session)?, sequence, finished, data);
            node.propose_once(&request).await?.output.map_err(refused)
        }
        _ => Err(refused("unknown command")),
    }
}

fn client_id(word: &str) -> Result<ClientId, Failure> {
    let (index, token) = word.split_once('-').ok_or_else(|| refused("bad session id"))?;
    Ok(ClientId::new(number(index)?, number(token)?))
}
