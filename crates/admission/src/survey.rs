//! [`Survey`]: gets the answers that an [`Admission`] judges, over TCP (M9, M13).

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_core::bootstrap::{Admission, Answer, Decision, Unwelcome};
use oarlock_core::driver::after;
use oarlock_transport::{
    FrameFault, Handler, Identity, Lane, PeerInfo, Refusal, TcpError, TcpOptions, TcpTransport,
    Transport, query_with,
};
use parking_lot::Mutex;

use crate::ask::{ask_all, ask_members_with};

const LOG_TARGET: &str = "oarlock_raftnode::survey";

/// The query for the cluster that a founder waits to bootstrap. It is not that for the members, since a joiner would
/// join that cluster, and a member with data would take itself for the stranger.
pub(crate) const QUERY_PLAN: &str = "oarlock.planned";
/// How many peers a member without a node keeps track of.
pub(crate) const MAX_PEERS: usize = 256;
/// How long one peer may take to answer. It may be starting too, and then it accepts connections without answering.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Queries a starting member's peers until its [`Admission`] has decided whether the member may start. `NodeSetup` does
/// that by itself. Use [`Admission::found`] only if the log is not
/// [initialised](oarlock_core::bootstrap::is_initialised), because it refuses a member that has run. Bind the node's
/// own transport afterwards.
///
/// ```no_run
/// use oarlock_raftnode::bootstrap::{Admission, Boot, Survey};
/// use oarlock_raftnode::{membership::Cluster, transport::{TcpOptions, TcpTransport}};
/// let cluster = Cluster::from_initial("token", &[("a", ["http://10.0.0.1:2380"])])?;
/// let id = cluster.member_by_name("a").expect("listed").id;
/// let bind = |identity| TcpTransport::bind(identity, "10.0.0.1:2380", TcpOptions::new());
/// Survey::new(TcpOptions::new()).run(&mut Admission::found(id, &cluster), bind)?;
/// let how = Boot::New { id, cluster };
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Survey {
    options: TcpOptions,
    timeout: Duration,
    founding_delay: Duration,
}

