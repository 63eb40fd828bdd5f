//! Under random requests no member ends, and all members keep the same state.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use oarlock_tests::{Cluster, Outcome, eventually, http_get, random_request, scenario};

const BOUND: Duration = Duration::from_secs(30);
/// Clients at once, spread over the members.
const CLIENTS: usize = 6;

/// How many requests have to be accepted; `OARLOCK_REQUESTS=10000` for many.
fn wanted() -> usize {
    let given = std::env::var("OARLOCK_REQUESTS").ok();
    given.map_or(600, |count| count.parse().expect("a number"))
}

/// A member's applied index, revision, and both digests.
fn state(port: u16) -> Outcome<[String; 4]> {
    let status: serde_json::Value =
        serde_json::from_str(&http_get(port, "/debug/raft/status")?.body)?;
    Ok(["index", "revision", "digest", "state_digest"].map(|name| status["kv"][name].to_string()))
}

#[test]
fn members_live_through_whatever_is_accepted_and_agree() {
    scenario("random requests", |scratch| {
        let seed = oarlock_tests::seeds::first().unwrap_or_else(|| fastrand::u64(..1 << 32));
        eprintln!("OARLOCK_SEED={seed}");

        // Frequent snapshots, so that the test also covers them and their restores.
        let mut cluster = Cluster::start_with(scratch, 3, &["--snapshot-count", "200"])?;

        let (wanted, accepted, refused) = (wanted(), AtomicUsize::new(0), AtomicUsize::new(0));
        let begun = Instant::now();
        thread::scope(|scope| {
            let clients = (0..CLIENTS).map(|number| {
                let client = cluster.client(number % 3)?;
                let mut rng = fastrand::Rng::with_seed(seed + number as u64);
                let (accepted, refused) = (&accepted, &refused);
                Ok(scope.spawn(move || {
                    // The refusals are bounded too, so that a dead cluster ends the test.
                    while accepted.load(Ordering::Relaxed) < wanted
                        && refused.load(Ordering::Relaxed) < 5 * wanted
                    {
                        let request = random_request(&mut rng);
                        let answer = client.send(request.path, request.bytes);
                        let count = if answer.is_ok() { accepted } else { refused };
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                }))
            });
            clients.collect::<Outcome<Vec<_>>>().map(drop)
        })?;

        let (accepted, refused) = (accepted.into_inner(), refused.into_inner());
        eprintln!("{accepted} accepted, {refused} refused in {:?}", begun.elapsed());
        assert!(accepted >= wanted, "{accepted} accepted, {refused} refused");

        for restarted in [false, true] {
            let ports: Vec<u16> =
                cluster.members.iter().map(|member| member.flags.client_port).collect();
            eventually("equal states", BOUND, || {
                let first = state(ports[0]).ok()?;
                let equal = |port: &u16| state(*port).is_ok_and(|state| state == first);
                ports[1..].iter().all(equal).then_some(())
            })?;
            for member in &mut cluster.members {
                assert!(member.process()?.ended().is_none(), "{}", member.log_text());
            }

            if !restarted {
                // The logs must be readable after a restart.
                for member in &mut cluster.members {
                    member.kill();
                }
                cluster.start_all()?;
            }
        }
        Ok(())
    });
}
