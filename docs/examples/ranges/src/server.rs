//! Answers clients and other hosts, with a thread for each connection.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use std::{io, thread};

use oarlock_host::{Host, host_of};
use parking_lot::Mutex;

use crate::Failure;
use crate::machines::Ranges;
use crate::protocol::{Connection, MAX_KEY, MAX_LINE, OK};
use crate::router::{Action, Router, serve_here};

const RESCUE_TIMEOUT: Duration = Duration::from_secs(25);

/// A host serves clients at its address, and Raft at the next port.
pub fn raft_url(address: SocketAddr) -> String {
    format!("http://{}", SocketAddr::new(address.ip(), address.port().wrapping_add(1)))
}

pub struct Server {
    pub host: Host<Ranges>,
    pub address: SocketAddr,
    /// The other hosts: those of the command line, and those that have said `hello`.
    pub others: Mutex<BTreeMap<u32, SocketAddr>>,
    pub is_stopping: Arc<AtomicBool>,
}

impl Server {
    pub fn listen(self: &Arc<Self>, listener: &TcpListener) {
        for stream in listener.incoming().flatten() {
            let server = Arc::clone(self);
            let spawned =
                thread::Builder::new().spawn(move || server.serve(Connection::new(stream)?));
            if let Err(error) = spawned {
                log::warn!("cannot serve a connection: {error}");
            }
        }
    }

    /// Hosts hear only hosts that they know. So this one tells those without a link where it is: when it joins, and
    /// when one of them restarts with a list that lacks it.
    pub fn greet(&self) {
        let linked = self.host.status().linked;
        let others = self.others.lock().clone();
        let hello = format!("hello {} {}", self.host.id(), self.address);
        for (_, address) in others.into_iter().filter(|(id, _)| !linked.contains(id)) {
            // The other host may be down.
            let _ = Connection::open(address).and_then(|mut connection| connection.call(&hello));
        }
    }

    fn serve(&self, mut connection: Connection) -> io::Result<()> {
        let mut router = Router::default();
        loop {
            let answer = self.answer(&connection.read_line()?, &mut router);
            connection.answer(&answer.unwrap_or_else(|error| format!("error {error}")))?;
        }
    }

    fn answer(&self, request: &str, router: &mut Router) -> Result<String, Failure> {
        match request.split_whitespace().collect::<Vec<_>>()[..] {
            ["status"] => self.status(),
            ["stop"] => {
                self.is_stopping.store(true, Relaxed);
                Ok(OK.into())
            }
            [verb @ ("plan" | "rescue"), ref lost @ ..] => {
                let lost = lost.iter().map(|id| id.parse()).collect::<Result<Vec<_>, _>>()?;
                let mut plan = self.host.plan_rescue(lost, RESCUE_TIMEOUT).wait()?;
                if verb == "rescue" {
                    plan = self.host.rescue(&plan, RESCUE_TIMEOUT).wait()?;
                }
                Ok(plan.to_string())
            }
            ["hello", id, address] => {
                self.add_host(id.parse()?, address.parse()?)?;
                Ok(OK.into())
            }
            ["here", ref words @ ..] => {
                let (key, action) = parse(words)?;
                serve_here(&self.host, key, action)
            }
            ref words => {
                let (key, action) = parse(words)?;
                let others: Vec<_> = self.others.lock().values().copied().collect();
                router.serve(&self.host, &others, key, action)
            }
        }
    }

    fn add_host(&self, id: u32, address: SocketAddr) -> Result<(), Failure> {
        let mut others = self.others.lock();
        if others.get(&id) != Some(&address) {
            self.host.add_host(id, &raft_url(address))?;
            others.insert(id, address);
        }
        Ok(())
    }

    /// A line for the host, and one for each of its ranges.
    fn status(&self) -> Result<String, Failure> {
        let reader = self.host.machines().store.read()?;
        let mut lines = format!("host={} keys={}", self.host.id(), reader.key_count()?);

        let mut records = reader.records()?;
        records.sort_by(|(_, a), (_, b)| a.bounds.cmp(&b.bounds));
        for (id, record) in records {
            let Ok(node) = self.host.group(id) else { continue };
            let Ok(status) = self.host.group_status(id) else { continue };
            let mut hosts: Vec<_> =
                node.cluster().members().map(|member| host_of(member.id)).collect();
            hosts.sort_unstable();

            write!(
                lines,
                "\nrange={id} start={} end={} keys={} hosts={} leader={} sent={} installed={}",
                record.bounds.start,
                record.bounds.end,
                record.keys,
                hosts.iter().map(u32::to_string).collect::<Vec<_>>().join(","),
                host_of(status.vitals.leader),
                status.stats.snapshots_sent,
                status.stats.snapshots_installed,
            )?;
        }
        Ok(lines)
    }
}

fn parse<'a>(words: &[&'a str]) -> Result<(&'a str, Action<'a>), &'static str> {
    match *words {
        [_, key, ..] if key.len() > MAX_KEY => Err("the key is too long"),
        // The line still has to fit when it is passed on.
        [_, _, value] if value.len() > MAX_LINE - 2 * MAX_KEY => Err("the value is too long"),
        ["get", key] => Ok((key, Action::Get)),
        ["put", key, value] => Ok((key, Action::Put(value))),
        ["split", key] => Ok((key, Action::Split)),
        _ => {
            Err("say `put KEY VALUE`, `get KEY`, `split KEY`, `status`, `plan`, `rescue` or `stop`")
        }
    }
}
