//! Finds leaks. Three members keep a constant state while keys, leases, watches, locks, logins, connections, leaders
//! and learners come and go. What they hold in the last quarter of the rounds is compared with the second quarter.

use crate::failure::ensure;
use crate::wait::retry;
use crate::{
    Administrator, Cluster, Failure, Flags, Member, Outcome, Scratch, eventually, http_get, pb,
};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

/// The size of a soak.
#[derive(Clone, Copy, Debug)]
pub struct SoakOptions {
    /// The least number of leases. Each comes with a key, a lock and a watch.
    pub leases: usize,
    /// The number of measurements, leadership transfers and learners. At least 12, so that each member leads in each
    /// quarter.
    pub rounds: usize,
    /// Keeps the leases, and succeeds only if that is found as a leak in each member's heap.
    pub is_control: bool,
}

const MEMBERS: usize = 3;
const CLIENTS: usize = 8 * MEMBERS;
/// A session is one login, on one connection with one watch stream.
const LEASES_PER_SESSION: usize = 14;
/// The index of the log's active segment grows until the segment is full. These values fill one in about a quarter.
const VALUE_BYTES: usize = 2000;
const BOUND: Duration = Duration::from_mins(1);
/// An idle member frees compacted history once a second, and no metric shows that it has.
const PURGE_TIME: Duration = Duration::from_millis(1200);

/// These let the bounded tables and the log fill early, and keep a busy machine from causing elections.
const FLAGS: [&str; 7] = [
    "--log-level=info,oarlock_server::allocator=trace",
    "--snapshot-count=2000",
    "--experimental-snapshot-catchup-entries=200",
    "--auth-token-ttl=30",
    "--bcrypt-cost=4",
    "--election-timeout=3000",
    "--unsafe-no-fsync",
];

const HEAP: &str = "KiB of heap";
/// What is measured, and by how much its lowest value in a quarter may grow. A log has a varying number of spare
/// segments, pools keep idle threads for a while, and the series for a kind of refusal begins with the first one.
const RESOURCES: [(&str, usize); 5] =
    [(HEAP, 1024), ("descriptors", 2), ("threads", 4), ("files", 2), ("metric series", 4)];

type Sample = [usize; RESOURCES.len()];

/// Runs the soak, and reports its measurements to `say`. It needs Linux with glibc.
///
/// # Errors
/// If a resource has grown, a call has failed, or the control's leak was not found.
pub fn soak(scratch: &Scratch, options: SoakOptions, say: &mut dyn FnMut(&str)) -> Outcome {
    let SoakOptions { leases, rounds, is_control } = options;
    if rounds < 4 * MEMBERS {
        return Err(Failure::new(format!("a soak needs at least {} rounds", 4 * MEMBERS)));
    }

    let mut cluster = Cluster::start_with(scratch, MEMBERS, &FLAGS)?;
    Administrator::enable(&mut cluster, &[])?;
    let sessions = leases.div_ceil(rounds * CLIENTS * LEASES_PER_SESSION);
    let mut samples = [const { Vec::new() }; MEMBERS];

    for round in 1..=rounds {
        run_clients(&cluster, sessions, is_control)?;
        let client = cluster.members[round % MEMBERS].impatient_client(BOUND)?;
        add_and_remove_learner(scratch, &cluster)?;

        // A new leader extends all leases, so on a fast machine they would pile up.
        eventually("the expiry of the round's leases", BOUND, || {
            (client.count("lock/").ok()? == 0).then_some(())
        })?;
        retry("a leadership transfer", BOUND, || {
            let next = cluster.client(round % MEMBERS)?.status()?.id;
            Ok(cluster.client(cluster.leader(BOUND)?)?.move_leader(next)?)
        })?;

        client.compact(client.put("round", "")?)?;
        thread::sleep(PURGE_TIME);

        for (member, samples) in cluster.members.iter_mut().zip(&mut samples) {
            samples.push(measure(member)?);
        }
        let done = round * sessions * CLIENTS * LEASES_PER_SESSION;
        say(&format!("{done} leases: {:?}", samples.each_ref().map(|all| all[round - 1])));
    }

    let leaks = compare(&samples, say);
    if is_control {
        let is_found = leaks.iter().filter(|name| **name == HEAP).count() == MEMBERS;
        return ensure(is_found, || "the control's leak is missed".into());
    }
    ensure(leaks.is_empty(), || format!("these leak: {leaks:?}"))
}

fn run_clients(cluster: &Cluster, sessions: usize, keeps_leases: bool) -> Outcome {
    thread::scope(|scope| {
        let clients: [_; CLIENTS] = std::array::from_fn(|number| {
            let member = &cluster.members[number % MEMBERS];
            let ending = move |turn| match (keeps_leases, turn) {
                (true, _) => Ending::Never,
                (false, 0) => Ending::Expiry,
                (false, _) => Ending::Revocation,
            };
            scope.spawn(move || (0..sessions).try_for_each(|turn| session(member, ending(turn))))
        });
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
    })
}

