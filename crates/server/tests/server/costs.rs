//! Large and nested requests under a limit of memory: the member lives, and serves a bystander (K8, E7).

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use axum::{body::Bytes, http::Request};
use fastrand::Rng;
use h2::client::{ResponseFuture, SendRequest};
use oarlock_server::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, request_op::Request as Op, watch_request::RequestUnion,
};
use oarlock_tests::{Client, Flags, Member, Outcome, scenario};
use prost::Message;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tokio::net::TcpStream;

/// The member's limit for its data, in bytes: an allocation beyond it ends the member.
const CAP: u64 = 1 << 30;
/// The keys of 1 MB. A watcher of all of them, or a read, gets an answer of 24 MB.
const LARGE_KEYS: usize = 24;
/// The member's memory may grow by the budget of unread answers, by one answer, and by what was written.
const MAX_GROWTH_MIB: u64 = 128 + 2 * 24 + 150;
/// The longest wait of a put, without the time in which the member got no processor. A read that is not made in pieces
/// takes minutes.
const MAX_DELAY: Duration = Duration::from_secs(5);

/// The processor time of a process: `utime` and `stime` in `proc(5)`, which count hundredths of a second.
fn processor_time(process: u32) -> Outcome<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').expect("the name is in parentheses");
    let mut time = Duration::ZERO;
    for field in fields.split_whitespace().skip(11).take(2) {
        time += Duration::from_millis(10 * field.parse::<u64>()?);
    }
    Ok(time)
}

fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn put(key: String, bytes: usize) -> RequestOp {
    let value = vec![b'v'; bytes].into();
    op(Op::RequestPut(PutRequest { key: key.into(), value, prev_kv: true, ..Default::default() }))
}

/// A transaction that holds `inner` `width` times on each of `depth` levels.
fn nest(inner: TxnRequest, width: usize, depth: usize) -> TxnRequest {
    (0..depth).fold(inner, |inner, _| TxnRequest {
        success: vec![op(Op::RequestTxn(inner)); width],
        ..Default::default()
    })
}

/// A transaction whose answer is small, has some MB, or has more than a client takes.
fn random_txn(rng: &mut Rng) -> TxnRequest {
    let read = |key: &'static str, range_end: &'static str| RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    };
    let reads = |read, times| TxnRequest {
        success: vec![op(Op::RequestRange(read)); times],
        ..Default::default()
    };
    let mut txn = match rng.u8(..5) {
        0 => nest(reads(read("own", ""), 15), 15, 2),
        1 => nest(reads(read("large/", "large0"), 10), 10, rng.usize(1..3)),
        2 => reads(read("large/", "large0"), 1),
        3 => {
            let sorted = RangeRequest { limit: 3, sort_order: 2, sort_target: 3, ..read("s", "t") };
            nest(reads(sorted, 10), 10, rng.usize(..4))
        }
        _ => {
            let (key, range_end) = ("s".into(), "t".into());
            let compare = vec![Compare { key, range_end, result: 1, ..Default::default() }; 30];
            nest(TxnRequest { compare, ..Default::default() }, 30, 2)
        }
    };
    if rng.bool() {
        txn.success.insert(0, put("own".to_owned(), 1_000_000));
    }
    txn
}

/// Makes a call on a connection of its own, and reads nothing.
async fn call_unread(
    port: u16,
    method: &str,
    message: &impl Message,
) -> Outcome<(SendRequest<Bytes>, ResponseFuture)> {
    let frame = [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()];
    let frame = Bytes::from(frame.concat());
    let (mut client, connection) =
        h2::client::handshake(TcpStream::connect(("127.0.0.1", port)).await?).await?;
    tokio::spawn(connection);
    let request = Request::post(format!("http://server/etcdserverpb.{method}"));
    let request = request.header("content-type", "application/grpc").header("grpc-timeout", "2S");
    let (answer, mut body) = client.send_request(request.body(())?, false)?;
    body.send_data(frame, true)?;
    Ok((client, answer))
}

fn mib(process: u32, field: &str) -> Outcome<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default();
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? >> 10)
}

fn send(client: &Client, ops: Vec<RequestOp>) -> Outcome {
    let txn = TxnRequest { success: ops, ..Default::default() };
    Ok(client.send("/etcdserverpb.KV/Txn", txn.encode_to_vec()).map(drop)?)
}

/// `OARLOCK_SEED` chooses other requests.
#[test]
fn large_and_nested_requests_neither_end_a_member_nor_stop_a_bystander() {
    let Some(()) = oarlock_tests::require_proc() else { return };
    scenario("costs", |scratch| {
        let seed = oarlock_tests::seeds::first().unwrap_or(1);
        let requests = if std::env::var_os("OARLOCK_LONG").is_some() { 200 } else { 12 };

        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        let (process, port) = (member.process()?.id(), member.flags.client_port);
        let cap = Rlimit { current: Some(CAP), maximum: Some(CAP) };
        prlimit(Pid::from_raw(process.cast_signed()), Resource::Data, cap)?;

        let client = member.client()?;
        for key in 0..LARGE_KEYS {
            send(&client, vec![put(format!("large/{key}"), 1_000_000)])?;
        }
        for part in 0..20 {
            send(&client, (0..100).map(|key| put(format!("s/{part}/{key}"), 10)).collect())?;
        }

        let (before, is_over) = (mib(process, "RssAnon:")?, AtomicBool::new(false));
        let (delay, peak) = thread::scope(|scope| {
            let bystander = scope.spawn(|| {
                let (mut delay, mut peak) = (Duration::ZERO, 0);
                while !is_over.load(Ordering::Relaxed) {
                    let (begun, used) = (Instant::now(), processor_time(process)?);
                    client.put("bystander", "")?;
                    let waited = begun.elapsed().min(processor_time(process)? - used);
                    (delay, peak) = (delay.max(waited), peak.max(mib(process, "RssAnon:")?));
                    thread::sleep(Duration::from_millis(10));
                }
                Outcome::Ok((delay, peak))
            });

            let load = load(port, &client, requests, &mut Rng::with_seed(seed));
            is_over.store(true, Ordering::Relaxed);
            load.and(bystander.join().expect("no panic"))
        })?;

        assert!(peak <= before + MAX_GROWTH_MIB, "K8, seed {seed}: from {before} to {peak} MiB");
        assert!(delay < MAX_DELAY, "K8, seed {seed}: a put waited for {delay:?}");
        Ok(())
    });
}

fn load(port: u16, client: &Client, requests: usize, rng: &mut Rng) -> Outcome {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut unread = Vec::new();
    for _ in 0..requests {
        unread.push(runtime.block_on(call_unread(port, "KV/Txn", &random_txn(rng)))?);
        thread::sleep(Duration::from_millis(100));
    }
    let (key, range_end): (Bytes, Bytes) = ("large/".into(), "large0".into());
    let mut watchers = Vec::new();
    for _ in 0..40 {
        let create = WatchCreateRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            start_revision: 2,
            prev_kv: true,
            fragment: rng.bool(),
            ..Default::default()
        };
        let create = WatchCreateRequest { filters: vec![0], ..create }; // no puts
        let request = WatchRequest::from(RequestUnion::CreateRequest(create));
        watchers.push(runtime.block_on(call_unread(port, "Watch/Watch", &request))?);
    }
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    send(client, vec![op(Op::RequestDeleteRange(delete))])?;
    thread::sleep(Duration::from_secs(2));
    Ok(())
}