/// Why a [`Survey`] does not let a member start.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SurveyError {
    /// The peers refuse this member.
    #[error(transparent)]
    Unwelcome(#[from] Unwelcome),
    /// The member's own port or certificates cannot be used.
    #[error(transparent)]
    Listen(#[from] TcpError),
}

oarlock_logstore::debug_as_message!(SurveyError);

impl Survey {
    /// The default of [`founding_delay`](Self::founding_delay). Members dial a lost peer at least every two seconds.
    pub const FOUNDING_DELAY: Duration = Duration::from_millis(2500);

    /// A survey that asks with these options, such as certificates for `https` URLs.
    pub const fn new(options: TcpOptions) -> Self {
        Self { options, timeout: Duration::from_secs(10), founding_delay: Self::FOUNDING_DELAY }
    }

    /// How long an initial member waits for the other initial members to leave another cluster. Defaults to 10 s.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// How long the only initial member of a cluster listens before it bootstraps. If that member has lost its
    /// directory after its cluster has grown, it knows no peer to ask, but the other members dial it. Zero skips that
    /// guard.
    pub const fn founding_delay(mut self, delay: Duration) -> Self {
        self.founding_delay = delay;
        self
    }

    /// Blocks until the member may start. `bind` creates a transport at the member's own address, which is used while
    /// the member waits. That transport is closed when this call returns.
    ///
    /// # Errors
    /// [`SurveyError`]. The member must not start.
    pub fn run(
        &self,
        admission: &mut Admission,
        bind: impl Fn(Identity) -> Result<TcpTransport, TcpError>,
    ) -> Result<(), SurveyError> {
        let is_sole_founder = admission.planned().is_some() && admission.peers().is_empty();
        let is_dialled =
            is_sole_founder && !self.founding_delay.is_zero() && self.is_dialled(&bind)?;
        let (deadline, mut announcer, mut logged) = (after(self.timeout), None, None);
        loop {
            let mut answers = self.ask(admission.peers(), announcer.is_some());
            answers.extend(is_dialled.then_some(Answer::Remembers));
            let Decision::Wait { reason: Some(reason), .. } = admission.decide(&answers)? else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                return Err(reason.into());
            }
            // Without this, the first two founders would wait for each other.
            if let (None, Some((id, cluster))) = (&announcer, admission.planned()) {
                let transport = announcer.insert(bind(Identity::new(id, cluster.id()))?);
                transport
                    .start(Arc::new(Waiting::new(vec![(QUERY_PLAN, cluster.encode().into())])))?;
            }
            if logged.as_ref() != Some(&reason) {
                log::warn!(target: LOG_TARGET, "{reason}; waiting for up to {} s", self.timeout.as_secs());
                logged = Some(reason);
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    fn ask(&self, peers: &[Vec<String>], is_waiting: bool) -> Vec<Answer> {
        let ask_plan = |urls: &Vec<String>| {
            query_with(&self.options, urls, QUERY_PLAN, Bytes::new(), ANSWER_TIMEOUT)
        };
        let mut plans = ask_all(if is_waiting { peers } else { &[] }, ask_plan).into_iter();
        let members = ask_members_with(&self.options, peers, ANSWER_TIMEOUT).into_iter();
        let answer = |known: Option<_>| {
            let planned = plans.next().flatten().map_or(Answer::Silent, Answer::Planned);
            known.map_or(planned, Answer::Member)
        };
        members.map(answer).collect()
    }

    /// Whether a member of any cluster dials this address in time.
    fn is_dialled(
        &self,
        bind: impl Fn(Identity) -> Result<TcpTransport, TcpError>,
    ) -> Result<bool, TcpError> {
        let (transport, delay) = (bind(Identity::new(1, 0))?, self.founding_delay);
        log::info!(
            target: LOG_TARGET,
            "listening for {delay:?} before a new cluster begins, in case an existing one expects a member here"
        );
        let (deadline, waiting) = (after(delay), Arc::new(Waiting::new(Vec::new())));
        transport.start(waiting.clone())?;
        while !waiting.is_dialled(&transport) {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(true)
    }
}

/// A member without a node. It refuses all peers, and has a fixed answer for some kinds of queries.
pub(crate) struct Waiting {
    answers: Vec<(&'static str, Bytes)>,
    /// The URLs of the members of its own cluster that have dialled, by their ids.
    diallers: Mutex<BTreeMap<u64, Vec<String>>>,
}

impl Waiting {
    pub(crate) const fn new(answers: Vec<(&'static str, Bytes)>) -> Self {
        Self { answers, diallers: Mutex::new(BTreeMap::new()) }
    }

    #[cfg(feature = "wal")] // for a rescue
    pub(crate) fn diallers(&self) -> BTreeMap<u64, Vec<String>> {
        self.diallers.lock().clone()
    }

    /// Whether a member of any cluster has dialled this address. The transport itself refuses those that expect another
    /// cluster or member, and counts that. Queries name neither.
    pub(crate) fn is_dialled(&self, transport: &TcpTransport) -> bool {
        let refused = transport.stats().refused;
        let mismatches = [
            Refusal::WrongCluster { ours: 0, theirs: 0 },
            Refusal::WrongMember { expected: 0, actual: 0 },
        ];
        !self.diallers.lock().is_empty()
            || mismatches.iter().any(|refusal| refused.contains_key(refusal.label()))
    }
}

impl Handler for Waiting {
    fn hello(&self, _: u64) -> Bytes {
        Bytes::new()
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        let mut diallers = self.diallers.lock();
        if diallers.len() < MAX_PEERS {
            diallers.insert(peer.id, peer.urls.clone());
        }
        Err(Refusal::Busy)
    }

    fn receive(&self, _: u64, _: Lane, _: Bytes, _: Vec<Bytes>) -> Result<(), FrameFault> {
        Ok(())
    }

    fn receive_snapshot(&self, _: u64, _: Bytes, _: u64, _: &mut dyn Read) -> Result<(), Refusal> {
        Err(Refusal::Busy)
    }

    fn unreachable(&self, _: u64) {}

    fn refused(&self, _: u64, _: &Refusal) {}

    fn members(&self) -> Option<Bytes> {
        None
    }

    fn query(&self, kind: &str, _: Bytes) -> Option<Bytes> {
        self.answers.iter().find(|(known, _)| *known == kind).map(|(_, answer)| answer.clone())
    }
}