/// How the leases of a session end.
#[derive(Clone, Copy, PartialEq)]
enum Ending {
    Expiry,
    Revocation,
    Never,
}

fn session(member: &Member, ending: Ending) -> Outcome {
    let client = member.impatient_client(BOUND)?;
    client.get("round")?; // logs in
    let mut watches = client.watch_stream()?;

    for number in 0..LEASES_PER_SESSION {
        let (lease, _) = client.lease_grant(if ending == Ending::Expiry { 10 } else { 86_400 })?;
        let key = format!("key/{lease:x}");
        let create = pb::WatchCreateRequest { key: key.clone().into(), ..Default::default() };
        let watch_id = watches.ask(pb::WatchAsk::Create(create))?.watch_id;

        client.put(&key, &"v".repeat(VALUE_BYTES))?;
        let written = watches.receive()?;
        client.delete(&key)?;
        if written.events.is_empty() || watches.receive()?.events.is_empty() {
            return Err(Failure::new(format!("the watch of {key} lacks an event")));
        }

        // The other watches end with their stream.
        if number % 2 == 0 {
            watches.ask(pb::WatchAsk::Cancel(pb::WatchCancelRequest { watch_id }))?;
        }

        client.lease_renew(lease)?;
        let name = if number == 1 { "lock/contended".into() } else { format!("lock/{lease:x}") };
        let lock = client.lock(&name, lease)?;
        // The other locks end with their lease.
        if ending == Ending::Never || number == 1 {
            client.unlock(lock)?;
        }
        if ending == Ending::Revocation {
            client.lease_revoke(lease)?;
        }
    }

    http_get(member.flags.client_port, "/version")?;
    let mut probe = TcpStream::connect(("127.0.0.1", member.flags.peer_port))?;
    probe.set_read_timeout(Some(BOUND))?;
    probe.shutdown(Shutdown::Write)?;
    io::copy(&mut probe, &mut io::sink())?;
    Ok(())
}

fn add_and_remove_learner(scratch: &Scratch, cluster: &Cluster) -> Outcome {
    let (mut flags, first) = (Flags::new(scratch.path(), "learner")?, &cluster.members[0]);
    flags.initial_cluster = format!("{},{}", first.flags.initial_cluster, flags.as_initial());
    flags.initial_cluster_state = "existing";
    flags.extra.clone_from(&first.flags.extra);
    let client = first.impatient_client(BOUND)?;
    let id = retry("a new learner", BOUND, || Ok(client.member_add(&flags.peer_url(), true)?))?;
    let mut learner = Member::new(scratch, flags)?;
    learner.spawn()?;
    eventually("the learner's start", BOUND, || {
        let listed = client.members().ok()?;
        listed.iter().any(|it| it.id == id && !it.client_urls.is_empty()).then_some(())
    })?;
    client.member_remove(id)?;
    learner.kill();
    Ok(fs::remove_dir_all(&learner.flags.data_dir)?)
}

fn measure(member: &mut Member) -> Outcome<Sample> {
    let process = format!("/proc/{}", member.process()?.id());
    let metrics = http_get(member.flags.client_port, "/metrics")?.body;
    Ok([
        allocated_bytes(member)? >> 10,
        fs::read_dir(format!("{process}/fd"))?.count(),
        fs::read_dir(format!("{process}/task"))?.count(),
        count_files(&member.flags.data_dir)?,
        metrics.lines().filter(|line| !line.starts_with('#')).count(),
    ])
}

/// The allocator's next count, which it logs each second. Resident memory would include free blocks.
fn allocated_bytes(member: &Member) -> Outcome<usize> {
    let known = member.log_text().len();
    eventually("the allocator's count", BOUND, || {
        let log = member.log_text();
        log.get(known..)?.split_once("bytes of heap, in use: ")?.1.split_once('\n')?.0.parse().ok()
    })
}

fn count_files(path: &Path) -> io::Result<usize> {
    if !path.is_dir() {
        return Ok(1);
    }
    fs::read_dir(path)?.map(|entry| count_files(&entry?.path())).sum()
}

/// The resources that have grown, once for each member. A leak raises the lowest value, and work in progress does not.
fn compare(members: &[Vec<Sample>], say: &mut dyn FnMut(&str)) -> Vec<&'static str> {
    let mut leaks = Vec::new();
    for (number, samples) in (1..).zip(members) {
        let len = samples.len();
        for (at, (name, tolerance)) in RESOURCES.into_iter().enumerate() {
            let [second, last] = [&samples[len / 4..len / 2], &samples[len * 3 / 4..]]
                .map(|quarter| quarter.iter().map(|sample| sample[at]).min().unwrap_or(0));
            let has_grown = last > second + tolerance;
            let verdict = if has_grown { ": LEAK" } else { "" };
            say(&format!("m{number}: from {second} to {last} {name}{verdict}"));
            leaks.extend(has_grown.then_some(name));
        }
    }
    leaks
}
