use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::HOUR_MS;
use crate::client::{Client, receive, send};
use crate::process::{eventually, leader_first, plan, start_all};

const JOBS: &str = env!("CARGO_BIN_EXE_jobs");
const JOBS_V0: &str = env!("CARGO_BIN_EXE_jobs-v0");

fn claim(client: &Client) -> Value {
    client.ok("POST /claims", json!({"ttl_ms": HOUR_MS, "wait_ms": 10_000}))
}

fn complete(client: &Client, claim: &Value) -> (u16, Value) {
    client.ask(&format!("DELETE /claims/{}", claim["claim"]), Value::Null)
}

#[test]
fn no_job_is_lost_through_kills_a_wiped_disk_and_an_upgrade_with_a_migration() {
    let mut members = plan();
    start_all(&mut members, JOBS_V0);
    let (client, producer) = (Client::of(&members), Client::of(&members));
    // Submits jobs throughout, each with its expected id as the payload, until `go_on` is dropped.
    let (go_on, until_dropped) = channel::<()>();
    let producer = thread::spawn(move || {
        let mut jobs = 0;
        while until_dropped.recv_timeout(Duration::from_millis(50))
            == Err(RecvTimeoutError::Timeout)
        {
            jobs += 1;
            let answer = producer.ok("POST /jobs", json!({"payload": jobs.to_string()}));
            assert_eq!(answer["job"], jobs, "a job was lost or doubled");
        }
        jobs
    });
    // A worker claims a job after each fault, and completes them all at the end.
    let mut claims = vec![claim(&client)];

    let [leader, ..] = leader_first(&mut members);
    leader.kill();
    claims.push(claim(&client));
    leader.start(JOBS_V0);

    let [leader, ..] = leader_first(&mut members);
    leader.kill();
    leader.wipe();
    claims.push(claim(&client));
    leader.start(JOBS_V0);
    claims.push(claim(&Client::of([&*leader])));
    leader.until("etcd_server_is_learner", "0");

    for member in &mut members {
        member.until("oarlock_machine_level", "0");
        member.stop();
        member.start(JOBS);
        claims.push(claim(&Client::of([&*member])));
    }
    for member in members.iter() {
        member.until("oarlock_machine_level", "1");
    }
    for member in members.iter_mut() {
        member.kill();
    }
    start_all(&mut members, JOBS);
    claims.push(claim(&client));
    drop(go_on);
    let jobs: usize = producer.join().unwrap();

    client.ok("POST /jobs", json!({"payload": "urgent", "priority": 9}));
    let urgent = claim(&client);
    assert_eq!(urgent["payload"], "urgent");
    claims.extend((claims.len()..jobs).map(|_| claim(&client)));
    for (claim, job) in claims.iter().zip(1..) {
        assert_eq!(claim["payload"], job.to_string());
        assert_eq!(complete(&client, claim), (200, json!({"job": job})));
    }
    for member in &members {
        let count = Client::of([member]).ok("GET /jobs", Value::Null);
        assert_eq!(count, json!({"waiting": 0, "claimed": 1, "completed": jobs}));
    }
}

#[test]
fn a_request_that_is_repeated_through_another_member_takes_effect_once() {
    let mut members = plan();
    start_all(&mut members, JOBS);
    let (client, job) = (Client::of(&members), json!({"payload": "paint"}));
    let [leader, second, third] = leader_first(&mut members);
    let _unread = send(leader.http, "submit", "POST /jobs", &job).unwrap();
    eventually("the job", || (client.ok("GET /jobs", Value::Null)["waiting"] == 1).then_some(()));
    leader.kill();
    assert_eq!(client.with_key("submit", "POST /jobs", job.clone()), (200, json!({"job": 1})));

    // The repeated claim finds the queue empty, and still gets its job.
    for member in [&*second, &*third] {
        let terms = json!({"ttl_ms": HOUR_MS, "wait_ms": 60_000});
        let (_, claim) = Client::of([member]).with_key("claim", "POST /claims", terms);
        assert_eq!(claim, json!({"claim": 1, "job": 1, "payload": "paint"}));
    }
    assert_eq!(client.with_key("claim", "POST /jobs", job.clone()).0, 422);
    assert_eq!(client.with_key("", "POST /jobs", job).0, 400);
    assert_eq!(client.ask("POST /jobs", json!({"payload": "x".repeat(5000)})).0, 413);
    assert_eq!(client.ask("POST /claims", json!({"ttl_ms": 1, "wait_ms": 100})).0, 409);
}

#[test]
fn the_next_leader_requeues_a_claim_for_a_worker_that_waits() {
    let mut members = plan();
    start_all(&mut members, JOBS);
    let client = Client::of(&members);
    client.ok("POST /jobs", json!({"payload": "paint"}));
    let claimed = Instant::now();
    let first = client.ok("POST /claims", json!({"ttl_ms": 1000}));
    leader_first(&mut members)[0].kill();

    let second = claim(&client);
    assert!(claimed.elapsed() >= Duration::from_secs(1));
    assert_eq!(second, json!({"claim": 2, "job": 1, "payload": "paint"}));
    assert_eq!((complete(&client, &first).0, complete(&client, &second).0), (410, 200));
}

#[test]
fn a_job_costs_few_entries_however_many_workers_wait() {
    const WAITERS: u64 = 60;
    const JOBS_SUBMITTED: u64 = 10;

    let mut members = plan();
    start_all(&mut members, JOBS);
    let client = Client::of(&members);
    client.ok("POST /jobs", json!({"payload": "the version has risen", "priority": 1}));
    claim(&client);

    let [leader, ..] = leader_first(&mut members);
    let ready = send(leader.http, "", "GET /ready", &Value::Null).and_then(receive).unwrap();
    assert_eq!(ready.0, 200, "{ready:?}");
    let entries =
        || leader.metric("etcd_server_proposals_committed_total").unwrap().parse::<u64>().unwrap();

    let before = entries();
    let terms = json!({"ttl_ms": HOUR_MS, "wait_ms": 60_000});
    let wait = |n| send(leader.http, &format!("waiter {n}"), "POST /claims", &terms).unwrap();
    let _waiters: Vec<_> = (0..WAITERS).map(wait).collect();
    let before = eventually("their first attempts", || {
        Some(entries()).filter(|now| *now >= before + WAITERS)
    });

    for job in 1..=JOBS_SUBMITTED {
        client.ok("POST /jobs", json!({"payload": "one"}));
        eventually("its claim", || {
            (client.ok("GET /jobs", Value::Null)["claimed"] == job + 1).then_some(())
        });
    }
    let written = entries() - before;
    assert!(written <= 4 * JOBS_SUBMITTED, "{written} entries");
}
