//! `openraft-log DIR KEY VALUE`: sets a key through openraft, and prints the value that an earlier run left.

use std::error::Error;

use oarlock_wal::{Options, snapshot};
use openraft_log::{Node, Put};

/// Small, so that a short run does not prepare large segments. A service keeps the default of 64 MiB.
const SEGMENT_SIZE: u64 = 1 << 20;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [dir, key, value] = &args[..] else {
        return Err("usage: openraft-log DIR KEY VALUE".into());
    };

    let wal = Options::new().segment_size(SEGMENT_SIZE);
    let node = Node::start(dir.as_ref(), wal, snapshot::Options::new()).await?;
    node.lead().await?;
    let answer = node.raft.client_write(Put { key: key.clone(), value: value.clone() }).await?;
    println!("{key} = {value}, was {}", answer.data.as_deref().unwrap_or("not set"));
    node.stop().await
}
