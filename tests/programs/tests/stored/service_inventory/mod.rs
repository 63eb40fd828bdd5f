//! An inventory on `oarlock-service`. Do not change the commands or the URLs: the archives hold them.

mod member;
mod model;
mod story;

use std::path::Path;
use std::time::Duration;

use oarlock_service::{Error, Node, Service};
use tokio::runtime::Runtime;

use crate::{Outcome, Reservation, arguments, check_archives, check_new_data, is_long, spawn};
use model::{Command0, Command1, V0, V1};

const PORTS: [u16; 4] = [43221, 43223, 43225, 43227];
const URLS: [&str; 4] = [
    "http://127.0.0.1:43221",
    "http://127.0.0.1:43223",
    "http://127.0.0.1:43225",
    "http://127.0.0.1:43227",
];
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

fn old_command(n: u64) -> Command0 {
    let sku = format!("Maß {}", n % 7);
    match n {
        0..7 => Command0::Stock { sku, count: 100 << (8 * n) },
        _ if n.is_multiple_of(31) => Command0::Expire { now_ms: n - 10 },
        _ if n.is_multiple_of(3) => Command0::Ship { order: n - 1 },
        _ => Command0::Reserve { order: n, sku, count: n % 20, until_ms: n },
    }
}

fn command(n: u64) -> Command1 {
    if n >= 200 && n.is_multiple_of(5) {
        Command1::Price { sku: format!("Maß {}", n % 7), cents: n as u32 }
    } else {
        old_command(n).into()
    }
}

fn expected(commands: u64) -> V1 {
    let mut state = V1::default();
    for n in 0..commands {
        let _refusal = state.apply(command(n));
    }
    state
}

async fn three<S: Service>(dir: &Path) -> Outcome<Vec<Node<S>>> {
    let mut nodes = Vec::new();
    for (n, url) in URLS[..3].iter().enumerate() {
        nodes.push(Node::at(dir.join(format!("m{n}")), *url).found(&URLS[..3]).await?);
    }
    Ok(nodes)
}

/// m0 gets a snapshot of version 0, m1 one of version 1, and m2 only a log. No member is stopped in the end.
async fn write(dir: &Path) -> Outcome {
    let old = three::<V0>(dir).await?;
    for n in 0..200 {
        let _ = old[n as usize % 3].propose(old_command(n)).await?;
        if n == 120 {
            old[0].handle().snapshot_now(WAIT_TIMEOUT).await?;
        }
    }
    old[1].backup(dir.join("backup-v0")).await?;
    drop(old);

    let new = three::<V1>(dir).await?;
    for n in 200..300 {
        let _ = new[n as usize % 3].propose(command(n)).await?;
        if n == 250 {
            new[1].handle().snapshot_now(WAIT_TIMEOUT).await?;
        }
    }

    new[2].invite(URLS[3]).await?;
    new[2].remove(URLS[3]).await?;
    new[2].backup(dir.join("backup-v1")).await?;
    std::process::exit(0)
}

async fn check(dir: &Path) -> Outcome {
    let old = Node::<V0>::at(dir.join("m1"), URLS[1]).found(&URLS[..3]).await;
    assert!(
        matches!(old, Err(Error::TooOld { .. })),
        "version 0 on a directory of version 1: {old:?}"
    );

    let nodes = three::<V1>(dir).await?;
    for node in &nodes {
        assert_eq!(node.read(V1::clone).await?, expected(300));
    }

    nodes[0].invite(URLS[3]).await?;
    let joiner = Node::<V1>::at(dir.join("m3"), URLS[3]).join(&URLS[..3]).await?;
    joiner.propose(command(300)).await??;
    assert_eq!(joiner.read(V1::clone).await?, expected(301));
    drop((nodes, joiner));

    for (file, commands) in [("backup-v0", 200), ("backup-v1", 300)] {
        let node = Node::<V1>::at(dir.join(format!("from-{file}")), URLS[0])
            .restore(dir.join(file), &URLS[..1])
            .await?;
        node.propose(command(commands)).await??;
        assert_eq!(node.read(V1::clone).await?, expected(commands + 1), "{file}");
    }
    Ok(())
}

fn check_blocking(dir: &Path) -> Outcome {
    Runtime::new()?.block_on(check(dir))
}

/// Three members and two backups, with commands and snapshots of two versions of the service.
#[test]
fn services_of_releases_keep_their_state_and_their_backups() {
    let Some(_reservation) = Reservation::new("service-inventory", &PORTS) else { return };
    let archives = [
        "service-6f79430",
        "service-4c74778",
        "service-4d61b38",
        "service-6b65bdc",
        "service-a41a732",
        "service-db32de9",
        "service-4602a06",
        "service-114788d",
    ];
    check_archives(&archives, check_blocking);
}

#[test]
fn new_data_holds_the_same() {
    let write_in_a_process = |dir: &Path| {
        let end =
            spawn("service_inventory::new_data_holds_the_same", dir, &[])?.wait(6 * WAIT_TIMEOUT);
        assert!(end.as_ref().is_ok_and(|end| end.success()), "the writer: {end:?}");
        Ok(())
    };
    if let Some([dir]) = &arguments() {
        let runtime = Runtime::new().expect("threads");
        runtime.block_on(write(Path::new(dir))).expect("the process that writes");
    } else if is_long() {
        let Some(_reservation) = Reservation::new("service-inventory", &PORTS) else { return };
        check_new_data("service", write_in_a_process, check_blocking);
    }
}
