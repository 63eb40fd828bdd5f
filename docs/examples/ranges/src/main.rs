//! The command line: a host, and a client.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{env, iter, thread};

use oarlock_host::raftnode::{Config, NodeEnd};
use oarlock_host::{Error, Host, HostBuilder, group_config};
use oarlock_ranges::machines::Ranges;
use oarlock_ranges::protocol::Connection;
use oarlock_ranges::server::{Server, raft_url};
use oarlock_ranges::store::{FIRST_RANGE, Store};
use oarlock_ranges::{Failure, placement};
use signal_hook::consts::{SIGINT, SIGTERM};

const USAGE: &str = "usage:
  oarlock-ranges serve ID DIR ID=ADDRESS,... [--max-keys KEYS] [--log-entries ENTRIES]
  oarlock-ranges ADDRESS [REQUEST]    without a request, one for each line of the input";

const ADDRESS: &str = "an IP address with a port, such as 127.0.0.1:7010";

const FOUNDERS: [u32; 3] = [1, 2, 3];
/// The pause between two rounds of a background task.
const ROUND: Duration = Duration::from_millis(200);
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

fn main() -> ExitCode {
    let filter = env_logger::Env::new().default_filter_or("warn,oarlock_ranges=info");
    env_logger::init_from_env(filter);

    let args: Vec<String> = env::args().skip(1).collect();
    let result = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", id, dir, hosts, ref flags @ ..] => serve(id, dir.as_ref(), hosts, flags),
        [address, ref request @ ..] if address.contains(':') => call(address, request),
        _ => Err(USAGE.into()),
    };

    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    for cause in iter::successors(error.source(), |cause| cause.source()) {
        eprintln!("  cause: {cause}");
    }
    ExitCode::FAILURE
}

fn serve(id: &str, dir: &Path, hosts: &str, flags: &[&str]) -> Result<(), Failure> {
    let id = parse(id, "a host's id")?;
    let mut hosts = parse_hosts(hosts)?;
    let Flags { max_keys, config } = parse_flags(flags)?;

    let address = *hosts.get(&id).ok_or(format!("the list of hosts lacks host {id}"))?;
    let listener = TcpListener::bind(address)
        .map_err(|error| format!("cannot listen at {address}: {error}"))?;
    let host = start_host(id, dir, &hosts, config)?;
    hosts.remove(&id);
    let server =
        Arc::new(Server { host, address, others: hosts.into(), is_stopping: Arc::default() });
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&server.is_stopping))?;
    }

    repeat(&server, Server::greet);
    repeat(&server, |server| placement::move_misplaced_ranges(&server.host));
    repeat(&server, move |server| {
        if let Err(error) = placement::split_large_ranges(&server.host, max_keys) {
            log::warn!("cannot split: {error}");
        }
    });
    let listening = Arc::clone(&server);
    thread::spawn(move || listening.listen(&listener));

    while !server.is_stopping.load(Relaxed) {
        watch(&server.host)?;
    }

    // Other hosts take the lead now, so that no range waits for an election.
    if let Err(error) = server.host.hand_over(HAND_OVER_TIMEOUT).wait() {
        log::warn!("{error:?}");
    }
    server.host.shutdown();
    Ok(())
}

fn parse<T: FromStr>(text: &str, what: &str) -> Result<T, Failure> {
    text.parse().map_err(|_| format!("`{text}` is not {what}").into())
}

fn parse_hosts(list: &str) -> Result<BTreeMap<u32, SocketAddr>, Failure> {
    let mut hosts = BTreeMap::new();
    for host in list.split(',') {
        let (id, address) = host.split_once('=').ok_or(USAGE)?;
        hosts.insert(parse(id, "a host's id")?, parse(address, ADDRESS)?);
    }
    Ok(hosts)
}

struct Flags {
    max_keys: u64,
    config: Config,
}

fn parse_flags(flags: &[&str]) -> Result<Flags, Failure> {
    let mut max_keys = 10_000;
    let mut config = group_config();
    for flag in flags.chunks(2) {
        match *flag {
            ["--max-keys", keys] => max_keys = parse::<u64>(keys, "a number of keys")?.max(1),
            ["--log-entries", entries] => {
                let entries = parse(entries, "a number of entries")?;
                config = config.snapshot_count(entries).snapshot_catchup_entries(entries);
            }
            _ => return Err(USAGE.into()),
        }
    }
    Ok(Flags { max_keys, config })
}

fn start_host(
    id: u32,
    dir: &Path,
    hosts: &BTreeMap<u32, SocketAddr>,
    config: Config,
) -> Result<Host<Ranges>, Failure> {
    let is_founder = FOUNDERS.contains(&id);
    let host = HostBuilder::new(id, dir)
        .hosts(hosts.iter().map(|(id, address)| (*id, raft_url(*address))))
        .config(config)
        .start(Ranges::new(Store::open(dir, is_founder)?))?;

    if is_founder {
        match host.create(FIRST_RANGE, FOUNDERS) {
            Ok(_) | Err(Error::Removed { .. } | Error::Down { .. }) => {} // moved away, or for `watch`
            Err(error) => return Err(error.into()),
        }
    }
    Ok(host)
}

fn repeat(server: &Arc<Server>, task: impl Fn(&Server) + Send + 'static) {
    let server = Arc::clone(server);
    thread::spawn(move || {
        while !server.is_stopping.load(Relaxed) {
            task(&server);
            thread::sleep(ROUND);
        }
    });
}

/// Waits for one round. A range that has failed ends the process, because all ranges share its database.
fn watch(host: &Host<Ranges>) -> Result<(), Failure> {
    if let Some(error) = host.wait_failure(ROUND) {
        return Err(error.into());
    }

    for range in host.status().down {
        match host.group(range).map(|node| node.end()) {
            Ok(Some(NodeEnd::Failed(error))) => return Err(error.into()),
            Err(Error::Down { source, .. }) if matches!(*source, Error::Held { .. }) => {}
            Err(error @ Error::Down { .. }) => return Err(error.into()),
            _ => {} // it has moved away
        }
    }
    Ok(())
}

fn call(address: &str, request: &[&str]) -> Result<(), Failure> {
    let mut connection = Connection::open(parse(address, ADDRESS)?)?;
    if !request.is_empty() {
        return print_answer(&mut connection, &request.join(" "));
    }

    for line in io::stdin().lines() {
        print_answer(&mut connection, &line?)?;
    }
    Ok(())
}

fn print_answer(connection: &mut Connection, request: &str) -> Result<(), Failure> {
    let answer = connection.call(request)?;
    if answer.starts_with("error ") {
        return Err(answer.into());
    }
    Ok(writeln!(io::stdout(), "{answer}")?)
}
