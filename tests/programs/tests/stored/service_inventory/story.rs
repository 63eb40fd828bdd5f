//! The inventory with a process for each member. While clients order, there are joins, a timer, kill -9 of the leader,
//! a lost disk, and a second version. Then all are killed, and a new cluster starts from a backup.

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use oarlock_tests::{Process, free_port, scenario};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::runtime::Runtime;

use super::member::{self, Request};
use super::model::{self, Command0, Command1, Stage, V0, V1};
use crate::{Outcome, arguments, is_long, spawn};

const STOCK: u64 = 1_000_000;
static SHIPPED: AtomicU64 = AtomicU64::new(0);
static IS_OPEN: AtomicBool = AtomicBool::new(true);

/// The peer ports of the three members, and then their client ports. A member's process gets those of the test.
static PORTS: OnceLock<[u16; 6]> = OnceLock::new();

fn ports() -> &'static [u16; 6] {
    PORTS.get_or_init(|| [(); 6].map(|()| free_port().expect("a port")))
}

pub(super) fn url(n: usize) -> String {
    format!("http://localhost:{}", ports()[n])
}

pub(super) fn client_address(n: usize) -> String {
    format!("127.0.0.1:{}", ports()[3 + n])
}

pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

async fn pause() {
    tokio::time::sleep(Duration::from_millis(40)).await;
}

async fn ask_once(n: usize, request: &Request) -> Outcome<Value> {
    let (mut stream, mut line) =
        (BufReader::new(tokio::net::TcpStream::connect(client_address(n)).await?), String::new());
    stream.write_all(format!("{}\n", json!(request)).as_bytes()).await?;
    stream.read_line(&mut line).await?;
    Ok(serde_json::from_str::<Result<Value, String>>(&line)??)
}

/// Asks these members in turn until one answers.
async fn ask(members: &[usize], request: Request) -> Outcome<Value> {
    let end = Instant::now() + Duration::from_secs(30);
    for &n in members.iter().cycle() {
        match ask_once(n, &request).await {
            Err(error) if Instant::now() > end => {
                return Err(format!("{request:?}: {error}").into());
            }
            Err(_) => pause().await,
            answer => return answer,
        }
    }
    Err("no members".into())
}

async fn order(members: &[usize], command: impl Into<Command1>) -> Outcome {
    let answer = ask(members, Request::Do(json!(command.into()))).await?;
    Ok(serde_json::from_value::<model::Answer>(answer)??)
}

async fn customer(n: usize) -> Outcome {
    let members = [n, (n + 1) % 3, (n + 2) % 3];
    for id in ((n as u64 + 1) << 32..).take_while(|_| IS_OPEN.load(SeqCst)) {
        order(
            &members,
            Command0::Reserve { order: id, sku: "oar".into(), count: 2, until_ms: u64::MAX },
        )
        .await?;
        order(&members, Command0::Ship { order: id }).await?;
        SHIPPED.fetch_add(1, SeqCst);
        pause().await;
    }
    Ok(())
}

async fn more_orders() {
    let goal = SHIPPED.load(SeqCst) + 30;
    while SHIPPED.load(SeqCst) < goal {
        pause().await;
    }
}

async fn common_state() -> Outcome<Value> {
    let state = ask(&[0], Request::State).await?;
    for n in [1, 2] {
        assert_eq!(ask(&[n], Request::State).await?, state, "member {n} differs");
    }
    Ok(state)
}

async fn ends_well(mut process: Process) -> bool {
    loop {
        match process.ended() {
            Some(status) => return status.success(),
            None => pause().await,
        }
    }
}

