//! What users cost: calls with either kind of token, and puts beside a flood of logins.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::work::{Setting, Work};
use oarlock_bench_harness::{Error, Result};
use oarlock_etcd_proto::etcdserverpb::{AuthenticateRequest, auth_client::AuthClient};
use oarlock_tests::{Credentials, KeyRange, UserChange};
use oarlock_transport::tls::Request;
use tokio::task::JoinSet;
use tonic::Code;

use super::{TINY, by_turns};
use crate::client::{Call, Client, block_on, fill};
use crate::contender::{Contender, Member, failed};
use crate::load::Load;
use crate::measure::{Rounds, cells, p99, ratio};

/// Clients that put or read, and clients that log in.
const CLIENTS: usize = 64;
const FLOODERS: usize = 100;
/// The ranges of each user, if there are many users.
const RANGES: u64 = 100;

/// How long a server is called before the next one's turn.
const TURN: Duration = Duration::from_millis(200);
const FLOODED_TURN: Duration = Duration::from_secs(1);
/// Time for a flood to fill the server's queue, and for its last hashes to end.
const SETTLING: Duration = Duration::from_millis(200);
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

const NONE: &str = "no users";
const SIMPLE: &str = "simple";
const JWT: &str = "JWT";

pub(super) const USERS: Work = Work {
    name: "users",
    title: "tokens and logins",
    notes: "The light load generator's 64 clients call one `oarlock`, not as root. Of many users, each has 100 ranges, \
            and each client is another one. JWTs use ES384.",
    run: |setting, report| {
        let many = setting.args.scaled(1000);
        let servers = [
            Server::start(setting, NONE, NONE, 0)?,
            Server::start(setting, "one simple", SIMPLE, 1)?,
            Server::start(setting, "one JWT", JWT, 1)?,
            Server::start(setting, "many simple", SIMPLE, many)?,
            Server::start(setting, "many JWT", JWT, many)?,
        ];
        for (calls, call) in [("puts", Call::Put), ("reads", Call::Get)] {
            let loads = servers.iter().map(|server| server.load(call));
            let mut loads = loads.collect::<Result<Vec<_>>>()?;
            let times = by_turns(&mut loads, setting.args.longer(200), |load, times| {
                times.push(load.run_for(TURN)?.time_a_put());
                Ok(())
            })?;
            for (users, at) in [("1 user".to_owned(), 1), (format!("{many} users"), 3)] {
                let rounds = [(NONE, 0), (SIMPLE, at), (JWT, at + 1)];
                let rounds = rounds.map(|(name, at)| (name, &times[at][..])).into();
                report.rows.push(speeds(format!("{calls}, {users}"), &rounds));
            }
        }
        report.rows.push(beside_logins(setting, &servers[0], &servers[1])?);
        Ok(())
    },
};

/// A member that holds all keys, with the tokens of its clients.
struct Server {
    member: Member,
    tokens: Vec<String>,
}

impl Server {
    fn start(setting: &Setting<'_>, name: &'static str, kind: &str, users: usize) -> Result<Self> {
        let mut flags = Vec::new();
        if kind == JWT {
            let [cert, key] = ["pem", "key"].map(|end| setting.dir.join(format!("{users}.{end}")));
            Request::new(["jwt.example"]).self_signed()?.write(cert, &key)?; // with a key of P-384
            flags.push(format!(
                "--auth-token=jwt,priv-key={},sign-method=ES384,ttl=1h",
                key.display()
            ));
        }
        if users > 1 {
            flags.push("--bcrypt-cost=4".into()); // shortens only the setup
        }
        let member =
            Member::with_flags(&Contender::ours(setting.args)?, setting.dir, name, &flags)?;
        block_on(fill(&member.url(), TINY, TINY.keys))?;
        let tokens = if users == 0 { Vec::new() } else { enable(&member.url(), users)? };
        Ok(Self { member, tokens })
    }

    fn load(&self, call: Call) -> Result<Load> {
        Load::light(&[self.member.url()], &self.tokens, CLIENTS, TINY, call)
    }
}

pub(super) fn user(number: usize) -> String {
    format!("user-{number}")
}

