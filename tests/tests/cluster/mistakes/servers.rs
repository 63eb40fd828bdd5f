//! Three processes of `oarlock`.

use std::path::{Path, PathBuf};

use oarlock_raftnode::bootstrap::ask_members_with;
use oarlock_raftnode::transport::TcpOptions;
use oarlock_tests::{Cluster, Member, Outcome, server_binary};

use super::{BOUND, CALL_TIMEOUT, Deployment, reports_all};

const IN_QUARANTINE: &str = "takes no part any more";

pub(super) struct Servers(Vec<Member>);

impl Servers {
    fn spawn(&mut self, site: usize, listed: usize, state: &'static str) -> Outcome {
        let list: Vec<_> =
            self.0[..listed].iter().map(|member| member.flags.as_initial()).collect();
        let flags = &mut self.0[site].flags;
        (flags.initial_cluster, flags.initial_cluster_state) = (list.join(","), state);
        flags.has_founding_delay = true;
        self.0[site].spawn().map(drop)
    }
}

impl Deployment for Servers {
    fn new(root: &Path) -> Outcome<Self> {
        // With the second flag, founders go ahead as those of the services and the hosts here do.
        let flags = ["--strict-reconfig-check=false", "--bootstrap-with-majority"];
        Ok(Self(Cluster::prepare(root, 3, &flags, &server_binary()?)?.members))
    }

    fn dir(&self, site: usize) -> PathBuf {
        self.0[site].flags.data_dir.clone()
    }

    fn bootstrap(&mut self, site: usize, founders: usize) -> Outcome {
        self.spawn(site, founders, "new")
    }

    fn join(&mut self, site: usize) -> Outcome {
        self.spawn(site, site + 1, "existing")
    }

    fn grow(&mut self, site: usize) -> Outcome {
        self.0[0].client()?.member_add(&self.0[site].flags.peer_url(), false)?;
        self.join(site)
    }

    fn stop(&mut self, site: usize) {
        // A quarantine is logged before its verdict is durable. An orderly stop waits for that write (M19).
        if let Ok(process) = self.0[site].process()
            && process.ended().is_none()
            && process.log_text().contains(IN_QUARANTINE)
        {
            process.terminate().and_then(|()| process.wait(BOUND)).expect("it stops");
        }
        self.0[site].kill();
    }

    fn write(&self, site: usize, value: u64) -> bool {
        self.0[site]
            .impatient_client(CALL_TIMEOUT)
            .is_ok_and(|client| client.put("k", &value.to_string()).is_ok())
    }

    fn read(&self, site: usize) -> Option<u64> {
        let found = self.0[site].impatient_client(CALL_TIMEOUT).ok()?.get("k").ok()?;
        Some(found.map_or(0, |found| found.value.parse().expect("a number")))
    }

    fn is_out(&mut self, site: usize) -> bool {
        let process = self.0[site].process().expect("it was started");
        let (ended, log) = (process.ended(), process.log_text());
        ended
            .inspect(|status| assert_eq!(status.code(), Some(crate::util::EX_CONFIG), "{log}"))
            .is_some()
            || ["not replaced yet", IN_QUARANTINE].iter().any(|text| log.contains(text))
    }

    fn runs(&self, site: usize) -> bool {
        ask_members_with(&TcpOptions::new(), &[vec![self.0[site].flags.peer_url()]], CALL_TIMEOUT)
            .pop()
            .flatten()
            .is_some()
    }

    fn knows_all(&self, site: usize) -> bool {
        reports_all(self.0[site].flags.peer_url())
    }
}
