//! A lock service. Each grant has a higher fencing token than all earlier grants; the leader ends unrenewed locks.

use std::{collections::BTreeMap, process::ExitCode};

use axum::extract::{Path, State};
use axum::routing::{get, put};
use axum::{Json, Router};
use oarlock_service::{Node, Service};
use oarlock_services::{Answer, Answers, Caller, Lease, Leases, Refusal, Reply, Request, Terms};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Locks {
    held: BTreeMap<String, Lock>,
    /// Not an entry's index: indexes begin again in a cluster that is restored from a backup.
    last_lease: u64,
    answers: Answers<Command>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Lock {
    /// The id of the holder's first lease.
    token: u64,
    lease: Lease,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Command {
    Acquire { name: String, ttl_ms: u32 },
    Renew { name: String, token: u64, ttl_ms: u32 },
    Release { name: String, token: u64 },
    Expire { leases: Vec<u64> },
}

impl Service for Locks {
    type Command = Request<Command>;
    type Output = Answer;
    const NAME: &str = "locks";

    fn apply(&mut self, request: Request<Command>) -> Answer {
        let Self { held, last_lease, answers } = self;
        answers.once(request, |command| match command {
            Command::Acquire { name, .. } if held.contains_key(&name) => Err(Refusal::Unavailable),
            Command::Renew { name, token, .. } | Command::Release { name, token }
                if held.get(&name).is_none_or(|lock| lock.token != token) =>
            {
                Err(Refusal::NotHeld)
            }
            Command::Acquire { name, ttl_ms } | Command::Renew { name, ttl_ms, .. } => {
                *last_lease += 1;
                let lease = Lease { id: *last_lease, ttl_ms };
                let token = held.get(&name).map_or(lease.id, |renewed| renewed.token);
                held.insert(name, Lock { token, lease });
                Ok(json!({"token": token}))
            }
            Command::Release { name, token } => {
                held.remove(&name);
                Ok(json!({"token": token}))
            }
            Command::Expire { leases } => {
                held.retain(|_, lock| !leases.contains(&lock.lease.id));
                Ok(Value::Null)
            }
        })
    }
}

impl Leases for Locks {
    fn leases(&self) -> Vec<Lease> {
        self.held.values().map(|lock| lock.lease).collect()
    }

    fn expire(leases: Vec<u64>) -> Request<Command> {
        Request { key: None, command: Command::Expire { leases } }
    }
}

async fn acquire(caller: Caller<Locks>, Path(name): Path<String>, terms: Json<Terms>) -> Reply {
    let command = Command::Acquire { name: name.clone(), ttl_ms: terms.ttl_ms };
    caller.propose_when(command, terms.wait_ms, move |locks| !locks.held.contains_key(&name)).await
}

async fn renew(
    caller: Caller<Locks>,
    Path((name, token)): Path<(String, u64)>,
    terms: Json<Terms>,
) -> Reply {
    caller.propose(Command::Renew { name, token, ttl_ms: terms.ttl_ms }).await
}

async fn release(caller: Caller<Locks>, Path((name, token)): Path<(String, u64)>) -> Reply {
    caller.propose(Command::Release { name, token }).await
}

async fn holder(State(node): State<Node<Locks>>, Path(name): Path<String>) -> Reply {
    let token = node.read(|locks| locks.held.get(&name).map(|lock| lock.token)).await?;
    Ok(Json(json!({"token": token})))
}

fn main() -> ExitCode {
    oarlock_services::run(
        Router::new()
            .route("/locks/{name}", get(holder).post(acquire))
            .route("/locks/{name}/{token}", put(renew).delete(release)),
    )
}
