//! [`Guard`]: checks handshakes with other hosts, gates the first bootstrap, and records fatal errors (H2, H11).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_grouplog::LogError;
use oarlock_host_core::messages::Stage;
use oarlock_raftnode::bootstrap::{self, Decision};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::transport::{PeerInfo, Refusal};
use parking_lot::{Condvar, Mutex};

use crate::handshakes::{HandshakeOutcome, Handshakes, Objection, PROBE_TIMEOUT};
use crate::peers::HostGuard;
use crate::record::{Checked, Hello, Record};
use crate::{Error, log};

/// The host's record, and the host's first fatal error.
pub(crate) struct Guard {
    pub(crate) host: u32,
    pub(crate) dir: PathBuf,
    pub(crate) record: Record,
    /// Locked before the record and the failure.
    pub(crate) handshakes: Mutex<Handshakes>,
    handshakes_changed: Condvar,
    failure: Mutex<Option<Arc<Error>>>,
    /// Set while `failure` is locked.
    is_stopped: AtomicBool,
    ended: Condvar,
}

impl Guard {
    pub(crate) const fn new(host: u32, dir: PathBuf, record: Record, has_members: bool) -> Self {
        Self {
            host,
            dir,
            record,
            handshakes: Mutex::new(Handshakes::new(has_members)),
            handshakes_changed: Condvar::new(),
            failure: Mutex::new(None),
            is_stopped: AtomicBool::new(false),
            ended: Condvar::new(),
        }
    }

    /// Marks the host as shut down, so that errors in its remaining work do not count as a failure.
    pub(crate) fn stop(&self) {
        let _handshakes = self.handshakes.lock();
        self.handshakes_changed.notify_all();
        let _failure = self.failure.lock();
        self.is_stopped.store(true, Relaxed);
        self.ended.notify_all();
    }

    pub(crate) fn fail(&self, error: Error) {
        let mut failure = self.failure.lock();
        if self.is_stopped.load(Relaxed) {
            return;
        }
        failure.get_or_insert_with(|| {
            let host = self.host;
            let dir = self.dir.display();
            log::error!("host {host} in {dir} has failed, and stops its groups: {error:?}");
            Arc::new(error)
        });
        self.ended.notify_all();
    }

    pub(crate) fn failure(&self) -> Option<Arc<Error>> {
        self.failure.lock().clone()
    }

    pub(crate) fn wait_failure(&self, timeout: Duration) -> Option<Arc<Error>> {
        let mut failure = self.failure.lock();
        self.ended.wait_while_for(
            &mut failure,
            |failure| failure.is_none() && !self.is_stopped.load(Relaxed),
            timeout,
        );
        failure.clone()
    }

    /// Forgets the handshakes with a host that is no longer listed.
    pub(crate) fn forget(&self, host: u32) {
        self.handshakes.lock().remove(host);
        self.handshakes_changed.notify_all();
    }

    /// Marks the hosts whose probe has timed out as silent. Returns whether the first member still has to wait for
    /// other hosts.
    pub(crate) fn poll_probes(&self, now: Instant) -> bool {
        let mut handshakes = self.handshakes.lock();
        if handshakes.expire(now) {
            self.handshakes_changed.notify_all();
        }
        handshakes.is_probing()
    }

    /// Decides whether this host may bootstrap `cluster`. Without `may_wait`, hosts that were not tried yet count as
    /// silent.
    pub(crate) fn admit_founder(&self, cluster: &Cluster, mut may_wait: bool) -> Result<(), Error> {
        if self.record.stage() != Stage::Complete {
            return Err(Error::Restoring);
        }

        let mut admission = bootstrap::Admission::bootstrap(self.host.into(), cluster);
        let mut handshakes = self.handshakes.lock();
        while !self.is_stopped.load(Relaxed) {
            if handshakes.has_restoring_peer() {
                return Err(Error::Restoring);
            }
            let (answers, objection) = handshakes.answers(may_wait);
            match admission.decide(&answers) {
                Ok(Decision::Start) => return Ok(()),
                // The timer thread normally ends the wait. The timeout is for a caller that runs on that thread.
                Ok(_) => {
                    let waited = self.handshakes_changed.wait_for(&mut handshakes, PROBE_TIMEOUT);
                    may_wait = !waited.timed_out();
                }
                Err(_) => return Err(objection.unwrap_or(Error::Stopped)),
            }
        }
        Err(Error::Stopped)
    }

