//! [`Survey`]: gets the answers that an [`Admission`] judges, over TCP (M9, M13).

use std::time::Duration;

use crate::Admission;
use oarlock_core::Config;
use oarlock_core::bootstrap::Unwelcome;
use oarlock_transport::{Identity, TcpError, TcpOptions, TcpTransport};

use crate::ask::Asker;
use crate::bootstrap;
use crate::log;
use crate::network::answer_timeout;
use crate::rounds::{LOG_TARGET, Rounds};
use crate::tcp::{TcpNetwork, TcpPort, block_on};

pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Queries a starting member's peers until its [`Admission`] has decided whether the member may start. `NodeSetup` does
/// that by itself. Use [`Admission::bootstrap`] only if the log is not
/// [initialised](oarlock_core::bootstrap::is_initialised), because it refuses a member that has run. Bind the node's
/// own transport afterwards.
///
/// **It asks only members that use [`TcpTransport`].** Peers with another protocol count as silent. With a transport of
/// your own, keep [`Config::founding_delay`], during which the node itself listens. Otherwise that delay may be zero
/// after a survey.
///
/// ```no_run
/// use oarlock_raftnode::bootstrap::{Admission, Boot, Survey};
/// use oarlock_raftnode::{membership::Cluster, transport::{TcpOptions, TcpTransport}};
/// let cluster = Cluster::from_initial("token", &[("a", ["http://10.0.0.1:2380"])])?;
/// let id = cluster.member_by_name("a").expect("listed").id;
/// let bind = |identity| TcpTransport::bind(identity, "10.0.0.1:2380", TcpOptions::new());
/// Survey::new(TcpOptions::new()).run(&mut Admission::bootstrap(id, &cluster), bind)?;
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
    pub const FOUNDING_DELAY: Duration = Config::DEFAULT_FOUNDING_DELAY;

    /// A survey that asks with these options, such as certificates for `https` URLs.
    pub const fn new(options: TcpOptions) -> Self {
        Self { options, timeout: DEFAULT_TIMEOUT, founding_delay: Self::FOUNDING_DELAY }
    }

    /// How long an initial member waits for the other initial members to leave another cluster. Defaults to 10 s.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// How long a founder listens before it bootstraps. If it has lost its directory, it does not know the members that
    /// were added later, but those dial it. Zero skips that guard.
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
        let network = &TcpNetwork::new(self.options.clone());
        let port = TcpPort(bind);
        let asker = Asker { network, timeout: answer_timeout(Duration::ZERO) };
        let delay = self.founding_delay;
        let rounds = Rounds::new(asker, &port, self.timeout).surveying(admission, delay);
        block_on(rounds.run(async |evidence, _| {
            bootstrap::decide(admission, &evidence, delay, SurveyError::Unwelcome)
        }))
    }
}

impl Rounds<'_> {
    /// The rounds for an `admission` with this founding `delay`.
    pub(crate) fn surveying(mut self, admission: &Admission, delay: Duration) -> Self {
        self.urls = admission.peers().concat();
        let Some((id, cluster)) = admission.planned() else { return self };
        if !delay.is_zero() {
            log::info!(
                target: LOG_TARGET,
                "listening for {delay:?} before a new cluster begins, in case an existing one expects a member here"
            );
        }
        if delay.is_zero() && self.urls.is_empty() { self } else { self.planning(id, cluster) }
    }
}