/// Adds users who may read and write all keys, and enables them. Returns the tokens of at most [`CLIENTS`] of them.
pub(super) fn enable(url: &str, users: usize) -> Result<Vec<String>> {
    let connect = || oarlock_tests::Client::new(url, WAIT_TIMEOUT).map_err(failed);
    let ranges = &ranges(if users == 1 { 1 } else { RANGES });
    thread::scope(|scope| {
        let add = |first: usize| {
            scope.spawn(move || -> Result<()> {
                let client = connect()?;
                let mut numbers = (first..users).step_by(CLIENTS);
                Ok(numbers.try_for_each(|number| client.add_user(&user(number), ranges))?)
            })
        };
        let threads: Vec<_> = (0..CLIENTS.min(users)).map(add).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a thread panicked")?)
    })?;
    let client = connect()?;
    client.add_user("root", &[])?;
    client.change_users(UserChange::Enable)?;
    let token = |number| Ok(client.authenticate(&Credentials::of(&user(number)))?);
    (0..CLIENTS.min(users)).map(token).collect()
}

/// Ranges that hold all keys. Gaps between them keep the server from merging them.
fn ranges(count: u64) -> Vec<KeyRange> {
    let (key, len) = (|number| TINY.key(number).escape_ascii().to_string(), TINY.keys / count);
    let range = |at| KeyRange { key: key(at * len), end: key((at + 1) * len - 1) + "!" };
    (0..count).map(range).collect()
}

fn speeds(case: String, rounds: &Rounds<'_>) -> Row {
    let mut row = Row::new(USERS.name, case, Unit::PerSecond);
    cells(&mut row, rounds);
    for kind in [SIMPLE, JWT] {
        ratio(&mut row, &format!("speed, {kind} vs none"), rounds, (NONE, kind));
    }
    row
}

/// The 99th percentile of puts at `flooded`, where clients log in without pause, and at `plain`.
fn beside_logins(setting: &Setting<'_>, plain: &Server, flooded: &Server) -> Result<Row> {
    let connect = |_| block_on(Client::connect(&flooded.member.url()));
    let flooders = (0..FLOODERS).map(connect).collect::<Result<Vec<_>>>()?;
    let mut loads = [(plain.load(Call::Put)?, &[][..]), (flooded.load(Call::Put)?, &flooders[..])];
    let (logins, flooded_nanos) = (Arc::<AtomicU64>::default(), AtomicU64::default());
    let tails = by_turns(&mut loads, setting.args.longer(200), |(load, flooders), tails| {
        let mut flood = JoinSet::new();
        block_on(async {
            for client in flooders.iter() {
                flood.spawn(log_in(client.clone(), Arc::clone(&logins)));
            }
        });
        let begun = Instant::now();
        thread::sleep(SETTLING);
        tails.push(p99(&load.run_for(FLOODED_TURN)?.latencies));
        if let Some(ended) = flood.try_join_next() {
            return Err(ended?);
        }
        if !flood.is_empty() {
            flooded_nanos.fetch_add(begun.elapsed().as_nanos() as u64, Relaxed);
        }
        block_on(flood.shutdown());
        thread::sleep(SETTLING);
        Ok(())
    })?;
    let rounds = vec![(NONE, &tails[0][..]), (SIMPLE, &tails[1][..])];
    let case = format!("p99 of puts while {FLOODERS} clients log in");
    let mut row = Row::new(USERS.name, case, Unit::Milliseconds);
    cells(&mut row, &rounds);
    ratio(&mut row, "p99 vs none", &rounds, (SIMPLE, NONE));
    let rate = logins.load(Relaxed) as f64 * 1e9 / flooded_nanos.into_inner() as f64;
    row.figure("logins/s", rate);
    Ok(row)
}

/// Logs in until that fails, other than for a full queue.
async fn log_in(client: Client, logins: Arc<AtomicU64>) -> Error {
    let Credentials { name, password } = Credentials::of(&user(0));
    let (mut auth, request) =
        (AuthClient::new(client.channel()), AuthenticateRequest { name, password });
    loop {
        match auth.authenticate(request.clone()).await {
            Ok(_) => _ = logins.fetch_add(1, Relaxed),
            Err(status) if status.code() == Code::ResourceExhausted => {}
            Err(status) => return status.into(),
        }
    }
}
