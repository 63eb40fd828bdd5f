//! The memory that a member keeps after load, compared with what it needs.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use oarlock_tests::{Flags, Member, Outcome, require, scenario};

/// The number of keys. With values of 7 KiB on average, they take 28 MiB.
const KEYS: u64 = 4_000;
/// The number of clients that write and read all the time.
const CLIENTS: u64 = 16;
/// Each client makes this many calls, even if a slow machine needs longer for them.
const MIN_ATTEMPTS: u64 = 100;
/// The limit for the memory after load, as a multiple of that after a restart with the same state. The promised limit
/// is three.
const MAX_RATIO: f64 = 2.5;

/// The process's memory without files (`RssAnon` in `proc(5)`), because the log is read through maps.
fn held(member: &mut Member) -> Outcome<f64> {
    let status = fs::read_to_string(format!("/proc/{}/status", member.process()?.id()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib: f64 =
        line.and_then(|line| line.trim().strip_suffix(" kB")).unwrap_or("NaN").parse()?;
    Ok(kib * 1024.0)
}

fn value(rng: &mut fastrand::Rng) -> String {
    "v".repeat(rng.usize(..14 << 10))
}

/// `OARLOCK_LOAD_SECONDS` prolongs the load. Free memory must return to the system: that of overwritten state, sent
/// answers and written snapshots, which other threads free than those that allocated it.
#[test]
fn what_is_free_does_not_stay_with_the_process() {
    let Some(_) = require("/proc/self/status") else { return };
    scenario("memory", |scratch| {
        let usual = if std::env::var_os("OARLOCK_LONG").is_some() { 20 } else { 10 };
        let seconds =
            std::env::var("OARLOCK_LOAD_SECONDS").map_or(Ok(usual), |text| text.parse())?;
        let mut flags = Flags::new(scratch.path(), "m1")?;
        flags.extra = vec!["--snapshot-count=1000".into()];
        let mut member = Member::new(scratch, flags)?;
        member.start()?;
        let end = Instant::now() + Duration::from_secs(seconds);
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| {
                let client = member.client()?;
                Ok(thread::spawn(move || {
                    let mut rng = fastrand::Rng::with_seed(number);
                    let (mut calls, mut attempts) = (0_u64, 0);
                    while Instant::now() < end || attempts < MIN_ATTEMPTS {
                        attempts += 1;
                        let key = format!("k{:05}", rng.u64(..KEYS));
                        let done = match rng.u32(..20) {
                            0 => client
                                .range(&key, "l", [0, 100, 1000][rng.usize(..3)], true)
                                .map(drop),
                            1 if number % 2 == 0 => client.status().map(drop),
                            1 => client.delete(&key).map(drop),
                            2..5 => client.get_serializable(&key).map(drop),
                            _ => client.put(&key, &value(&mut rng)).map(drop),
                        };
                        calls += u64::from(done.is_ok());
                    }
                    calls
                }))
            })
            .collect::<Outcome<_>>()?;
        let calls: u64 = clients.into_iter().map(|client| client.join().unwrap_or_default()).sum();
        assert!(calls > 1_000, "only {calls} calls were answered");

        thread::sleep(Duration::from_secs(5)); // waits for the last snapshot, and for a trim after it
        let after_load = held(&mut member)?;
        // A new process with the same state shows how much memory is needed.
        member.kill();
        member.start()?;
        thread::sleep(Duration::from_secs(3)); // the buffers of the start are freed by then
        let fresh = held(&mut member)?;
        let mib = f64::from(1 << 20);
        let (held, needed) = (after_load / mib, fresh / mib);
        assert!(
            held < MAX_RATIO * needed,
            "{held:.0} MiB, of {needed:.0} in use, after {calls} calls"
        );
        Ok(())
    });
}

/// Every tenth value stays, so the free memory is not at the end of the heap.
#[test]
#[cfg(target_env = "gnu")]
fn a_member_that_is_never_idle_gives_memory_back() {
    let Some(_) = require("/proc/self/status") else { return };
    scenario("busy-memory", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        let (client, value) = (member.client()?, "v".repeat(200 << 10));
        for number in 0..600 {
            client.put(&format!("k{number}"), &value)?;
        }
        let full = held(&mut member)?;

        for number in (0..600).filter(|number| number % 10 != 0) {
            client.delete(&format!("k{number}"))?;
        }
        client.compact(client.put("busy", "")?)?;

        let deadline = Instant::now() + Duration::from_mins(1);
        while held(&mut member)? > full / 2.0 {
            assert!(Instant::now() < deadline, "{} of {full} bytes stay", held(&mut member)?);
            client.put("busy", "")?;
        }
        Ok(())
    });
}

