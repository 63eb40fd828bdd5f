//! The endpoints for probes: `/health`, and `/livez` and `/readyz` with their single checks, as in etcd.

use std::time::Duration;

use axum::{
    Router,
    extract::{RawQuery, State},
    http::{HeaderName, StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
    routing::get,
};
use oarlock_kv::pb::AlarmType;
use serde::Serialize;

use crate::{error::Error, http::json, node::Backend, replica::quota};

/// How long a check waits for a read. Probes give up after a few seconds.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

const NO_LEADER: &str = "RAFT NO LEADER";

/// One check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// A restart may help a member that fails one of these.
const LIVEZ: &[Check] = &[Check::SerializableRead];
/// A member that fails one of these gets no requests.
const READYZ: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

/// The endpoints.
pub(crate) fn routes<B: Backend>(backend: B) -> Router {
    let mut routes = Router::new().route("/health", get(health::<B>));
    for (path, checks) in [("/livez", LIVEZ), ("/readyz", READYZ)] {
        let all = get(move |state, query| run::<B>(checks, state, query));
        routes = routes.route(path, all);
        for (at, check) in checks.iter().enumerate() {
            let one = get(move |state, query| run::<B>(&checks[at..=at], state, query));
            routes = routes.route(&format!("{path}/{}", check.name()), one);
        }
    }
    routes.with_state(backend)
}

/// The endpoints of a member that has no node yet, as while it waits for other founders. A restart would not help it.
pub(super) fn starting_routes() -> Router {
    let health = async |RawQuery(query): RawQuery| {
        let needs_leader = !has_parameter(&query.unwrap_or_default(), "serializable", "true");
        health_answer(needs_leader.then(|| NO_LEADER.to_owned()))
    };

    let mut routes = Router::new().route("/health", get(health));
    for (path, checks, answer) in [
        ("/livez", LIVEZ, (StatusCode::OK, "ok\n")),
        (
            "/readyz",
            READYZ,
            (StatusCode::SERVICE_UNAVAILABLE, "[-]the member is starting: see its log\n"),
        ),
    ] {
        routes = routes.route(path, get(answer));
        for check in checks {
            routes = routes.route(&format!("{path}/{}", check.name()), get(answer));
        }
    }
    routes
}

/// A member is healthy if it can serve, as in etcd: no alarm is raised, there is a leader, and a linearizable read
/// succeeds. `?serializable=true` leaves out the leader, and `?exclude=NOSPACE` that alarm and a full disk.
///
/// A repaired member is not healthy until it votes, or a rollout would go on to stop a voter that the majority needs.
async fn health<B: Backend>(State(backend): State<B>, RawQuery(query): RawQuery) -> Response {
    health_answer(complaint(&backend, &query.unwrap_or_default()).await)
}

fn health_answer(complaint: Option<String>) -> Response {
    /// As in etcd, `true` is a string.
    #[derive(Serialize)]
    struct Health {
        health: &'static str,
        reason: String,
    }

    match complaint {
        None => json(StatusCode::OK, &Health { health: "true", reason: String::new() }),
        Some(reason) => json(StatusCode::SERVICE_UNAVAILABLE, &Health { health: "false", reason }),
    }
}

/// Why `/health` fails, if it does.
async fn complaint(backend: &impl Backend, query: &str) -> Option<String> {
    let vitals = backend.vitals();
    for alarm in quota::alarms(backend.kv()) {
        let name = alarm.alarm().as_str_name();
        if !has_parameter(query, "exclude", name) {
            return Some(format!("ALARM {name}"));
        }
    }
    if vitals.is_quarantined {
        return Some("QUARANTINED".to_owned());
    }
    if has_parameter(query, "serializable", "true") {
        return None;
    }

    if backend.is_last_copy() {
        return Some("DATA DELETED".to_owned());
    }
    if vitals.leader == 0 {
        return Some(NO_LEADER.to_owned());
    }
    if !has_parameter(query, "exclude", "NOSPACE") && backend.is_disk_full().await {
        return Some("DISK FULL".to_owned());
    }
    if let Err(error) = read(backend).await {
        return Some(format!("RANGE ERROR:{error}"));
    }

    // After the read, so that a member which replays its log knows that it was added.
    let awaits_promotion = backend.cluster().awaits_promotion(vitals.member_id);
    awaits_promotion.then(|| "AWAITING PROMOTION".to_owned())
}

fn has_parameter(query: &str, name: &str, value: &str) -> bool {
    form_urlencoded::parse(query.as_bytes()).any(|(key, given)| key == name && given == value)
}

/// A linearizable read, which needs a majority.
async fn read(backend: &impl Backend) -> Result<(), Error> {
    let read = tokio::time::timeout(READ_TIMEOUT, backend.read_index());
    read.await.unwrap_or(Err(Error::TimedOut))
}

/// Runs `checks`, except for those that `?exclude=` names. The answer lists them if one fails, or with `?verbose`.
async fn run<B: Backend>(
    checks: &'static [Check],
    State(backend): State<B>,
    RawQuery(query): RawQuery,
) -> Response {
    let query = query.unwrap_or_default();
    let mut report = String::new();
    let mut is_healthy = true;
    for check in checks {
        if has_parameter(&query, "exclude", check.name()) {
            continue;
        }
        match check.run(&backend).await {
            Ok(()) => report += &format!("[+]{} ok\n", check.name()),
            Err(reason) => {
                is_healthy = false;
                report += &format!("[-]{} failed: {reason}\n", check.name());
            }
        }
    }

    let is_verbose = form_urlencoded::parse(query.as_bytes()).any(|(name, _)| name == "verbose");
    if is_healthy && !is_verbose {
        report.clear();
    }

    let (status, body) = if is_healthy {
        (StatusCode::OK, report + "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, report)
    };
    const NO_SNIFF: (HeaderName, &str) =
        (HeaderName::from_static("x-content-type-options"), "nosniff");
    (status, [(CONTENT_TYPE, "text/plain; charset=utf-8"), NO_SNIFF], body).into_response()
}

/// Why a check fails, in etcd's words.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("alarm activated: CORRUPT")]
    Corrupt,
    #[error("the member has lost entries, or has diverged")]
    Quarantined,
    #[error(transparent)]
    Read(Error),
    #[error("not supported for learner")]
    Learner,
}

impl Check {
    /// The name in the path, in the answer, and in `?exclude=`.
    const fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, backend: &impl Backend) -> Result<(), CheckError> {
        let id = backend.vitals().member_id;
        match self {
            Self::DataCorruption if backend.vitals().is_quarantined => Err(CheckError::Quarantined),
            Self::DataCorruption if backend.is_last_copy() => {
                Err(CheckError::Read(Error::DataDeleted))
            }
            Self::LinearizableRead if backend.sheds_clients() => {
                Err(CheckError::Read(Error::CannotFollow))
            }
            Self::DataCorruption => {
                let alarms = quota::alarms(backend.kv());
                let is_corrupt = alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Corrupt);
                if is_corrupt { Err(CheckError::Corrupt) } else { Ok(()) }
            }
            // Keys are in memory. A lock that is held for ever would make this hang, and the probe give up.
            Self::SerializableRead => {
                backend.kv().with(oarlock_kv::Store::revision);
                Ok(())
            }
            Self::LinearizableRead => read(backend).await.map_err(CheckError::Read),
            Self::NonLearner => {
                let is_learner = backend.cluster().member(id).is_some_and(|own| own.is_learner);
                if is_learner { Err(CheckError::Learner) } else { Ok(()) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use oarlock_kv::{
        command,
        pb::{AlarmChange, AlarmMember, AlarmType, command::Op},
    };

    use crate::{
        error::Error,
        gateway::tests::client::request,
        node::Backend,
        services::tests::{LIMITS, Served},
    };

    async fn raise(served: &Served, alarm: AlarmType) {
        let alarm = AlarmMember { member_id: 1, alarm: alarm.into() };
        let change = AlarmChange { alarm: Some(alarm), raised: true };
        let command = command::encode(Op::Alarm(change)).expect("a command");
        served.fake.propose(command).await.expect("raised");
    }

    async fn ask(served: &Served, path: &str) -> (u16, String) {
        let answer = request(served, "GET", path, "", "").await;
        (answer.status, answer.body)
    }

    #[tokio::test]
    async fn probes_learn_what_is_wrong() {
        let served = Served::start(LIMITS).await;
        let ok = |text: &str| (200, text.to_owned());
        let unwell = |text: &str| (503, text.to_owned());
        assert_eq!(ask(&served, "/health").await, ok(r#"{"health":"true","reason":""}"#));
        for path in ["/livez", "/readyz", "/readyz/linearizable_read", "/livez/serializable_read"] {
            assert_eq!(ask(&served, path).await, ok("ok\n"), "{path}");
        }
        let all = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n";
        assert_eq!(ask(&served, "/readyz?verbose").await, ok(all));
        assert_eq!(
            ask(&served, "/livez?verbose&exclude=unknown").await,
            ok("[+]serializable_read ok\nok\n")
        );
        assert_eq!(ask(&served, "/livez/linearizable_read").await.0, 404);
        assert_eq!(request(&served, "POST", "/livez", "", "").await.status, 405);

        // Only a linearizable read needs the others.
        let failed = "[+]data_corruption ok\n[+]serializable_read ok\n[-]linearizable_read failed: etcdserver: \
            request timed out\n[+]non_learner ok\n";
        served.fake.fail(Error::TimedOut);
        assert_eq!(ask(&served, "/readyz").await, unwell(failed));
        served.fake.fail(Error::TimedOut);
        for path in ["/readyz?exclude=linearizable_read", "/readyz?%65xclude=linearizable%5Fread"] {
            assert_eq!(ask(&served, path).await, ok("ok\n"), "{path}");
        }
        let health = r#"{"health":"false","reason":"RANGE ERROR:etcdserver: request timed out"}"#;
        assert_eq!(ask(&served, "/health").await, unwell(health));

        raise(&served, AlarmType::Nospace).await;
        let health = r#"{"health":"false","reason":"ALARM NOSPACE"}"#;
        assert_eq!(ask(&served, "/health").await, unwell(health));
        assert_eq!(ask(&served, "/health?exclude=NOSPACE").await.0, 200);
        assert_eq!(ask(&served, "/readyz").await.0, 200, "a full member still serves reads");
        raise(&served, AlarmType::Corrupt).await;
        let corrupt = "[-]data_corruption failed: alarm activated: CORRUPT\n";
        assert_eq!(ask(&served, "/readyz/data_corruption").await, unwell(corrupt));
        assert_eq!(ask(&served, "/livez").await.0, 200, "a restart does not help");
    }
}
