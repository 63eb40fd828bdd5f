//! What the clients of a member notice when it is stopped (S3).

use std::{thread, time::Duration};

use oarlock_tests::{Cluster, Outcome, eventually, scenario};

const BOUND: Duration = Duration::from_secs(30);

/// An encoded `LockRequest` with the name `job`. It names no lease, so the server grants one.
const LOCK_JOB: &[u8] = b"\x0a\x03job";

#[test]
fn a_stop_finishes_calls_and_removes_the_keys_of_waiters() {
    scenario("a stop", |scratch| {
        let mut cluster = Cluster::start(scratch, 3)?;
        let leader = cluster.leader(BOUND)?;
        let (staying, stopping) = (cluster.client(leader)?, (leader + 1) % 3);
        staying.send("/v3lockpb.Lock/Lock", LOCK_JOB.to_vec())?;

        let waiter = cluster.members[stopping].impatient_client(BOUND)?;
        let writers = (0..4).map(|_| cluster.client(stopping)).collect::<Outcome<Vec<_>>>()?;
        thread::scope(|scope| {
            let waiting = scope.spawn(|| waiter.send("/v3lockpb.Lock/Lock", LOCK_JOB.to_vec()));
            eventually("a waiter", BOUND, || (staying.count("job/").ok()? == 2).then_some(()))?;

            let write = |(number, writer): (usize, oarlock_tests::Client)| {
                let key = format!("writer/{number}");
                scope.spawn(move || {
                    std::iter::repeat_with(|| writer.put(&key, "")).find_map(Result::err)
                })
            };
            let writing: Vec<_> = writers.into_iter().enumerate().map(write).collect();
            eventually("writes", BOUND, || (staying.count("writer/").ok()? == 4).then_some(()))?;

            let process = cluster.members[stopping].process()?;
            process.terminate()?;
            assert!(process.wait(BOUND)?.success());

            let told = waiting.join().expect("no panic").expect_err("the lock is held");
            assert_eq!(told.message(), "etcdserver: server stopped");

            // On a machine so loaded that a call takes a second, the stop does not wait for it.
            let is_late = process.log_text().contains("still in progress");
            for error in writing.into_iter().filter_map(|writer| writer.join().expect("no panic")) {
                let is_refused = error.message().starts_with("etcdserver:");
                assert!(is_late || !is_refused, "S3: a put that was sent in time: {error}");
            }
            assert!(is_late || staying.count("job/")? == 1, "S3: the waiter's key stays");
            Ok(())
        })
    });
}
