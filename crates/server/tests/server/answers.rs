//! The memory that answers take: none on members that were not asked, and a bounded amount for clients that do not
//! read.
#![expect(clippy::print_stdout, reason = "what was measured is shown with the result")]

use std::{
    fs,
    time::{Duration, Instant},
};

use axum::{body::Bytes, http::Request};
use oarlock_server::pb::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, range_request::SortOrder,
    request_op::Request as Op,
};
use oarlock_tests::{Cluster, Flags, Member, Outcome, eventually, require, scenario};
use prost::Message;
use tokio::{io::AsyncWriteExt, net::TcpStream};

const CONNECTIONS: usize = 4;
const READS: usize = 20;
/// The number of keys, of 1 MiB each. The answer to each read contains all of them.
const KEYS: usize = 12;

/// Opens connections that request all keys many times, and keeps them open without reading.
///
/// The reads are sorted, so their answers are encoded at once. Those of a plain `Range` or of a transaction take too
/// little memory.
async fn ask_and_read_nothing(port: u16) -> Outcome<Vec<h2::client::ResponseFuture>> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let message = RangeRequest { sort_order: SortOrder::Descend.into(), ..all }.encode_to_vec();
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let mut unread = Vec::new();
    for _ in 0..CONNECTIONS {
        let socket = TcpStream::connect(("127.0.0.1", port)).await?;
        let (mut client, connection) = h2::client::handshake(socket).await?;
        tokio::spawn(connection);
        for _ in 0..READS {
            let request = Request::post("http://server/etcdserverpb.KV/Range")
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .body(())?;
            client = client.ready().await?;
            let (answer, mut body) = client.send_request(request, false)?;
            body.send_data(Bytes::from(frame.clone()), true)?;
            unread.push(answer);
        }
    }
    Ok(unread)
}

/// The same with JSON, with one request in each of 30 connections.
async fn ask_in_json_and_read_nothing(port: u16) -> Outcome<Vec<TcpStream>> {
    let all = r#"{"key":"AA==","range_end":"AA=="}"#;
    let length = all.len();
    let request = format!(
        "POST /v3/kv/range HTTP/1.1\r\nHost: server\r\nContent-Length: {length}\r\n\r\n{all}"
    );
    let mut unread = Vec::new();
    for _ in 0..30 {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).await?;
        socket.write_all(request.as_bytes()).await?;
        unread.push(socket);
    }
    Ok(unread)
}

/// The memory of the process in MiB.
fn resident(process: u32) -> Outcome<usize> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("Linux");
    let kib: usize = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib >> 10)
}

#[test]
fn answers_that_are_not_read_are_bounded() {
    check_unread("unread answers", ask_and_read_nothing);
}

#[test]
fn answers_in_json_that_are_not_read_are_bounded() {
    check_unread("unread JSON", ask_in_json_and_read_nothing);
}

/// `ask` asks for more than the server has memory for, and reads nothing of it.
fn check_unread<T>(name: &str, ask: impl AsyncFn(u16) -> Outcome<T>) {
    let Some(_) = require("/proc/self/status") else { return };
    scenario(name, |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        let client = member.client()?;
        let value = "v".repeat(1 << 20);
        for key in 0..KEYS {
            client.put(&format!("k{key}"), &value)?;
        }
        let port = member.flags.client_port;
        let process = member.process()?.id();
        let before = resident(process)?;
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let _unread = runtime.block_on(ask(port))?;

        // Answers that find memory are built. The others must wait.
        let bound = Duration::from_secs(30);
        eventually("an answer is built", bound, || {
            resident(process).ok().filter(|now| *now > before + KEYS)
        })?;
        let (begun, mut most) = (Instant::now(), before);
        while begun.elapsed() < Duration::from_secs(3) {
            most = most.max(resident(process)?);
            std::thread::sleep(Duration::from_millis(20));
        }
        println!("{before} MiB before, {most} MiB with unread answers");
        assert!(most < before + 300, "{before} MiB before, then {most} MiB");

        // A client that reads is still served, and gets status and small answers at once.
        assert!(client.status()?.leader != 0);
        // A large one waits until silent connections that came first are closed, 3 s each time.
        let one = eventually("a large answer", bound, || client.get("k1").ok()?)?;
        assert_eq!(one.value.len(), 1 << 20);
        for _ in 0..3 {
            let all = eventually("all keys", bound, || client.prefix("k").ok())?;
            assert_eq!(all.kvs.len(), KEYS);
        }
        Ok(())
    });
}

/// The reads in a transaction that writes are part of its answer, which only the requested member builds.
#[test]
fn members_that_nobody_asked_build_no_answers() {
    let Some(_) = require("/proc/self/status") else { return };
    scenario("answers of a write", |scratch| {
        let mut cluster = Cluster::start(scratch, 3)?;
        let client = cluster.members[0].impatient_client(Duration::from_mins(5))?; // 36 MB, unoptimized

        let op = |request| RequestOp { request: Some(request) };
        let put = |key: String, bytes| {
            let value = vec![7; bytes].into();
            op(Op::RequestPut(PutRequest { key: key.into(), value, ..Default::default() }))
        };
        let txn = |success| TxnRequest { success, ..Default::default() }.encode_to_vec();

        for round in 0..30 {
            let puts = (0..100).map(|key| put(format!("{round:02}/{key:02}"), 200)).collect();
            client.send("/etcdserverpb.KV/Txn", txn(puts))?;
        }

        let everything =
            RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let mut ops = vec![op(Op::RequestRange(everything)); 60];
        ops.push(put("last".to_owned(), 1));
        let processes = cluster.members.iter_mut().map(|member| Ok(member.process()?.id()));
        let processes = processes.collect::<Outcome<Vec<u32>>>()?;
        let before = processes.iter().map(|id| resident(*id)).collect::<Outcome<Vec<_>>>()?;

        let answer = client.send("/etcdserverpb.KV/Txn", txn(ops))?.len() >> 20;
        assert!(answer > 30, "{answer} MiB");

        for other in [1, 2] {
            let applied = || cluster.client(other).ok()?.get_serializable("last").ok()?;
            eventually("the write everywhere", Duration::from_secs(20), applied)?;
            let (before, after) = (before[other], resident(processes[other])?);
            println!("{before} MiB before, {after} MiB after an answer of {answer} MiB elsewhere");
            assert!(after < before + 15, "{before} MiB before, then {after} MiB");
        }
        Ok(())
    });
}
