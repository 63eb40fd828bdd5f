//! Three processes on openraft 0.10, whose state is in memory, go through a purge and `kill -9`.
//!
//! `cargo run --example three_members` starts them, and checks that no acknowledged word is lost.

mod machine;
mod network;

use std::collections::BTreeSet;
use std::io::{self, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use oarlock_openraft::Options;
use oarlock_openraft::v0_10::{DiskSnapshots, LogStore};
use openraft::storage::RaftLogStorage;
use openraft::{Config, LogIdOptionExt, Raft, ReadPolicy, SnapshotPolicy};
use serde_json::{Value, to_value};
use tokio::runtime::{Handle, Runtime};

use machine::{Snapshot, Types, Words};
use network::{Appended, Call, Network};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone)]
struct Member {
    raft: Raft<Types, DiskSnapshots<Words>>,
    log: LogStore<Types>,
}

impl Member {
    async fn start(root: &Path, id: u64, is_new: bool) -> Result<Self> {
        let options = Options::new();
        let dir = root.join(id.to_string());
        let machine = DiskSnapshots::open(&options, dir.join("snap"), Words::default()).await?;
        let (log, machine) = if is_new {
            LogStore::create(&options, dir.join("wal"), machine).await?
        } else {
            LogStore::open_existing(&options, dir.join("wal"), machine).await?
        };

        let config = Config {
            heartbeat_interval: 200,
            election_timeout_min: 600,
            election_timeout_max: 1200,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(10),
            max_in_snapshot_log_to_keep: 2,
            ..Config::default()
        };
        let raft =
            Raft::new(id, Arc::new(config), Network(root.into()), log.clone(), machine).await?;
        if is_new && id == 1 {
            raft.initialize(BTreeSet::from([1, 2, 3])).await?;
        }
        Ok(Self { raft, log })
    }

    async fn answer(mut self, call: Call) -> Result<Value> {
        Ok(match call {
            Call::Append(request) => {
                to_value(Appended::from(self.raft.append_entries(request).await?))?
            }
            Call::Vote(request) => to_value(self.raft.vote(request).await?)?,
            Call::Snapshot(vote, meta, snapshot) => {
                to_value(self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await?)?
            }
            Call::Add(word) => {
                self.log.check_request(&word)?;
                self.raft.client_write(word).await?.data.into()
            }
            Call::Read => {
                self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await?;
                let words = self
                    .raft
                    .with_state_machine(|machine| Box::pin(async { machine.words.clone() }));
                to_value(words.await?)?
            }
            Call::Purged => self.log.get_log_state().await?.last_purged_log_id.next_index().into(),
        })
    }

    fn serve(self, runtime: &Handle, mut stream: UnixStream) -> Result {
        let call = serde_json::from_reader(BufReader::new(&stream))?;
        let answer = runtime.block_on(self.answer(call)).map_err(|error| error.to_string());
        Ok(stream.write_all(&serde_json::to_vec(&answer)?)?)
    }
}

/// Runs one member until its parent ends.
fn run_member(root: &Path, id: u64, is_new: bool) -> Result {
    let runtime = Runtime::new()?;
    let member = runtime.block_on(Member::start(root, id, is_new))?;

    let socket = Network(root.into()).peer(id).0;
    let _ = fs::remove_file(&socket); // that of a killed process
    let listener = UnixListener::bind(socket)?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let member = member.clone();
            let runtime = runtime.handle().clone();
            thread::spawn(move || member.serve(&runtime, stream));
        }
    });
    io::read_to_string(io::stdin())?;
    Ok(())
}

/// Dropping it is `kill -9`.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn wait_for<T>(what: &str, attempt: impl Fn() -> Option<T>) -> Result<T> {
    let deadline = Instant::now() + Duration::from_mins(1);
    while Instant::now() < deadline {
        if let Some(result) = attempt() {
            return Ok(result);
        }
        thread::sleep(Duration::from_millis(50));
    }
    Err(format!("waited in vain for {what}").into())
}

/// Starts member `id` as a child process. The `mode` is "new" or "restart".
fn start(root: &Path, mode: &str, id: u64) -> Result<Process> {
    let mut command = Command::new(env::current_exe()?);
    command.arg(mode).arg(root).arg(id.to_string());
    Ok(Process(command.stdin(Stdio::piped()).spawn()?))
}

/// Adds the word with this number through the leader, and checks that the earlier ones are there.
fn add(network: &Network, number: usize) -> Result {
    let call = Call::Add(format!("word {number}"));
    let count: usize =
        wait_for("a leader", || (1..=3).find_map(|id| network.peer(id).call(&call).ok()))?;
    assert_eq!(count, number, "acknowledged words are lost");
    Ok(())
}

fn wait_for_purge(network: &Network, id: u64) -> Result<u64> {
    wait_for("a purge", || {
        network.peer(id).call::<u64>(&Call::Purged).ok().filter(|count| *count > 0)
    })
}

fn main() -> Result {
    if let [_, mode, root, id] = &Vec::from_iter(env::args())[..] {
        return run_member(root.as_ref(), id.parse()?, mode == "new");
    }

    let dir = tempfile::tempdir()?;
    let root = dir.path();
    let network = Network(root.into());

    let one = start(root, "new", 1)?;
    let two = start(root, "new", 2)?;
    for number in 1..=25 {
        add(&network, number)?;
    }
    wait_for_purge(&network, 1)?;
    wait_for_purge(&network, 2)?;

    let three = start(root, "new", 3)?; // it needs a snapshot
    wait_for_purge(&network, 3)?;
    drop(two);
    add(&network, 26)?;

    drop((one, three));
    let _two = start(root, "restart", 2)?;
    let three = start(root, "restart", 3)?;
    add(&network, 27)?; // only member 3 has all words

    drop(three);
    let _one = start(root, "restart", 1)?;
    add(&network, 28)?;

    let words: BTreeSet<String> =
        wait_for("a read", || (1..=3).find_map(|id| network.peer(id).call(&Call::Read).ok()))?;
    assert_eq!(words, (1..=28).map(|number| format!("word {number}")).collect());
    Ok(writeln!(io::stdout(), "all 28 words have survived")?)
}
