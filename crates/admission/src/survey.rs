//! [`Survey`]: gets the answers that an [`Admission`] judges, over TCP (M9, M13).

use std::time::Duration;

use bytes::Bytes;
use oarlock_core::bootstrap::{Admission, Answer, Decision, Unwelcome};
use oarlock_membership::Cluster;
use oarlock_transport::{Identity, QUERY_MEMBERS, TcpError, TcpOptions, TcpTransport};

use crate::ask::members_in;
use crate::network::{Diallers, Listener, Network, PeerPort, Query, answer_timeout, fixed_answers};
use crate::tcp::{TcpNetwork, TcpPort, block_on};

const LOG_TARGET: &str = "oarlock_raftnode::survey";

/// The query for the cluster that a founder waits to bootstrap. The query for the members cannot serve for this, since
/// a joiner would join the planned cluster, and a member with data would conclude that its data belongs to another
/// cluster.
pub(crate) const QUERY_PLAN: &str = "oarlock.planned";
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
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
        Self { options, timeout: DEFAULT_TIMEOUT, founding_delay: Self::FOUNDING_DELAY }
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
        let surveyor = Surveyor {
            network: &TcpNetwork::new(self.options.clone()),
            port: &TcpPort(bind),
            answer_timeout: answer_timeout(Duration::ZERO),
            timeout: self.timeout,
            founding_delay: self.founding_delay,
        };
        block_on(surveyor.run(admission, None))
    }
}

/// A [`Survey`] on any network.
pub(crate) struct Surveyor<'a> {
    pub(crate) network: &'a dyn Network,
    pub(crate) port: &'a dyn PeerPort,
    pub(crate) answer_timeout: Duration,
    pub(crate) timeout: Duration,
    pub(crate) founding_delay: Duration,
}

impl Surveyor<'_> {
    /// Asks until `admission` has decided. The `listener` holds the port until the member has a plan to announce.
    pub(crate) async fn run(
        &self,
        admission: &mut Admission,
        mut listener: Option<Box<dyn Listener>>,
    ) -> Result<(), SurveyError> {
        let mut is_dialled = false;
        if let Some((id, _)) = admission.planned()
            && admission.peers().is_empty()
            && !self.founding_delay.is_zero()
        {
            let diallers = self.listen().await?;
            check_expected(id, &diallers)?;
            is_dialled = !diallers.is_empty();
        }
        let deadline = self.network.after(self.timeout);
        let mut last_reason = None;
        loop {
            let is_waiting = last_reason.is_some();
            let mut answers = self.answers(admission.peers(), is_waiting).await;
            answers.extend(is_dialled.then_some(Answer::Remembers));
            let Decision::Wait { reason: Some(reason), .. } = admission.decide(&answers)? else {
                return Ok(());
            };
            if self.network.now() >= deadline {
                return Err(reason.into());
            }
            // Without this, the first two founders would wait for each other.
            if !is_waiting && let Some((id, cluster)) = admission.planned() {
                drop(listener.take());
                let plan = fixed_answers(vec![(QUERY_PLAN, cluster.encode().into())]);
                listener = Some(self.port.listen(Identity::new(id, cluster.id()), plan)?);
            }
            if last_reason.as_ref() != Some(&reason) {
                log::warn!(target: LOG_TARGET, "{reason}; waiting for up to {} s", self.timeout.as_secs());
                last_reason = Some(reason);
            }
            self.network.sleep(RETRY_PAUSE).await;
        }
    }

    async fn answers(&self, peers: &[Vec<String>], is_waiting: bool) -> Vec<Answer> {
        let mut plans =
            self.ask(if is_waiting { peers } else { &[] }, QUERY_PLAN).await.into_iter();
        let members = self.ask(peers, QUERY_MEMBERS).await.into_iter();
        let answer = |known: Option<_>| {
            let planned = plans.next().flatten().map_or(Answer::Silent, Answer::Planned);
            known.map_or(planned, Answer::Member)
        };
        members.map(answer).collect()
    }

    /// Sends all peers a query whose answer is a list of members.
    pub(crate) async fn ask(
        &self,
        peers: &[Vec<String>],
        kind: &'static str,
    ) -> Vec<Option<Cluster>> {
        let timeout = self.answer_timeout;
        let query =
            |urls: &Vec<String>| Query { urls: urls.clone(), kind, payload: Bytes::new(), timeout };
        let answers = self.network.ask(peers.iter().map(query).collect()).await;
        answers.into_iter().map(members_in).collect()
    }

    /// Listens until a member of any cluster dials this address, or the founding delay has passed.
    async fn listen(&self) -> Result<Diallers, TcpError> {
        let listener = self.port.listen(Identity::new(1, 0), fixed_answers(Vec::new()))?;
        let delay = self.founding_delay;
        log::info!(
            target: LOG_TARGET,
            "listening for {delay:?} before a new cluster begins, in case an existing one expects a member here"
        );
        let deadline = self.network.after(delay);
        while listener.diallers().is_empty() && self.network.now() < deadline {
            self.network.sleep(POLL_INTERVAL).await;
        }
        Ok(listener.diallers())
    }
}

/// Refuses the founder `id` if a cluster expects another member at its address.
pub(crate) const fn check_expected(id: u64, diallers: &Diallers) -> Result<(), Unwelcome> {
    match diallers.misdirected {
        Some((theirs, expected)) if expected != id => Err(Unwelcome::dialled(theirs, expected)),
        _ => Ok(()),
    }
}
