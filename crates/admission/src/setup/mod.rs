//! The ways in which a member with a log on disk enters its cluster: it joins or founds, is rescued, or repairs itself.
//!
//! An [`Applicant`] asks, and the [`JoinHandler`] of a running member answers. This module promises no stable API.

use std::cell::Cell;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

pub use oarlock_core::driver::admission::supported_levels;
use oarlock_membership::{Levels, same_url};
use oarlock_transport::{Identity, TcpError, TcpTransport};

mod error;
pub use error::{SetupError, remedy_for_store};

mod files;

mod handler;
pub use handler::{JoinHandler, JoinRules, Replacement, Sponsor};

mod join;

mod marker;
pub use marker::RescueMarker;

mod peers;
pub use peers::{Application, Asker};

mod repair;
pub use repair::{DataDir, Repair, SET_ASIDE};

mod replay;
pub use replay::NoState;

mod rescue;
pub use rescue::{RescueNeed, Survivor};

mod snapshots;
pub use snapshots::{has_only_snapshots, set_snapshots_aside};

mod start;

const LOG_TARGET: &str = "oarlock_raftnode::setup";

/// Creates a transport at a member's own address.
pub type Bind<'a> = Box<dyn Fn(Identity) -> Result<TcpTransport, TcpError> + 'a>;

/// A member that does not run yet.
pub struct Applicant<'a> {
    /// The directory of its log and its snapshots.
    pub dir: PathBuf,
    /// Its peer URLs. There is at least one.
    pub urls: Vec<String>,
    /// The levels that its program reads.
    pub reads: Levels,
    /// Sends its queries.
    pub asker: Asker,
    /// Lets it answer other members while it waits.
    pub bind: Bind<'a>,
    /// How long it listens before it founds a cluster, or is rescued.
    pub founding_delay: Duration,
    /// How long it waits for the others; `None` for the default of each call.
    pub timeout: Option<Duration>,
    /// Whether it replaces a member that has run at its URL.
    pub replaces: bool,
    /// Set once it has asked for such a replacement.
    pub is_replacement: Cell<bool>,
}

impl Applicant<'_> {
    fn url(&self) -> String {
        self.urls.first().cloned().unwrap_or_default()
    }

    fn is_own(&self, url: &str) -> bool {
        self.urls.iter().any(|own| same_url(own, url))
    }
}

impl fmt::Debug for Applicant<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Applicant")
            .field("dir", &self.dir)
            .field("urls", &self.urls)
            .finish_non_exhaustive()
    }
}