    /// The restore stage to report to a rescue's coordinator. A host that has only seen a restoring peer reports
    /// `Rejoining`, so that the coordinator ends the restore on that host too.
    pub(crate) fn stage(&self) -> Stage {
        let has_heard = self.handshakes.lock().has_restoring_peer();
        self.record.stage().max(if has_heard { Stage::Rejoining } else { Stage::Complete })
    }

    /// Records the outcome of a handshake, and fails this host if the outcome requires that.
    fn handle_outcome(&self, peer: u32, outcome: HandshakeOutcome) {
        let mut handshakes = self.handshakes.lock();
        if !handshakes.record(peer, outcome) {
            return;
        }
        self.handshakes_changed.notify_all();

        let host = self.host;
        let dir = self.dir.display();
        match outcome {
            HandshakeOutcome::Objects(found) if handshakes.must_give_way(peer, found) => {
                if let Err(error) = self.record.mark(found, peer) {
                    log::error!("cannot mark {dir} as refused; do not start it again: {error:?}");
                }
                self.fail(found.error(peer));
            }
            HandshakeOutcome::Disputes(Objection::Lost) => log::warn!(
                "host {peer} has declared host {host} lost, and is refused here itself, so the two do not connect. \
                 Their groups have gone different ways: stop the hosts of one side"
            ),
            HandshakeOutcome::Objects(_) | HandshakeOutcome::Disputes(_) => log::warn!(
                "host {peer} knows host {host} by another directory than {dir}, so the two do not connect. If the \
                 other hosts admit host {host}, the directory of host {peer} is the odd one, and otherwise this one: \
                 put the right one back, or replace that host by one with a new id"
            ),
            HandshakeOutcome::Silent | HandshakeOutcome::Admits => {}
        }
    }
}

impl HostGuard for Guard {
    fn hello(&self, peer: u32) -> Bytes {
        let echo = self.handshakes.lock().echo(peer);
        self.record.hello(peer, echo)
    }

    fn admit(&self, peer: u32, info: &PeerInfo) -> Result<u64, Refusal> {
        if self.failure().is_some() {
            return Err(Refusal::Stopping);
        }

        let hello = Hello::read(info.hello.clone())?;
        if info.is_anonymous && self.record.is_unproven(peer, &hello) {
            self.handshakes.lock().set_echo(peer, hello.directory_id());
            return Err(Refusal::NoSecret);
        }

        let Checked { own, theirs, is_restoring } =
            self.record.check(peer, &hello).map_err(|error| {
                if matches!(error, Error::Record(LogError::NoSpace { .. })) {
                    return Refusal::Busy;
                }
                self.fail(error);
                Refusal::Stopping
            })?;

        match (own, theirs) {
            (Ok(()), Ok(_)) => {
                // The objections come first, so that a lost or wiped host of any release learns that it must stop.
                hello.check_release()?;
                self.handshakes.lock().set_restoring(peer, is_restoring);
                self.handle_outcome(peer, HandshakeOutcome::Admits);
            }
            (Ok(()), Err(_)) => {} // the right host may still answer at its URL
            (Err(found), Ok(_)) => self.handle_outcome(peer, HandshakeOutcome::Objects(found)),
            (Err(found), Err(_)) => self.handle_outcome(peer, HandshakeOutcome::Disputes(found)),
        }

        let start = theirs.map_err(|found| found.refusal(peer, own.is_ok()))?;
        let host = self.host;
        own.map(|()| start).map_err(|found| {
            if found == Objection::Lost {
                return Refusal::Stopping;
            }
            Refusal::rejected(format!(
                "host {host} runs on another directory than host {peer} has met: put the right one back, or use a \
                 new host id"
            ))
        })
    }

    /// A lost host must be told that it is lost, or it would keep serving together with the other lost hosts (H17).
    fn refuse_unlisted(&self, peer: &PeerInfo) -> Refusal {
        let lost = u32::try_from(peer.id).ok().filter(|host| self.record.is_lost(*host));
        let refusal = lost.and_then(|host| self.admit(host, peer).err());
        refusal.unwrap_or(Refusal::UnknownMember)
    }

    fn refused(&self, peer: u32, refusal: &Refusal) {
        if *refusal == Refusal::NoSecret {
            return self.handshakes.lock().note_demand(peer);
        }
        let outcome = HandshakeOutcome::of_refusal(refusal, self.host, self.record.has_met(peer));
        self.handle_outcome(peer, outcome);
    }

    fn unreachable(&self, peer: u32) {
        self.handle_outcome(peer, HandshakeOutcome::Silent);
    }
}
