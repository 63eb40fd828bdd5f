use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use crate::HOUR_MS;
use crate::client::Client;
use crate::process::{eventually, leader_first, plan, reserve_port, start_all};

const LOCKS: &str = env!("CARGO_BIN_EXE_locks");

/// Waits for the lock, and returns its token.
fn acquire(client: &Client, name: &str, ttl_ms: u32) -> u64 {
    let terms = json!({"ttl_ms": ttl_ms, "wait_ms": 15_000});
    client.ok(&format!("POST /locks/{name}"), terms)["token"].as_u64().unwrap()
}

#[test]
fn tokens_rise_across_kills_expiry_and_restarts() {
    let mut members = plan();
    start_all(&mut members, LOCKS);
    let client = Client::of(&members);
    let old = acquire(&client, "door", HOUR_MS);
    leader_first(&mut members)[0].kill();
    assert_eq!(client.ask("POST /locks/door", json!({"ttl_ms": 1})).0, 409);

    let renewed = Instant::now();
    assert_eq!(client.ok(&format!("PUT /locks/door/{old}"), json!({"ttl_ms": 500}))["token"], old);
    let new = acquire(&client, "door", HOUR_MS);
    assert!(new > old && renewed.elapsed() >= Duration::from_millis(500));
    assert_eq!(client.ask(&format!("PUT /locks/door/{old}"), json!({"ttl_ms": 500})).0, 410);
    assert_eq!(client.ask(&format!("DELETE /locks/door/{old}"), Value::Null).0, 410);
    client.ok(&format!("DELETE /locks/door/{new}"), Value::Null);

    for member in members.iter_mut() {
        member.kill();
    }
    start_all(&mut members, LOCKS);
    assert!(acquire(&client, "door", HOUR_MS) > new);
}

#[test]
fn a_paused_leader_does_not_cut_short_the_time_that_its_successor_grants() {
    const TTL: Duration = Duration::from_secs(3);
    let mut members = plan();
    start_all(&mut members, LOCKS);
    let [old, second, third] = leader_first(&mut members);
    let client = Client::of([&*old]);
    let mut before_election = Instant::now();
    let kept = acquire(&client, "kept", TTL.as_millis() as u32);
    client.ok(&format!("PUT /locks/kept/{kept}"), json!({"ttl_ms": HOUR_MS}));
    acquire(&client, "door", TTL.as_millis() as u32);
    acquire(&client, "marker", 1);
    acquire(&client, "marker", 1); // the first has expired, so the leader has begun to time `door`
    let timed = Instant::now();
    old.signal("STOP");

    eventually("a successor", || {
        let now = Instant::now();
        if second.leads() || third.leads() {
            return Some(());
        }
        before_election = now;
        None
    });
    thread::sleep(TTL.saturating_sub(timed.elapsed()));
    old.signal("CONT"); // by this member's clock, `door` is overdue
    acquire(&Client::of([&*second]), "door", 1);
    assert!(before_election.elapsed() >= TTL);
    assert_eq!(client.ok("GET /locks/kept", Value::Null)["token"], kept);
}

/// Forwards a port, as the host of a container does.
#[tokio::main(flavor = "current_thread")]
async fn forward(from: SocketAddr, to: SocketAddr) {
    let listener = TcpListener::bind(from).await.unwrap();
    while let Ok((mut outer, _)) = listener.accept().await {
        tokio::spawn(async move {
            tokio::io::copy_bidirectional(&mut outer, &mut TcpStream::connect(to).await?).await
        });
    }
}

#[test]
fn members_listen_at_other_addresses_than_their_urls() {
    let (mut members, ports) = (plan(), [(); 3].map(|()| reserve_port()));
    for (member, &(inner, _)) in members.iter_mut().zip(&ports) {
        member.args += &format!(" --listen {inner}");
        let outer = member.peer;
        thread::spawn(move || forward(outer, inner));
    }
    start_all(&mut members, LOCKS);
    let token = acquire(&Client::of([&members[0]]), "door", HOUR_MS);
    assert_eq!(Client::of([&members[1]]).ok("GET /locks/door", Value::Null)["token"], token);
}
