//! A member's process. All of this but `start` is what the library leaves to the application.

use super::model::{Command0, Release, Stage};
use super::story::{client_address, now_ms, url};
use crate::Outcome;
use oarlock_service::{Error, Node};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Do(Value),
    State,
    UntilSettled(u64),
    Status,
    Invite(usize),
    Remove(usize),
    Backup(PathBuf),
    Stop,
}

async fn start<S: Release>(root: &Path, n: usize, how: &str) -> Result<Node<S>, Error> {
    let setup = Node::<S>::at(root.join(format!("m{n}")), url(n))
        .listen(url(n).replace("http://localhost", "127.0.0.1"))
        .config(|config| config.snapshot_count(50).snapshot_catchup_entries(10));
    let all = [url(0), url(1), url(2)];
    match how {
        "found" => setup.found(&[url(n)]).await,
        "restore" => setup.restore(root.join("backup"), &all).await,
        _ => setup.join(&all).await,
    }
}

pub(super) async fn run<S: Release>(root: &Path, n: usize, how: &str) -> Outcome {
    let node = start::<S>(root, n, how).await?;
    let listener = tokio::net::TcpListener::bind(client_address(n)).await?;
    tokio::spawn(expire(node.clone()));

    let serving = node.with_timeout(Duration::from_secs(3));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let node = serving.clone();
            tokio::spawn(async move {
                let (mut stream, mut line) = (BufReader::new(stream), String::new());
                stream.read_line(&mut line).await?;
                let reply = answer(&node, &line).await.map_err(|error| error.to_string());
                stream.write_all(format!("{}\n", json!(reply)).as_bytes()).await
            });
        }
    });
    Ok(node.until_end().await?)
}

/// A timer: the leader looks for reservations that are due.
async fn expire<S: Release>(node: Node<S>) {
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let now_ms = now_ms();
        let is_due = |state: &S| state.stock().orders.values().any(|order| order.is_due(now_ms));
        if node.handle().leader() == node.handle().id() && node.read_stale(is_due).unwrap_or(false)
        {
            let _ = node.propose(Command0::Expire { now_ms }.into()).await;
        }
    }
}

/// Waits for a state. The index has to be read before the state, or a change is missed.
async fn until<S: Release, T>(node: &Node<S>, look: impl Fn(&S) -> Option<T>) -> Outcome<T> {
    loop {
        let applied = node.handle().vitals().applied;
        if let Some(found) = node.read_stale(&look)? {
            return Ok(found);
        }
        node.handle().until_applied(applied + 1, Duration::from_secs(5)).await?;
    }
}

async fn answer<S: Release>(node: &Node<S>, line: &str) -> Outcome<Value> {
    Ok(match serde_json::from_str(line)? {
        Request::Do(command) => json!(node.propose(serde_json::from_value(command)?).await?),
        Request::State => node.read(|state| json!(state)).await?,
        Request::UntilSettled(order) => {
            let settled = |state: &S| {
                Some(state.stock().orders.get(&order)?.stage.clone())
                    .filter(|it| !matches!(it, Stage::Held { .. }))
            };
            json!(until(node, settled).await?)
        }
        Request::Status => {
            let status = node.handle().request_status().await?;
            let cluster = node.handle().cluster();
            let leader = cluster.member(status.leader).ok_or("no leader")?;
            json!({"leader": leader.peer_urls[0], "voters": status.voters.len()})
        }
        Request::Invite(n) => json!(node.invite(url(n)).await?),
        Request::Remove(n) => match node.remove(url(n)).await {
            Err(Error::NoMember { .. }) => Value::Null, // a repeated request
            removed => json!(removed?),
        },
        Request::Backup(path) => json!(node.backup(path).await?),
        Request::Stop => json!(node.stop().await?),
    })
}
