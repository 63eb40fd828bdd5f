//! Three hosts with one group.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use oarlock_host::{Group, Host, HostBuilder};
use oarlock_raftnode::{
    ApplyError, Committed, NodeHandle, RestoreError, SnapshotId, SnapshotView, StateMachine,
};
use oarlock_tests::{Outcome, eventually, free_port};

use super::{BOUND, CALL_TIMEOUT, Deployment};

const GROUP: u64 = 1;

/// Keeps the highest number, and answers with it. So a proposal of 0 is a read.
#[derive(Clone, Default)]
struct Register(u64);

impl StateMachine for Register {
    type Output = u64;
    fn apply(&mut self, entry: &Committed<'_>) -> Result<u64, ApplyError> {
        self.0 = self.0.max(str::from_utf8(entry.data)?.parse()?);
        Ok(self.0)
    }
    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }
    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        self.0 = io::read_to_string(content)?.parse()?;
        Ok(())
    }
    fn applied_index(&self) -> u64 {
        0
    }
}

impl SnapshotView for Register {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        write!(to, "{}", self.0)
    }
}

type Open = fn(Group) -> Register;

pub(super) struct Hosts {
    root: PathBuf,
    urls: Vec<String>,
    hosts: [Option<Host<Open>>; 3],
}

impl Hosts {
    fn start(&self, site: usize) -> Result<Host<Open>, oarlock_host::Error> {
        let open: Open = |_| Register::default();
        HostBuilder::new(site as u32 + 1, self.dir(site)).hosts((1..).zip(&self.urls)).start(open)
    }

    fn node(&self, site: usize) -> Option<NodeHandle<u64>> {
        self.hosts[site].as_ref()?.group(GROUP).ok()
    }

    fn propose(&self, site: usize, value: u64) -> Option<u64> {
        Some(
            self.node(site)?
                .propose(value.to_string())
                .wait_timeout(CALL_TIMEOUT)
                .ok()?
                .ok()?
                .output,
        )
    }
}

impl Deployment for Hosts {
    fn new(root: &Path) -> Outcome<Self> {
        let urls = (0..3)
            .map(|_| Ok(format!("http://127.0.0.1:{}", free_port()?)))
            .collect::<Outcome<_>>()?;
        Ok(Self { root: root.to_owned(), urls, hosts: Default::default() })
    }

    fn dir(&self, site: usize) -> PathBuf {
        self.root.join(site.to_string())
    }

    fn bootstrap(&mut self, site: usize, founders: usize) -> Outcome {
        let created =
            self.start(site).and_then(|host| host.create(GROUP, 1..=founders as u32).map(|_| host));
        self.hosts[site] = created.inspect_err(|refusal| eprintln!("site {site}: {refusal}")).ok();
        Ok(())
    }

    fn join(&mut self, site: usize) -> Outcome {
        self.hosts[site] = Some(self.start(site)?);
        Ok(())
    }

    fn grow(&mut self, site: usize) -> Outcome {
        self.join(site)?;
        self.hosts[0].as_ref().expect("it runs").add_member(GROUP, site as u32 + 1)?.wait()?;
        eventually("its promotion", BOUND, || {
            (self.node(0)?.cluster().voters().count() > site).then_some(())
        })
    }

    fn stop(&mut self, site: usize) {
        self.hosts[site].take().inspect(Host::shutdown);
    }

    fn write(&self, site: usize, value: u64) -> bool {
        self.propose(site, value).is_some()
    }

    fn read(&self, site: usize) -> Option<u64> {
        self.propose(site, 0)
    }

    fn is_out(&mut self, site: usize) -> bool {
        self.hosts[site].as_ref().is_none_or(|host| host.wait_failure(Duration::ZERO).is_some())
    }

    fn is_apart(&mut self, site: usize) -> bool {
        let refuses = |host: &Host<Open>| host.status().transport.refused.contains_key("rejected");
        self.is_out(site) || self.hosts[site].as_ref().is_some_and(refuses)
    }

    fn runs(&self, site: usize) -> bool {
        self.node(site).is_some()
    }

    fn knows_all(&self, site: usize) -> bool {
        self.node(site).is_some_and(|node| {
            let (cluster, links) = (node.cluster(), node.status().links);
            let connected = links.iter().filter(|link| link.connected_ms.is_some()).count();
            cluster.history().is_some() && (cluster.voters().count(), connected) == (3, 2)
        })
    }
}