/// Dropping a process is kill -9.
async fn story(root: &Path) -> Outcome {
    let wipe = |n: usize| std::fs::remove_dir_all(root.join(format!("m{n}")));
    let start = |version: &str, n: usize, how: &str| {
        let arguments = [version, &n.to_string(), how, &json!(ports()).to_string()];
        let test = "service_inventory::story::no_order_is_lost_through_kills_a_second_version_and_a_backup";
        Some(spawn(test, root, &arguments).expect("it starts"))
    };

    // One bootstraps, and two join.
    let mut members = [start("0", 0, "found"), None, None];
    order(&[0], Command0::Stock { sku: "oar".into(), count: STOCK }).await?;
    let customers = [0, 1, 2].map(|n| tokio::spawn(customer(n)));
    more_orders().await;
    for n in [1, 2] {
        ask(&[0], Request::Invite(n)).await?;
        members[n] = start("0", n, "join");
        while ask(&[n], Request::Status).await?["voters"] != n + 1 {
            pause().await;
        }
    }

    // The leader is killed, and a reservation expires meanwhile.
    order(
        &[1],
        Command0::Reserve { order: 1, sku: "oar".into(), count: 9, until_ms: now_ms() + 1000 },
    )
    .await?;
    let status = ask(&[1], Request::Status).await?;
    let leader = (0..3).find(|&n| status["leader"] == url(n)).ok_or("an unknown leader")?;
    members[leader] = None;
    assert_eq!(ask(&[0, 1, 2], Request::UntilSettled(1)).await?, json!(Stage::Expired));
    more_orders().await;
    members[leader] = start("0", leader, "join");
    ask(&[leader], Request::State).await?;

    // A member without its disk is replaced.
    members[2] = None;
    wipe(2)?;
    ask(&[0, 1], Request::Remove(2)).await?;
    ask(&[0, 1], Request::Invite(2)).await?;
    members[2] = start("0", 2, "join");
    while ask(&[2], Request::Status).await?["voters"] != 3 {
        pause().await;
    }

    // All change to version 1.
    let price = |cents| Command1::Price { sku: "oar".into(), cents };
    for (n, member) in members.iter_mut().enumerate() {
        let _ = ask_once(n, &Request::Stop).await;
        assert!(ends_well(member.take().unwrap()).await, "member {n} has failed");
        *member = start("1", n, "join");
        ask(&[n], Request::State).await?;
        if n == 0 {
            let early = ask_once(0, &Request::Do(json!(price(1)))).await;
            early.expect_err("two members lack version 1");
        }
        more_orders().await;
    }
    order(&[0, 1, 2], price(4900)).await?;

    // All are killed, and have every order.
    drop(members);
    assert!(!ends_well(start("0", 0, "join").unwrap()).await, "version 0 has started");
    let members = [0, 1, 2].map(|n| start("1", n, "join"));
    more_orders().await;
    IS_OPEN.store(false, SeqCst);
    for customer in customers {
        customer.await??;
    }
    let (state, shipped) = (common_state().await?, SHIPPED.load(SeqCst));
    let stock: V0 = serde_json::from_value(state.clone())?;
    assert_eq!(
        stock.orders.values().filter(|it| it.stage == Stage::Shipped).count() as u64,
        shipped
    );
    assert_eq!((stock.free["oar"], &state["prices"]["oar"]), (STOCK - 2 * shipped, &json!(4900)));

    // A new cluster has the backup's orders.
    ask(&[1], Request::Backup(root.join("backup"))).await?;
    order(&[1], price(0)).await?;
    drop(members);
    (0..3).try_for_each(wipe)?;
    let _early = [0, 1].map(|n| start("1", n, "restore"));
    ask(&[0], Request::State).await?;
    let _late = start("1", 2, "restore");
    assert_eq!(common_state().await?, state);
    order(&[2], price(5100)).await?;
    Ok(())
}

#[test]
fn no_order_is_lost_through_kills_a_second_version_and_a_backup() {
    if let Some(arguments) = arguments() {
        member(&arguments).expect("the process of a member");
    } else if is_long() {
        scenario("inventory", |scratch| {
            let root = scratch.path().join("data");
            std::fs::create_dir(&root)?;
            let bounded =
                async { tokio::time::timeout(Duration::from_secs(88), story(&root)).await };
            Runtime::new()?.block_on(bounded)?.expect("the story");
            Ok(())
        });
    }
}

fn member([root, version, n, how, ports]: &[String; 5]) -> Outcome {
    let (root, n, ports) = (Path::new(root), n.parse()?, serde_json::from_str(ports)?);
    PORTS.get_or_init(|| ports);

    let runtime = Runtime::new()?;
    if version == "0" {
        runtime.block_on(member::run::<V0>(root, n, how))
    } else {
        runtime.block_on(member::run::<V1>(root, n, how))
    }
}
