//! Measures the figures of the README, which also gives the method. Linux only: it reads `/proc`.

use std::io::Write;
use std::net::Ipv4Addr;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{env, fs};

use oarlock_sql::Failure;
use oarlock_sql::local::LocalCluster;
use oarlock_sql::machine::SqlMachine;
use oarlock_sql::protocol::Call;

mod load;
use load::{with_callers, write};

const USAGE: &str = "usage: measure DIR [fill] [start] [compact] [join] [join-loaded] [writes]";
const SECOND: Duration = Duration::from_secs(1);
const CALLERS: usize = 64;

fn main() -> Result<(), Failure> {
    let dir = env::args().nth(1).ok_or(USAGE)?;
    let program = env::current_exe()?.with_file_name("oarlock-sql");
    let cluster =
        &mut LocalCluster::new(program, dir.as_ref(), (Ipv4Addr::new(127, 0, 83, 1), 17100));

    for part in env::args().skip(2) {
        restart(cluster, &[])?;
        match part.as_str() {
            "fill" => fill(cluster)?,
            "start" => start(cluster)?,
            "compact" => compact(cluster)?,
            "join" => join(cluster, 0)?,
            "join-loaded" => join(cluster, CALLERS)?,
            "writes" => writes(cluster)?,
            _ => return Err(USAGE.into()),
        }
        catch_up(cluster)?;
    }
    Ok(())
}

fn fill(cluster: &LocalCluster) -> Result<(), Failure> {
    const ROWS: &str =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000)
        INSERT INTO items (body) SELECT printf('%01000d', i) FROM n";

    let mut client = cluster.client(0..3);
    client.execute(["CREATE TABLE items (id INTEGER PRIMARY KEY, body TEXT)".into()])??;
    for _ in 0..200 {
        client.execute([ROWS.into()])??;
    }
    println!("fill: {} bytes", fs::metadata(cluster.files(0).database())?.len());
    compact_all(cluster)
}

fn start(cluster: &mut LocalCluster) -> Result<(), Failure> {
    for _ in 0..5 {
        rate(cluster, SECOND / 2)?;
        let follower = (cluster.leader()? + 1) % 3;
        cluster.kill(follower);
        let began = Instant::now();
        cluster.start(follower, &[])?;
        cluster.client([follower]).query("SELECT max(id) FROM items")??;
        let one = began.elapsed();

        for member in 0..3 {
            cluster.kill(member);
        }
        let began = Instant::now();
        let open = SqlMachine::open(&cluster.files(follower)).map(|_machine| began.elapsed())?;
        let began = Instant::now();
        restart(cluster, &[])?;
        println!(
            "start: database alone {open:.1?}, one member {one:.1?}, all three {:.1?}",
            began.elapsed()
        );
    }
    Ok(())
}

fn compact(cluster: &mut LocalCluster) -> Result<(), Failure> {
    restart(cluster, &["--compact-every", "1000000"])?;
    compact_all(cluster)?;

    let mut client = cluster.client([cluster.leader()?]);
    for compacts in [false, true, false, true] {
        let written_at_first = written(cluster)?;
        let heads_at_first = cluster.count("bare_heads")?;
        let mut within = 0.0;
        for _ in 0..10 {
            for _ in 0..100 {
                write(&mut client)?;
            }
            catch_up(cluster)?;

            let before = written(cluster)?;
            if compacts {
                compact_all(cluster)?;
            }
            sleep(SECOND / 10); // files are removed in the background
            within += written(cluster)? - before;
        }

        let total = written(cluster)? - written_at_first;
        let heads = cluster.count("bare_heads")? - heads_at_first;
        println!(
            "compact: {heads} compactions on 3 members; {total:.2} MB, {within:.2} MB of it between the writes"
        );
    }
    Ok(())
}

fn join(cluster: &mut LocalCluster, callers: usize) -> Result<(), Failure> {
    compact_all(cluster)?;

    let before = written(cluster)?;
    let began = Instant::now();
    let (took, writes) = with_callers(cluster, callers, |cluster, writes| {
        cluster.join(3)?;
        cluster.client([3]).query("SELECT max(id) FROM items")??;
        let result = (began.elapsed(), writes.load(Relaxed));
        sleep(3 * SECOND); // time for a second copy to begin
        Ok(result)
    })?;

    compact_all(cluster)?; // waits for any copy that is being written
    println!(
        "join: {callers} callers, {writes} writes, {took:.1?}; copies: {} taken, {} sent, {} installed; \
         the founders wrote {:.0} MB, the new member {:.0} MB",
        cluster.count("snapshots_taken")? - cluster.count("bare_heads")?,
        cluster.count("snapshots_sent")?,
        cluster.count("snapshots_installed")?,
        written(cluster)? - before,
        written_by(cluster.pid(3))?,
    );
    cluster.remove(3)
}

fn writes(cluster: &mut LocalCluster) -> Result<(), Failure> {
    println!("writes: appending 4 KiB and syncing takes {:.0?}", sync_time(cluster)?);
    for _ in 0..3 {
        restart(cluster, &[])?;
        let batched = rate(cluster, 3 * SECOND)?;
        restart(cluster, &["--sync-each-entry", "true"])?;
        let single = rate(cluster, 3 * SECOND)?;
        println!(
            "writes: {batched:.0}/s in batches, {single:.0}/s with a synced commit each: {:.1} times",
            batched / single
        );
    }
    Ok(())
}

/// Writes per second, after half a second to warm up.
fn rate(cluster: &mut LocalCluster, time: Duration) -> Result<f64, Failure> {
    with_callers(cluster, CALLERS, |_, writes| {
        sleep(SECOND / 2);
        let before = writes.load(Relaxed);
        let began = Instant::now();
        sleep(time);
        Ok((writes.load(Relaxed) - before) as f64 / began.elapsed().as_secs_f64())
    })
}

fn sync_time(cluster: &LocalCluster) -> Result<Duration, Failure> {
    let mut file = fs::File::create(cluster.files(0).0.with_file_name("sync-probe"))?;
    let began = Instant::now();
    for _ in 0..200 {
        file.write_all(&[1; 4096])?;
        file.sync_all()?;
    }
    Ok(began.elapsed() / 200)
}

fn restart(cluster: &mut LocalCluster, flags: &[&str]) -> Result<(), Failure> {
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.start_three(flags)?;
    catch_up(cluster)
}

fn catch_up(cluster: &LocalCluster) -> Result<(), Failure> {
    (0..3).try_for_each(|member| cluster.client([member]).query("SELECT 1").map(drop))
}

fn compact_all(cluster: &LocalCluster) -> Result<(), Failure> {
    (0..3).try_for_each(|member| cluster.client([member]).call(&Call::Compact).map(drop))
}

/// Megabytes that the three founders have written to files.
fn written(cluster: &LocalCluster) -> Result<f64, Failure> {
    (0..3).map(|member| written_by(cluster.pid(member))).sum()
}

fn written_by(pid: u32) -> Result<f64, Failure> {
    let counters = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let bytes = counters.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(bytes.ok_or("the kernel does not count writes")?.parse::<f64>()? / 1e6)
}
