//! The command line: a member, and a client.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{TcpListener, ToSocketAddrs};
use std::process::ExitCode;
use std::{env, iter, thread};

use oarlock_raftnode::{Config, NodeEnd, StartMode};
use oarlock_sql::client::Client;
use oarlock_sql::copy::Files;
use oarlock_sql::member::{self, Options};
use oarlock_sql::protocol::Call;
use oarlock_sql::sql::{Answer, Statement};
use oarlock_sql::{Failure, server};

const USAGE: &str = "usage:
  oarlock-sql serve DIR --peer URL --listen ADDRESS --peers URL,... [--backup FILE | --rescue true]
      [--compact-every ENTRIES] [--sync-each-entry true]
  oarlock-sql ADDRESS,... execute SQL... | query SQL | add URL | remove URL | backup FILE | compact | status";

fn main() -> ExitCode {
    if log::set_logger(&Stderr).is_ok() {
        log::set_max_level(log::LevelFilter::Info);
    }

    let args: Vec<String> = env::args().skip(1).collect();
    let result = match &args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", dir, flags @ ..] => options(dir, flags).and_then(serve),
        [members, command @ ..] if members.contains(':') => call(members, command),
        _ => Err(USAGE.into()),
    };

    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    for cause in iter::successors(error.source(), |cause| cause.source()) {
        eprintln!("  cause: {cause}");
    }
    ExitCode::FAILURE
}

fn serve(options: Options) -> Result<(), Failure> {
    let node = member::start(&options)?;
    let listener =
        TcpListener::bind(&options.listen).map_err(|error| format!("--listen: {error}"))?;
    let serving = node.clone();
    thread::spawn(move || server::serve(&listener, &serving, options.files));
    match node.until_end().wait()? {
        NodeEnd::Failed(error) => Err(error.into()),
        _ => Ok(()),
    }
}

fn options(dir: &str, flags: &[&str]) -> Result<Options, Failure> {
    let (pairs, []) = flags.as_chunks() else { return Err(USAGE.into()) };
    let mut flags: BTreeMap<_, _> = pairs.iter().map(|&[name, value]| (name, value)).collect();
    let rescues = flags.remove("--rescue").map_or(Ok(false), str::parse)?;
    let entries = flags.remove("--compact-every").map_or(Ok(10_000), str::parse)?;

    let options = Options {
        files: Files(dir.into()),
        peer_url: flags.remove("--peer").ok_or(USAGE)?.into(),
        listen: flags.remove("--listen").ok_or(USAGE)?.into(),
        peers: flags.remove("--peers").ok_or(USAGE)?.split(',').map(String::from).collect(),
        mode: if rescues { StartMode::Rescue } else { StartMode::Plain },
        backup: if rescues { None } else { flags.remove("--backup").map(Into::into) },
        // A member that misses more than the log keeps needs a copy of the whole database. So keep much.
        config: Config::new()
            .snapshot_count(entries)
            .snapshot_catchup_entries(entries.saturating_mul(50))
            .snapshot_catchup_bytes(128 << 20),
        syncs_each_entry: flags.remove("--sync-each-entry").map_or(Ok(false), str::parse)?,
    };

    if let Some(flag) = flags.keys().next() {
        return Err(format!("unexpected {flag}\n{USAGE}").into());
    }
    Ok(options)
}

fn call(members: &str, command: &[&str]) -> Result<(), Failure> {
    let members: Vec<_> = members.split(',').map(str::to_socket_addrs).collect::<Result<_, _>>()?;
    let mut client = Client::new(members.into_iter().flatten().collect());

    let result = match *command {
        ["execute", ref sql @ ..] => {
            let statements: Vec<_> = sql.iter().copied().map(Statement::from).collect();
            print(client.execute(statements)?)
        }
        ["query", sql] => print(client.query(sql)?),
        ["add", url] => client.call(&Call::Add { peer_url: url.into() }).map(drop),
        ["remove", url] => client.call(&Call::Remove { peer_url: url.into() }).map(drop),
        ["backup", file] => client.backup(file.as_ref()),
        ["compact"] => client.call(&Call::Compact).map(drop),
        ["status"] => Ok(writeln!(io::stdout(), "{:#}", client.status()?)?),
        _ => Err(USAGE.into()),
    };
    client.close();
    result
}

fn print(answer: Answer) -> Result<(), Failure> {
    for rows in answer? {
        writeln!(io::stdout(), "{}", serde_json::to_string(&rows)?)?;
    }
    Ok(())
}

struct Stderr;

impl log::Log for Stderr {
    fn enabled(&self, line: &log::Metadata<'_>) -> bool {
        line.level() <= log::Level::Warn || !line.target().starts_with("raft")
    }

    fn log(&self, line: &log::Record<'_>) {
        if self.enabled(line.metadata()) {
            let text = format!("{} {}\n", line.level(), line.args());
            let _ = io::stderr().write_all(text.as_bytes());
        }
    }

    fn flush(&self) {}
}
