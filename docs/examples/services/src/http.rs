//! Turns HTTP requests into commands, and their results into statuses that tell the client what to do next.

use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::{StatusCode, request::Parts};
use axum::response::{IntoResponse, Response};
use oarlock_service::raftnode::error::WaitError;
use oarlock_service::{Error, Node, Service};
use serde_json::{Value, json};

use crate::{Answer, Refusal, Request};

const MAX_KEY_BYTES: usize = 128;
/// A lock's name is in the path, and is kept with the answer.
const MAX_PATH_BYTES: usize = 256;

/// Lets this member's waiters try one at a time. Otherwise each would write to the log for every job.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub type Reply = Result<Json<Value>, Failure>;

/// The body of a request for a claim or a lock.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Terms {
    /// How long the client wants to hold it.
    pub ttl_ms: u32,
    /// How long the client waits for it.
    #[serde(default)]
    pub wait_ms: u16,
}

#[derive(Debug)]
pub struct Failure(StatusCode, String);

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, Json(json!({"error": self.1}))).into_response()
    }
}

/// The client repeats the request, on any member. Its key makes that safe even if the outcome is unknown.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let (status, reason) = match refusal {
            Refusal::Unavailable => (StatusCode::CONFLICT, "not available now"),
            Refusal::NotHeld => (StatusCode::GONE, "not held any more"),
            Refusal::KeyReused => {
                (StatusCode::UNPROCESSABLE_ENTITY, "another request has this key")
            }
        };
        Self(status, reason.into())
    }
}

/// A request that changes the state: the member that has received it, and its header `Idempotency-Key`.
pub struct Caller<S: Service> {
    node: Node<S>,
    key: String,
}

impl<S: Service> FromRequestParts<Node<S>> for Caller<S> {
    type Rejection = Failure;

    async fn from_request_parts(request: &mut Parts, node: &Node<S>) -> Result<Self, Failure> {
        if request.uri.path().len() > MAX_PATH_BYTES {
            return Err(Failure(StatusCode::URI_TOO_LONG, "the path is too long".into()));
        }

        let key = request.headers.get("idempotency-key").and_then(|key| key.to_str().ok());
        let Some(key) = key.filter(|key| (1..=MAX_KEY_BYTES).contains(&key.len())) else {
            let advice = format!("send a unique Idempotency-Key of up to {MAX_KEY_BYTES} bytes");
            return Err(Failure(StatusCode::BAD_REQUEST, advice));
        };
        Ok(Self { node: node.clone(), key: key.into() })
    }
}

impl<C: Clone, S: Service<Command = Request<C>, Output = Answer>> Caller<S> {
    pub async fn propose(&self, command: C) -> Reply {
        Ok(Json(self.attempt(command).await??))
    }

    /// A long poll: while the command is refused as unavailable, waits until `is_available`, and tries again.
    pub async fn propose_when(
        &self,
        command: C,
        wait_ms: u16,
        is_available: impl Fn(&S) -> bool + Clone + Send + 'static,
    ) -> Reply {
        let deadline = Instant::now() + Duration::from_millis(wait_ms.into());

        // Before any wait, because this request may itself have taken what was available, through another member.
        let mut answer = self.attempt(command.clone()).await?;
        while answer == Err(Refusal::Unavailable) && Instant::now() < deadline {
            let node = self.node.with_timeout(deadline.saturating_duration_since(Instant::now()));
            let condition = is_available.clone();
            answer = match node.wait_for(move |state| condition(state).then_some(())).await {
                Ok(()) => {
                    let _turn = TURN.lock().await;
                    if !self.node.read_stale(&is_available)? {
                        continue; // an earlier waiter has taken it
                    }
                    self.attempt(command.clone()).await?
                }
                // A member without a majority also waits in vain, and this attempt tells it apart.
                Err(Error::Wait(WaitError::TimedOut)) => self.attempt(command.clone()).await?,
                Err(error) => return Err(error.into()),
            };
        }
        Ok(Json(answer?))
    }

    async fn attempt(&self, command: C) -> Result<Answer, Error> {
        self.node.propose(Request { key: Some(self.key.clone()), command }).await
    }
}
