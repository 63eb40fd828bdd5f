//! Callers that write, each with its own connection and session, and one transaction at a time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use oarlock_sql::Failure;
use oarlock_sql::client::Client;
use oarlock_sql::local::LocalCluster;
use oarlock_sql::sql::{Statement, Value};

/// Appends a row of 100 bytes.
pub fn write(client: &mut Client) -> Result<(), Failure> {
    let body = Value::Text("x".repeat(100));
    client.execute([Statement::new("INSERT INTO items (body) VALUES (?)", [body])])??;
    Ok(())
}

/// Runs `work` while callers write to the leader. `work` gets the number of acknowledged writes.
pub fn with_callers<T>(
    cluster: &mut LocalCluster,
    callers: usize,
    work: impl FnOnce(&mut LocalCluster, &AtomicU64) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let leader = cluster.leader()?;
    let writes = &AtomicU64::new(0);
    let is_done = &AtomicBool::new(false);

    thread::scope(|scope| {
        let mut threads = Vec::new();
        for _ in 0..callers {
            let client = cluster.client([leader]);
            threads.push(scope.spawn(move || write_until(is_done, client, writes)));
        }

        let result = work(cluster, writes);

        is_done.store(true, Relaxed);
        for thread in threads {
            thread.join().expect("a caller has panicked")?;
        }
        result
    })
}

fn write_until(
    is_done: &AtomicBool,
    mut client: Client,
    writes: &AtomicU64,
) -> Result<(), Failure> {
    while !is_done.load(Relaxed) {
        write(&mut client)?;
        writes.fetch_add(1, Relaxed);
    }
    client.close();
    Ok(())
}