/// Each connection to the peer port has a thread. In each round, they allocate more than the deletion frees, and that
/// is too little for a trim. So the member notices the free memory only if ended threads leave its count exact.
#[test]
#[cfg(target_env = "gnu")]
fn a_member_gives_memory_back_while_threads_come_and_go() {
    use std::net::{Shutdown, TcpStream};

    const ROUNDS: usize = 10;
    let Some(_) = require("/proc/self/status") else { return };
    scenario("aged-memory", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        let (client, value) = (member.client()?, "v".repeat(200 << 10));
        for number in 0..6 * ROUNDS {
            client.put(&format!("k{number}"), &value)?;
        }
        let (full, bound) = (held(&mut member)?, Duration::from_mins(1));
        for round in 0..ROUNDS {
            for _ in 0..600 {
                let mut probe = TcpStream::connect(("127.0.0.1", member.flags.peer_port))?;
                probe.set_read_timeout(Some(bound))?;
                probe.shutdown(Shutdown::Write)?;
                std::io::copy(&mut probe, &mut std::io::sink())?;
            }
            for number in 6 * round..6 * round + 5 {
                client.delete(&format!("k{number}"))?;
            }
            client.compact(client.put("last", "")?)?;
        }
        let freed = (5 * ROUNDS * value.len()) as f64;
        oarlock_tests::eventually("the return of the memory", bound, || {
            held(&mut member).is_ok_and(|now| now < full - freed / 2.0).then_some(())
        })
    });
}

/// Each trim holds up writes, also one that returns nothing.
#[test]
#[cfg(target_env = "gnu")]
fn the_heap_is_trimmed_only_after_memory_was_freed() {
    let Some(_) = require("/proc/self/status") else { return };
    scenario("trims", |scratch| {
        let mut flags = Flags::new(scratch.path(), "m1")?;
        flags.extra = vec!["--log-level=debug".into()];
        let mut member = Member::new(scratch, flags)?;
        member.start()?;
        let (client, value) = (member.client()?, "v".repeat(200 << 10));
        for number in 0..100 {
            client.put(&format!("k{number}"), &value)?;
        }

        let (process, bound) = (member.process()?, Duration::from_mins(1));
        let trims = || process.log_text().matches("trimmed the heap").count();
        let settled = oarlock_tests::eventually("the end of the trims", bound, || {
            let before = trims();
            thread::sleep(Duration::from_millis(2500));
            (trims() == before).then_some(before)
        })?;

        for number in (0..100).step_by(2) {
            client.delete(&format!("k{number}"))?;
        }
        client.compact(client.put("last", "")?)?;
        oarlock_tests::eventually("another trim", bound, || (trims() > settled).then_some(()))
    });
}

/// glibc gives each thread its own arena, and a trim cannot return the holes that values below a page leave. So new
/// values reuse the memory of restored ones only if one thread allocates both.
#[test]
#[cfg(target_env = "gnu")]
fn the_thread_that_applies_commands_has_allocated_the_restored_values() {
    const VALUES: usize = 40;
    const VALUE_BYTES: usize = 200 << 10;
    let Some(_) = require("/proc/thread-self/io") else { return };
    scenario("restored values", |scratch| {
        let mut flags = Flags::new(scratch.path(), "m1")?;
        flags.extra = vec!["--snapshot-count=50".into()];
        let snapshots = flags.data_dir.join("member/snap");
        let mut member = Member::new(scratch, flags)?;
        member.start()?;
        let client = member.client()?;
        for number in 0..VALUES {
            client.put(&format!("k{number}"), &"v".repeat(VALUE_BYTES))?;
        }
        oarlock_tests::eventually("a snapshot", Duration::from_mins(1), || {
            client.put("more", "").ok()?;
            fs::read_dir(&snapshots).ok()?.flatten().find(|file| {
                file.path().extension().is_some_and(|it| it == "snap")
                    && file.metadata().is_ok_and(|it| it.len() > (VALUES * VALUE_BYTES) as u64)
            })
        })?;
        member.stop(Duration::from_mins(1))?;
        member.start()?;
        member.client()?.put("more", "")?;

        let mut read: Vec<usize> = Vec::new();
        for task in fs::read_dir(format!("/proc/{}/task", member.process()?.id()))? {
            let task = task?.path();
            if fs::read_to_string(task.join("comm")).is_ok_and(|name| name == "oarlock-apply\n") {
                let counts = fs::read_to_string(task.join("io"))?;
                let bytes = counts.lines().find_map(|line| line.strip_prefix("rchar: "));
                read.push(bytes.unwrap_or_default().parse()?);
            }
        }
        assert!(
            matches!(read[..], [bytes] if bytes > VALUES * VALUE_BYTES),
            "it has read {read:?}"
        );
        Ok(())
    });
}
