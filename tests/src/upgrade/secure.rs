//! The members move to TLS, as docs/operate/secure.md says it: one by one, while clients write.
//!
//! 1. Each member gets a certificate, and listens with and without TLS on one port.
//! 2. Each member's peer URL in the cluster changes to `https`. The others dial it again, and nobody loses the
//!    leadership.
//! 3. Each member stops listening without TLS.
//! 4. All certificates are replaced. One member is restarted, so that new connections are made. Nobody loses the
//!    leadership.

use super::{STEP_TIMEOUT, Upgrade};
use crate::cluster::START_TIMEOUT;
use crate::server::{Accepts, PeerTls};
use crate::{Failure, Outcome, eventually};
use oarlock_transport::tls::{Authority, Request};
use std::path::Path;
use std::time::Duration;

/// The server checks its certificate files once a second.
const CERTIFICATE_RELOAD: Duration = Duration::from_millis(1200);

impl Upgrade<'_> {
    pub(super) fn secure(&mut self, dir: &Path, say: &mut dyn FnMut(&str)) -> Outcome {
        let authority = Authority::new("the members' CA").map_err(failure)?;
        let to = self.options.to.clone();
        for place in 0..3 {
            let files = PeerTls::new(dir, &self.cluster.members[place].flags.name);
            authority.write_ca(&files.ca)?;
            issue(&authority, &files)?;
            self.cluster.members[place].flags.peer_tls = Some(files);
            self.restart(place, &to)?;
        }
        say("every member listens with and without TLS");

        let term = self.term()?;
        for place in 0..3 {
            let id = self.cluster.client(place)?.status()?.id;
            let port = self.cluster.members[place].flags.peer_port;
            let url = format!("https://127.0.0.1:{port}");
            eventually("the peer URL to be changed", STEP_TIMEOUT, || {
                self.cluster.client(place).ok()?.member_update(id, &url).ok()
            })?;
            self.expect_progress()?;
        }
        self.expect_term(term, "while the members moved to TLS")?;
        say("every member is dialled over TLS, without an election");

        for place in 0..3 {
            if let Some(files) = &mut self.cluster.members[place].flags.peer_tls {
                files.accepts = Accepts::OnlyTls;
            }
            self.restart(place, &to)?;
        }
        say("no member accepts plain text any more");

        for member in &self.cluster.members {
            issue(
                &authority,
                member.flags.peer_tls.as_ref().ok_or_else(|| Failure::new("no files"))?,
            )?;
        }
        std::thread::sleep(CERTIFICATE_RELOAD);
        let leader = self.cluster.leader(START_TIMEOUT)?;
        let term = self.term()?;
        self.restart((leader + 1) % 3, &to)?;
        self.expect_term(term, "while the certificates were replaced")?;
        let log = self.cluster.members[leader].log_text();
        if !log.contains("new connections use the changed certificates") {
            return Err(Failure::new("the leader did not notice its new certificate"));
        }
        say("the certificates were replaced, without an election");
        Ok(())
    }

    fn term(&self) -> Outcome<u64> {
        Ok(self.cluster.client(self.cluster.leader(START_TIMEOUT)?)?.status()?.term)
    }

    fn expect_term(&self, before: u64, when: &str) -> Outcome {
        match self.term()? {
            now if now == before => Ok(()),
            now => Err(Failure::new(format!("an election {when}: term {before} became {now}"))),
        }
    }
}

fn issue(authority: &Authority, files: &PeerTls) -> Outcome {
    let issued = authority.issue(&Request::new(["127.0.0.1"])).map_err(failure)?;
    Ok(issued.write(&files.cert, &files.key)?)
}

fn failure(error: impl std::fmt::Display) -> Failure {
    Failure::new(error.to_string())
}
