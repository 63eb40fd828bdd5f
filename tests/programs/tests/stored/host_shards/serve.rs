//! One host process, and the client that finds a key's host. A request is a line, and so is its answer.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use oarlock_host::{Error, Host, HostBuilder, group_config, grouplog, host_of};
use oarlock_ports::poll;
use oarlock_tests::free_port;

use super::store::{Shards, State};
use crate::Outcome;

pub(super) const GROUPS: u64 = 6;
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// The archives store these. They are odd, because Linux gives the even ones of this range to outgoing connections.
pub(super) const PEER_PORTS: [u16; 4] = [43601, 43603, 43605, 43607];

fn url(host: u32) -> String {
    format!("http://127.0.0.1:{}", PEER_PORTS[host as usize - 1])
}

/// Only the test's own process calls this, and tells the hosts.
pub(super) fn client_address(host: u32) -> &'static str {
    static ADDRESSES: LazyLock<[String; 4]> =
        LazyLock::new(|| [(); 4].map(|()| format!("127.0.0.1:{}", free_port().expect("a port"))));
    &ADDRESSES[host as usize - 1]
}

pub(super) fn serve(id: u32, dir: &Path, hosts: u32, client_address: &str) -> Outcome {
    // Small segments and frequent snapshots, so that a short run has sweeps and compactions.
    let log = grouplog::Options::new()
        .wal(grouplog::wal::Options::new().segment_size(128 << 10))
        .sweep_bytes(0);
    let config =
        group_config().snapshot_count(60).snapshot_catchup_entries(10).max_request_bytes(8 << 10);
    let builder = HostBuilder::new(id, dir).hosts((1..=hosts).map(|host| (host, url(host))));
    let host = builder.config(config).log(log).start(Shards::default())?;
    for group in 1..=GROUPS {
        match host.create(group, [1, 2, 3]) {
            Ok(_) | Err(Error::Removed { .. } | Error::NotAFounder { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }

    for stream in TcpListener::bind(client_address)?.incoming() {
        let (host, mut stream, mut line) = (host.clone(), stream?, String::new());
        std::thread::spawn(move || {
            BufReader::new(&stream).read_line(&mut line)?;
            let reply = answer(&host, line.trim())
                .map_or_else(|error| format!("{error:?}"), |text| format!("ok {text}"));
            stream.write_all(reply.as_bytes())
        });
    }
    Ok(())
}

fn answer(host: &Host<Shards>, line: &str) -> Outcome<String> {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["put" | "split", key, _] => {
            let node = host.group(host.machines().group_of(key.parse()?).ok_or("not here")?)?;
            node.propose(line.to_owned()).wait()?.output.then_some(()).ok_or("wrong shard")?;
        }
        ["scan", group] => {
            host.group(group.parse()?)?.read_index().wait()?;
            let lines = |state: &State| {
                state.values.iter().map(|(key, value)| format!("{key} {value}\n")).collect()
            };
            return Ok(host.machines().read(group.parse()?, lines).ok_or("not here")?);
        }
        ["groups"] => return Ok(format!("{:?}", host.groups())),
        ["voters", group] => {
            let mut hosts: Vec<_> = host
                .group(group.parse()?)?
                .cluster()
                .voters()
                .map(|voter| host_of(voter.id))
                .collect();
            hosts.sort_unstable();
            return Ok(format!("{hosts:?}"));
        }
        ["compact", group] => {
            let node = host.group(group.parse()?)?;
            node.compact_log(node.read_index().wait()?, WAIT_TIMEOUT).wait()?;
        }
        ["meet", other] => host.add_host(other.parse()?, &url(other.parse()?))?,
        ["move", group, from, to] => {
            host.move_member(group.parse()?, from.parse()?, to.parse()?, WAIT_TIMEOUT).wait()?;
        }
        ["drop", group] => host.remove(group.parse()?)?,
        ["stop"] => {
            host.hand_over(WAIT_TIMEOUT).wait()?;
            host.shutdown();
        }
        _ => return Err("unknown request".into()),
    }
    Ok(String::new())
}

pub(super) fn ask(host: u32, request: &str) -> Outcome<String> {
    let mut stream = TcpStream::connect(client_address(host))?;
    stream.write_all(format!("{request}\n").as_bytes())?;
    let reply = io::read_to_string(stream)?;
    Ok(reply.strip_prefix("ok ").ok_or_else(|| format!("host {host}: {request}: {reply}"))?.into())
}

pub(super) fn retry<T>(mut attempt: impl FnMut() -> Outcome<T>) -> Outcome<T> {
    let mut last_error = None;
    let value = poll(WAIT_TIMEOUT, || match attempt() {
        Ok(value) => Some(value),
        Err(error) => {
            last_error = Some(error);
            None
        }
    });
    value.ok_or_else(|| last_error.expect("an attempt has failed"))
}

/// Routing: asks the hosts in turn. Only for requests that may be repeated.
pub(super) fn ask_any(first: u64, request: &str) -> Outcome<String> {
    let mut turns = first..;
    retry(|| ask((turns.next().unwrap_or(0) % 4) as u32 + 1, request))
}
