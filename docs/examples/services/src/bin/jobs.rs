//! A job queue. A worker claims the most urgent job for some time; the leader requeues the job if that time passes.
//!
//! Version 1 has added the priorities. `jobs-v0.rs` is the program before it.

use std::{cmp::Reverse, collections::BTreeMap, process::ExitCode};

use axum::extract::{Path, State};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use oarlock_service::{Entry, Node, Service};
use oarlock_services::{Answer, Answers, Caller, Lease, Leases, Refusal, Reply, Request, Terms};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct JobQueue {
    jobs: Jobs,
    answers: Answers<Command>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Jobs {
    /// The payloads of unclaimed jobs, by id, until the migration to version 1.
    #[serde(default)]
    waiting: BTreeMap<u64, String>,
    /// The same from then on, by priority and id.
    #[serde(default)]
    by_priority: BTreeMap<(Reverse<u8>, u64), String>,
    claims: BTreeMap<u64, Claim>,
    last_job: u64,
    last_claim: u64,
    completed: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Claim {
    job: u64,
    #[serde(default)] // since version 1
    priority: u8,
    payload: String,
    ttl_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Submit { payload: String },
    Claim { ttl_ms: u32 },
    Complete { claim: u64 },
    Requeue { claims: Vec<u64> },
    SubmitUrgent { payload: String, priority: u8 }, // since version 1
}

impl Service for JobQueue {
    type Command = Request<Command>;
    type Output = Answer;
    const NAME: &str = "jobs";
    const VERSION: u32 = 1;
    const MIGRATIONS: &[(u32, fn(&mut Self))] = &[(1, |queue| queue.jobs.order_by_priority())];

    /// The trait requires this, but members call only `apply_at`. It suits a test of the newest rules.
    fn apply(&mut self, request: Request<Command>) -> Answer {
        self.answers.once(request, |command| self.jobs.apply(command, Self::VERSION))
    }

    fn apply_at(&mut self, request: Request<Command>, entry: Entry) -> Answer {
        self.answers.once(request, |command| self.jobs.apply(command, entry.version))
    }

    /// The old commands go on during the upgrade.
    fn version(request: &Request<Command>) -> u32 {
        matches!(request.command, Command::SubmitUrgent { .. }).into()
    }
}

impl Jobs {
    /// `version` is the one that all members have. While it is 0, the state keeps the form that `jobs-v0` reads.
    fn apply(&mut self, command: Command, version: u32) -> Answer {
        match command {
            Command::Submit { payload } => {
                self.apply(Command::SubmitUrgent { payload, priority: 0 }, version)
            }
            Command::SubmitUrgent { payload, priority } => {
                self.last_job += 1;
                self.push(self.last_job, priority, payload, version);
                Ok(json!({"job": self.last_job}))
            }
            Command::Claim { ttl_ms } => {
                let (job, priority, payload) = self.pop(version).ok_or(Refusal::Unavailable)?;
                self.last_claim += 1;
                let answer = json!({"claim": self.last_claim, "job": job, "payload": payload});
                self.claims.insert(self.last_claim, Claim { job, priority, payload, ttl_ms });
                Ok(answer)
            }
            Command::Complete { claim } => {
                let claim = self.claims.remove(&claim).ok_or(Refusal::NotHeld)?;
                self.completed += 1;
                Ok(json!({"job": claim.job}))
            }
            Command::Requeue { claims } => {
                for id in claims {
                    // A worker may have completed its job since the leader decided.
                    if let Some(claim) = self.claims.remove(&id) {
                        self.push(claim.job, claim.priority, claim.payload, version);
                    }
                }
                Ok(Value::Null)
            }
        }
    }

    fn push(&mut self, job: u64, priority: u8, payload: String, version: u32) {
        match version {
            0 => self.waiting.insert(job, payload),
            _ => self.by_priority.insert((Reverse(priority), job), payload),
        };
    }

    fn pop(&mut self, version: u32) -> Option<(u64, u8, String)> {
        match version {
            0 => self.waiting.pop_first().map(|(job, payload)| (job, 0, payload)),
            _ => self.by_priority.pop_first().map(|((rank, job), payload)| (job, rank.0, payload)),
        }
    }

    fn order_by_priority(&mut self) {
        for (job, payload) in std::mem::take(&mut self.waiting) {
            self.push(job, 0, payload, 1);
        }
    }

    fn unclaimed(&self) -> usize {
        self.waiting.len() + self.by_priority.len()
    }

    fn counts(&self) -> Value {
        let waiting = self.unclaimed();
        let claimed = self.claims.len();
        json!({"waiting": waiting, "claimed": claimed, "completed": self.completed})
    }
}

impl Leases for JobQueue {
    fn leases(&self) -> Vec<Lease> {
        self.jobs.claims.iter().map(|(&id, claim)| Lease { id, ttl_ms: claim.ttl_ms }).collect()
    }

    fn expire(claims: Vec<u64>) -> Request<Command> {
        Request { key: None, command: Command::Requeue { claims } }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewJob {
    payload: String,
    #[serde(default)]
    priority: u8,
}

async fn submit(
    caller: Caller<JobQueue>,
    Json(NewJob { payload, priority }): Json<NewJob>,
) -> Reply {
    match priority {
        0 => caller.propose(Command::Submit { payload }).await,
        _ => caller.propose(Command::SubmitUrgent { payload, priority }).await,
    }
}

async fn claim(caller: Caller<JobQueue>, Json(Terms { ttl_ms, wait_ms }): Json<Terms>) -> Reply {
    let command = Command::Claim { ttl_ms };
    caller.propose_when(command, wait_ms, |queue| queue.jobs.unclaimed() > 0).await
}

async fn complete(caller: Caller<JobQueue>, Path(claim): Path<u64>) -> Reply {
    caller.propose(Command::Complete { claim }).await
}

async fn count(State(node): State<Node<JobQueue>>) -> Reply {
    Ok(Json(node.read(|queue| queue.jobs.counts()).await?))
}

fn main() -> ExitCode {
    oarlock_services::run(
        Router::new()
            .route("/jobs", get(count).post(submit))
            .route("/claims", post(claim))
            .route("/claims/{claim}", delete(complete)),
    )
}

#[cfg(test)]
#[allow(dead_code, reason = "only its state is simulated")]
#[path = "jobs-v0.rs"]
mod v0;

#[test]
fn a_simulated_upgrade_loses_no_job() {
    use oarlock_service::{Rng, simulate_upgrade};

    fn request<C>(rng: &mut Rng, command: C) -> Request<C> {
        Request { key: Some(rng.u16(..500).to_string()), command }
    }
    let old = |rng: &mut Rng| {
        let command = match rng.u8(..6) {
            0 => v0::Command::Claim { ttl_ms: 1 },
            1 => v0::Command::Complete { claim: rng.u64(..20) },
            2 => v0::Command::Requeue { claims: vec![rng.u64(..20)] },
            _ => v0::Command::Submit { payload: "old".into() },
        };
        request(rng, command)
    };
    let new = |rng: &mut Rng| {
        let command = match rng.u8(..5) {
            0 => Command::Claim { ttl_ms: 1 },
            1 => Command::Complete { claim: rng.u64(..20) },
            2 => Command::Requeue { claims: vec![rng.u64(..20)] },
            3 => Command::Submit { payload: "new".into() },
            _ => Command::SubmitUrgent { payload: "urgent".into(), priority: rng.u8(..) },
        };
        request(rng, command)
    };
    let invariant = |JobQueue { jobs, .. }: &JobQueue| {
        let has_one_form = jobs.waiting.is_empty() || jobs.by_priority.is_empty();
        has_one_form
            && (jobs.unclaimed() + jobs.claims.len()) as u64 + jobs.completed == jobs.last_job
    };
    simulate_upgrade::<v0::JobQueue, JobQueue>(0..5, old, new, invariant).unwrap();
}
