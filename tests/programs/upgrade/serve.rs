//! The requests that `cargo xtask upgrade` sends to a member. Each has its own connection, and is one line.
#![allow(clippy::print_stderr, reason = "the test shows what a member has printed")]

use crate::raftnode::{Config, NodeHandle};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::Duration;
use std::{process, thread};

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A process that replicates lists of numbers.
pub(crate) trait Member: Sync {
    /// The node of each list.
    fn nodes(&self) -> Outcome<Vec<NodeHandle<impl Send + 'static>>>;
    fn append(&self, number: u64) -> Outcome;
    /// Reads each list linearizably, and joins them.
    fn list(&self) -> Outcome<Vec<u64>>;
    fn stop(&self) -> Outcome;
    /// The ids of the oldest group whose data is still here, and of the latest group.
    fn groups_seen(&self) -> Outcome<[u64; 2]> {
        Err("this program splits no groups".into())
    }
}

pub(crate) struct Arguments {
    pub(crate) dir: String,
    pub(crate) client_address: String,
    /// This member's index in `urls`.
    pub(crate) place: usize,
    pub(crate) urls: Vec<String>,
}

pub(crate) fn arguments() -> Outcome<Arguments> {
    let mut args = std::env::args().skip(1);
    let mut next = || args.next().ok_or("arguments: DIR CLIENT-ADDRESS PLACE PEER-URL...");
    let (dir, client_address, place) = (next()?, next()?, next()?.parse()?);
    Ok(Arguments { dir, client_address, place, urls: args.collect() })
}

pub(crate) fn with_frequent_snapshots(config: Config) -> Config {
    config.snapshot_count(100).snapshot_catchup_entries(10)
}

/// Serves until standard input has a line or ends, and then stops the member in order.
pub(crate) fn serve(member: &impl Member, address: &str) -> Outcome {
    let listener = TcpListener::bind(address)?;
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::stdin().read_line(&mut String::new());
            let stopped = member.stop().inspect_err(|error| eprintln!("cannot stop: {error}"));
            process::exit(stopped.is_err().into());
        });
        for stream in listener.incoming() {
            let (mut stream, mut line) = (stream?, String::new());
            scope.spawn(move || {
                BufReader::new(&stream).read_line(&mut line)?;
                let reply = match answer(member, line.trim()) {
                    Ok(text) => format!("ok {text}\n"),
                    Err(error) => format!("error: {error}\n"),
                };
                stream.write_all(reply.as_bytes())
            });
        }
        Ok(())
    })
}

fn answer(member: &impl Member, request: &str) -> Outcome<String> {
    let (verb, number) = request.split_once(' ').unwrap_or((request, ""));
    let mut words = Vec::new();
    match verb {
        "append" => member.append(number.parse()?)?,
        "list" => words.extend(member.list()?.iter().map(u64::to_string)),
        "oldest" => words.push(member.groups_seen()?[0].to_string()),
        "latest" => words.push(member.groups_seen()?[1].to_string()),
        _ => {
            for node in member.nodes()? {
                words.push(answer_of_node(&node, verb, number)?);
            }
            words.dedup(); // nodes that agree give one word
        }
    }
    Ok(words.join(" "))
}

fn answer_of_node(node: &NodeHandle<impl Send + 'static>, verb: &str, id: &str) -> Outcome<String> {
    Ok(match verb {
        "id" => node.id().to_string(),
        "leader" => node.leader().to_string(),
        "levels" => node.level_status().now.to_string(),
        "reads" => node.level_status().reads.to_string(),
        "installed" => node.stats().snapshots_installed.to_string(),
        "compact" => node.compact_log(node.read_index().wait()?, TIMEOUT).wait()?.to_string(),
        "transfer" if node.leader() != node.id() => String::new(),
        "transfer" => node.transfer_leader(id.parse()?).wait().map(|()| String::new())?,
        _ => return Err("unknown request".into()),
    })
}
