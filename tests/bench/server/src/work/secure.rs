//! What TLS costs clients: puts over it, and new connections.

use std::path::Path;
use std::time::{Duration, Instant};

use oarlock_bench_harness::report::{Row, Unit, digits};
use oarlock_bench_harness::work::Work;
use oarlock_bench_harness::{Error, Result};
use oarlock_transport::tls::{Authority, Request};
use tokio::task::JoinSet;

use super::{SMALL, by_turns};
use crate::client::{self, Client, block_on};
use crate::contender::{Contender, ETCD, Member, OURS};
use crate::measure::{cells, ratio};
use crate::writers::Writers;

/// Clients that put, or connect, at once.
const CLIENTS: usize = 64;
/// How long a server is called before the next one's turn.
const TURN: Duration = Duration::from_millis(200);

const OURS_SECURE: &str = "oarlock, TLS";
const ETCD_SECURE: &str = "etcd, TLS";

pub(super) const SECURE: Work = Work {
    name: "secure",
    title: "TLS on the clients' port",
    notes: "Time per put, and per new connection to the leader of three members (ECDSA P-384, 64 at a time).",
    run: |setting, report| {
        let files = certificates(setting.dir)?;
        let contenders = Contender::both(setting.args)?;
        let start = |contender| Ok(Member::secure(contender, setting.dir, 1, &files)?.remove(0));
        let members: Vec<Member> = contenders.iter().map(start).collect::<Result<_>>()?;

        let mut writers = Vec::new();
        for member in &members {
            let secure = if member.name == ETCD { ETCD_SECURE } else { OURS_SECURE };
            for (name, url) in [(member.name, member.url()), (secure, member.secure_url()?)] {
                writers.push((name, block_on(Writers::connect(&url, CLIENTS, SMALL))?));
            }
        }
        let samples = by_turns(&mut writers, setting.args.longer(200), |(_, writers), samples| {
            samples.push(block_on(writers.run_for(TURN))?.time_a_put());
            Ok(())
        })?;
        let names = writers.iter().map(|(name, _)| *name);
        let rounds = names.zip(samples.iter().map(Vec::as_slice)).collect();
        let mut row = Row::new(SECURE.name, "puts, 64 clients", Unit::Microseconds);
        cells(&mut row, &rounds);
        ratio(&mut row, "time vs plain", &rounds, (OURS_SECURE, OURS));
        report.rows.push(row);

        drop((writers, members));
        let start = |contender| Member::secure(contender, setting.dir, 3, &files);
        let clusters: Vec<_> = contenders.iter().map(start).collect::<Result<_>>()?;
        let leaders = clusters.iter().map(|members| &members[0]);
        let urls = leaders.clone().map(|member| Ok((member.name, member.secure_url()?)));
        let mut urls = urls.collect::<Result<Vec<_>>>()?;
        let samples = by_turns(&mut urls, setting.args.longer(200), |(_, url), samples| {
            samples.push(block_on(connect_for(url, TURN))?);
            Ok(())
        })?;
        let names = urls.iter().map(|(name, _)| *name);
        let rounds = names.zip(samples.iter().map(Vec::as_slice)).collect();
        let mut row = Row::new(SECURE.name, "new connections", Unit::Microseconds);
        cells(&mut row, &rounds);
        ratio(&mut row, "time vs etcd", &rounds, (OURS, ETCD));
        for leader in leaders.filter(|leader| leader.name == OURS) {
            row.figure("late heartbeats", leader.late_heartbeats()?);
        }
        for (name, _) in &urls {
            row.note(format!("{name}: {} connections a second", digits(1e9 / row.p50(name))));
        }
        report.rows.push(row);
        Ok(())
    },
};

/// Writes a certificate for 127.0.0.1 and its key, and lets the clients trust its CA.
fn certificates(dir: &Path) -> Result<[std::path::PathBuf; 2]> {
    let files = ["secure.pem", "secure.key"].map(|name| dir.join(name));
    let authority = Authority::new("a bench")?;
    authority.issue(&Request::new(["127.0.0.1"]))?.write(&files[0], &files[1])?;
    client::trust(authority.pem())?;
    Ok(files)
}

/// Opens connections, [`CLIENTS`] at a time, and closes them. Returns the time for one, in nanoseconds.
async fn connect_for(url: &str, time: Duration) -> Result<f64> {
    let begun = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..CLIENTS {
        let url = url.to_owned();
        tasks.spawn(async move {
            let mut count = 0;
            while begun.elapsed() < time {
                Client::connect(&url).await?;
                count += 1;
            }
            Ok::<_, Error>(count)
        });
    }
    let count: usize = tasks.join_all().await.into_iter().sum::<Result<_>>()?;
    Ok(begun.elapsed().as_nanos() as f64 / count as f64)
}
