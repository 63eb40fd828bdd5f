//! A job queue. A worker claims the oldest job for some time; the leader requeues the job if that time passes.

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
struct Queue {
    /// The payloads of unclaimed jobs, by job id.
    waiting: BTreeMap<u64, String>,
    /// By claim id.
    claims: BTreeMap<u64, Claim>,
    last_job: u64,
    last_claim: u64,
    completed: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Claim {
    job: u64,
    payload: String,
    ttl_ms: u32,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Submit { payload: String },
    Claim { ttl_ms: u32 },
    Complete { claim: u64 },
    Requeue { claims: Vec<u64> },
}

impl State for Queue {
    type Command = Command;

    fn apply(&mut self, command: Command) -> Output {
        match command {
            Command::Submit { payload } => {
                self.last_job += 1;
                self.waiting.insert(self.last_job, payload);
                Ok(json!({"job": self.last_job}))
            }
            Command::Claim { ttl_ms } => {
                let Some((job, payload)) = self.waiting.pop_first() else { return Ok(Value::Null) };
                self.last_claim += 1;
                let answer = json!({"claim": self.last_claim, "job": job, "payload": payload});
                self.claims.insert(self.last_claim, Claim { job, payload, ttl_ms });
                Ok(answer)
            }
            Command::Complete { claim } => {
                let claim = self.claims.remove(&claim).ok_or("the claim is not in force")?;
                self.completed += 1;
                Ok(json!({"job": claim.job}))
            }
            Command::Requeue { claims } => {
                // A worker may have completed its job since the leader decided.
                for claim in claims.iter().filter_map(|id| self.claims.remove(id)) {
                    self.waiting.insert(claim.job, claim.payload);
                }
                Ok(Value::Null)
            }
        }
    }
}

impl Leases for Queue {
    fn leases(&self) -> impl Iterator<Item = Lease> {
        self.claims.iter().map(|(&id, claim)| Lease { id, ttl_ms: claim.ttl_ms })
    }

    fn expire(claims: Vec<u64>) -> Command {
        Command::Requeue { claims }
    }
}

fn parse(words: &[&str]) -> Result<Command, Failure> {
    Ok(match *words {
        ["submit", payload] => Command::Submit { payload: payload.into() },
        ["claim", ttl_ms] => Command::Claim { ttl_ms: number(ttl_ms)? },
        ["complete", claim] => Command::Complete { claim: number(claim)? },
        _ => return Err(refused("unknown command")),
    })
}

#[derive(Clone)]
struct JobService {
    node: Node,
    queue: Shared<Queue>,
}

impl Service for JobService {
    async fn handle(&self, words: &[&str]) -> Reply {
        let ["count"] = words else { return session::handle(&self.node, words, parse).await };
        self.node.read_index().await?;
        let Queue { waiting, claims, completed, .. } = &*self.queue.lock();
        Ok(json!({"waiting": waiting.len(), "claimed": claims.len(), "completed": completed}))
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    oarlock_services::run(async {
        let queue = Shared::<Queue>::default();
        let machine = Sessions::new(Machine::new(queue.clone(), args.hold_restores.clone()))?;
        let started = start("jobs", args, machine).await?;
        let node = started.node.clone();
        tokio::spawn(expire_while_leading(node.clone(), queue.clone()));
        serve(started, JobService { node, queue }).await
    })
}
