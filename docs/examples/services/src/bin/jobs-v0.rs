//! The job queue as it was before priorities, for the tests of the upgrade. Copy `jobs.rs` instead.

use std::collections::BTreeMap;

use axum::routing::{delete, post};
use axum::{Json, Router, extract::Path};
use oarlock_service::Service;
use oarlock_services::{Answer, Answers, Caller, Lease, Leases, Refusal, Reply, Request, Terms};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobQueue {
    jobs: Jobs,
    answers: Answers<Command>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Jobs {
    waiting: BTreeMap<u64, String>,
    claims: BTreeMap<u64, Claim>,
    last_job: u64,
    last_claim: u64,
    completed: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Claim {
    job: u64,
    payload: String,
    ttl_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Submit { payload: String },
    Claim { ttl_ms: u32 },
    Complete { claim: u64 },
    Requeue { claims: Vec<u64> },
}

impl Service for JobQueue {
    type Command = Request<Command>;
    type Output = Answer;
    const NAME: &str = "jobs";

    fn apply(&mut self, request: Request<Command>) -> Answer {
        let Self { jobs, answers } = self;
        answers.once(request, |command| match command {
            Command::Submit { payload } => {
                jobs.last_job += 1;
                jobs.waiting.insert(jobs.last_job, payload);
                Ok(json!({"job": jobs.last_job}))
            }
            Command::Claim { ttl_ms } => {
                let (job, payload) = jobs.waiting.pop_first().ok_or(Refusal::Unavailable)?;
                jobs.last_claim += 1;
                let answer = json!({"claim": jobs.last_claim, "job": job, "payload": payload});
                jobs.claims.insert(jobs.last_claim, Claim { job, payload, ttl_ms });
                Ok(answer)
            }
            Command::Complete { claim } => {
                let claim = jobs.claims.remove(&claim).ok_or(Refusal::NotHeld)?;
                jobs.completed += 1;
                Ok(json!({"job": claim.job}))
            }
            Command::Requeue { claims } => {
                let ended = claims.iter().filter_map(|id| jobs.claims.remove(id));
                jobs.waiting.extend(ended.map(|claim| (claim.job, claim.payload)));
                Ok(Value::Null)
            }
        })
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
}

async fn submit(caller: Caller<JobQueue>, Json(NewJob { payload }): Json<NewJob>) -> Reply {
    caller.propose(Command::Submit { payload }).await
}

async fn claim(caller: Caller<JobQueue>, Json(Terms { ttl_ms, wait_ms }): Json<Terms>) -> Reply {
    let command = Command::Claim { ttl_ms };
    caller.propose_when(command, wait_ms, |queue| !queue.jobs.waiting.is_empty()).await
}

async fn complete(caller: Caller<JobQueue>, Path(claim): Path<u64>) -> Reply {
    caller.propose(Command::Complete { claim }).await
}

fn main() -> std::process::ExitCode {
    oarlock_services::run(
        Router::new()
            .route("/jobs", post(submit))
            .route("/claims", post(claim))
            .route("/claims/{claim}", delete(complete)),
    )
}
