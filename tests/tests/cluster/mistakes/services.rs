//! Three members of a service, which start through `NodeSetup`.

use std::path::{Path, PathBuf};

use oarlock_service::{Node, Service};
use oarlock_tests::{Outcome, free_port};
use serde::{Deserialize, Serialize};

use super::{BOUND, CALL_TIMEOUT, Deployment, check_copy_stays_out, reports_all, run};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Register(u64);

impl Service for Register {
    type Command = u64;
    type Output = ();
    const VERSION: u32 = 1; // so that two of three founders have to raise the levels
    fn apply(&mut self, value: u64) {
        self.0 = self.0.max(value);
    }
}

pub(super) struct Services {
    root: PathBuf,
    urls: Vec<String>,
    nodes: [Option<Node<Register>>; 3],
}

impl Deployment for Services {
    fn new(root: &Path) -> Outcome<Self> {
        let urls = (0..3)
            .map(|_| Ok(format!("http://127.0.0.1:{}", free_port()?)))
            .collect::<Outcome<_>>()?;
        Ok(Self { root: root.to_owned(), urls, nodes: Default::default() })
    }

    fn dir(&self, site: usize) -> PathBuf {
        self.root.join(site.to_string())
    }

    fn bootstrap(&mut self, site: usize, founders: usize) -> Outcome {
        let setup = Node::at(self.dir(site), &self.urls[site])
            .raftnode(|node| node.join_timeout(CALL_TIMEOUT));
        self.nodes[site] = match setup.found(&self.urls[..founders]).wait() {
            Err(refusal) if refusal.to_string().contains("let it join") => None,
            started => Some(started?.with_timeout(CALL_TIMEOUT)),
        };
        Ok(())
    }

    fn join(&mut self, site: usize) -> Outcome {
        let node = Node::at(self.dir(site), &self.urls[site]).join(&self.urls[..1]).wait()?;
        self.nodes[site] = Some(node.with_timeout(CALL_TIMEOUT));
        Ok(())
    }

    fn grow(&mut self, site: usize) -> Outcome {
        self.nodes[0]
            .as_ref()
            .expect("it runs")
            .with_timeout(BOUND)
            .invite(&self.urls[site])
            .wait()?;
        self.join(site)
    }

    fn stop(&mut self, site: usize) {
        if let Some(node) = self.nodes[site].take() {
            node.handle().shutdown();
        }
    }

    fn write(&self, site: usize, value: u64) -> bool {
        self.nodes[site].as_ref().is_some_and(|node| node.propose(value).wait().is_ok())
    }

    fn read(&self, site: usize) -> Option<u64> {
        self.nodes[site].as_ref()?.read(|register| register.0).wait().ok()
    }

    fn is_out(&mut self, site: usize) -> bool {
        let handle = self.nodes[site].as_ref().map(Node::handle);
        handle.is_none_or(|node| node.end().is_some() || node.status().quarantined.is_some())
    }

    fn runs(&self, site: usize) -> bool {
        self.nodes[site].is_some()
    }

    fn knows_all(&self, site: usize) -> bool {
        reports_all(self.urls[site].clone())
    }
}

#[test]
fn a_copy_from_just_after_a_restore_stays_out() {
    run("restored-service-copy", |sites: &mut Services| {
        let backup = sites.root.join("backup");
        sites.bootstrap(0, 1)?;
        sites.must_write(0, 1)?;
        sites.nodes[0].as_ref().expect("it runs").with_timeout(BOUND).backup(&backup).wait()?;
        sites.wipe(0)?;

        // Each member runs alone, so none has had a leader.
        for site in 0..3 {
            let setup = Node::<Register>::at(sites.dir(site), &sites.urls[site]);
            setup.restore(&backup, &sites.urls).wait()?.handle().shutdown();
        }
        let copy = sites.copy(0)?;

        sites.three(3)?;
        check_copy_stays_out(sites, &copy)
    });
}
