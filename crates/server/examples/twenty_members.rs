//! Twenty members in one process, and the time from the start of each to the answer to its first put.
#![expect(clippy::print_stdout, reason = "an example prints what it measured")]

use std::time::Instant;

use oarlock_server::{
    MemberConfig,
    pb::etcdserverpb::{PutRequest, kv_client::KvClient},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The members need more open files than the 256 that macOS allows by default.
const OPEN_FILES: u64 = 4096;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let current = Some(maximum.map_or(OPEN_FILES, |hard| hard.min(OPEN_FILES)));
    setrlimit(Resource::Nofile, Rlimit { current, maximum })?;

    let mut members = Vec::new();
    let mut times = Vec::new();
    for _ in 0..20 {
        let begun = Instant::now();
        let member = MemberConfig::new().start()?;
        let mut kv = KvClient::connect(member.endpoints()[0].clone()).await?;
        let answer = kv.put(PutRequest { key: "k".into(), ..PutRequest::default() }).await?;
        times.push(begun.elapsed());
        assert_eq!(answer.into_inner().header.map(|header| header.revision), Some(2));
        members.push(member);
    }

    times.sort();
    println!("first put: {:.1?} in the median, {:.1?} at most", times[10], times[19]);
    Ok(())
}
