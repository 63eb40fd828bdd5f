//! A lock service. Each grant has a higher fencing token than all earlier grants; the leader ends unrenewed locks.

use std::{collections::BTreeMap, process::ExitCode};

use clap::Parser;
use oarlock_raftnode::sessions::Sessions;
use oarlock_services::expiry::{Lease, Leases, expire_while_leading};
use oarlock_services::machine::{Machine, Output, Shared, State};
use oarlock_services::reply::{Failure, Reply, number, refused};
use oarlock_services::server::{Service, serve};
use oarlock_services::session::{self, Node};
use oarlock_services::start::{Args, start};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Locks {
    held: BTreeMap<String, Lock>,
    /// Not a log index: indexes begin again in a cluster that is founded from a backup.
    last_lease: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Lock {
    /// The id of the holder's first lease.
    token: u64,
    lease: Lease,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Acquire { name: String, ttl_ms: u32 },
    Renew { name: String, token: u64, ttl_ms: u32 },
    Release { name: String, token: u64 },
    Expire { leases: Vec<u64> },
}

impl Locks {
    fn new_lease(&mut self, ttl_ms: u32) -> Lease {
        self.last_lease += 1;
        Lease { id: self.last_lease, ttl_ms }
    }

    fn token(&self, name: &str) -> Option<u64> {
        self.held.get(name).map(|lock| lock.token)
    }
}

impl State for Locks {
    type Command = Command;

    fn apply(&mut self, command: Command) -> Output {
        match command {
            Command::Acquire { name, .. } if self.held.contains_key(&name) => {
                Err("the lock is held".into())
            }
            Command::Acquire { name, ttl_ms } => {
                let lease = self.new_lease(ttl_ms);
                self.held.insert(name, Lock { token: lease.id, lease });
                Ok(json!(lease.id))
            }
            Command::Renew { name, token, .. } | Command::Release { name, token }
                if self.token(&name) != Some(token) =>
            {
                Err("the token does not hold the lock".into())
            }
            Command::Renew { name, token, ttl_ms } => {
                let lease = self.new_lease(ttl_ms);
                self.held.insert(name, Lock { token, lease });
                Ok(json!(token))
            }
            Command::Release { name, .. } => {
                self.held.remove(&name);
                Ok(Value::Null)
            }
            Command::Expire { leases } => {
                self.held.retain(|_, lock| !leases.contains(&lock.lease.id));
                Ok(Value::Null)
            }
        }
    }
}

impl Leases for Locks {
    fn leases(&self) -> impl Iterator<Item = Lease> {
        self.held.values().map(|lock| lock.lease)
    }

    fn expire(leases: Vec<u64>) -> Command {
        Command::Expire { leases }
    }
}

fn parse(words: &[&str]) -> Result<Command, Failure> {
    Ok(match *words {
        ["acquire", name, ttl_ms] => {
            Command::Acquire { name: name.into(), ttl_ms: number(ttl_ms)? }
        }
        ["renew", name, token, ttl_ms] => {
            Command::Renew { name: name.into(), token: number(token)?, ttl_ms: number(ttl_ms)? }
        }
        ["release", name, token] => Command::Release { name: name.into(), token: number(token)? },
        _ => return Err(refused("unknown command")),
    })
}

#[derive(Clone)]
struct LockService {
    node: Node,
    locks: Shared<Locks>,
}

impl Service for LockService {
    async fn handle(&self, words: &[&str]) -> Reply {
        let ["holder", name] = words else {
            return session::handle(&self.node, words, parse).await;
        };
        self.node.read_index().await?;
        Ok(json!(self.locks.lock().token(name)))
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    oarlock_services::run(async {
        let locks = Shared::<Locks>::default();
        let machine = Sessions::new(Machine::new(locks.clone(), args.hold_restores.clone()))?;
        let started = start("locks", args, machine).await?;
        let node = started.node.clone();
        tokio::spawn(expire_while_leading(node.clone(), locks.clone()));
        serve(started, LockService { node, locks }).await
    })
}
