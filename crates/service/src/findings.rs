//! What the node finds out about the state: that it differs from the majority's or the leader's (V13), or from the one
//! before the start (V14).

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use oarlock_raftnode::ApplyError;
use oarlock_raftnode::service::{Hashing, ServiceState, SteadinessTest};

use crate::machine::Shared;
use crate::{Error, Service, codec};

/// The empty file in a member's directory by which the finding survives a restart and a snapshot.
const DIFFERS: &str = "differs";

/// Whether this member's state was found to be different.
pub(crate) struct Difference {
    dir: PathBuf,
    /// Whether a majority has named it. The file [`DIFFERS`] says the same.
    is_named: AtomicBool,
    /// Whether it is not the present leader's, and no majority agrees.
    is_from_leader: AtomicBool,
}

impl Difference {
    pub(crate) fn of(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            is_named: dir.join(DIFFERS).exists().into(),
            is_from_leader: false.into(),
        }
    }

    pub(crate) fn is_found(&self) -> bool {
        self.is_named.load(SeqCst) || self.is_from_leader.load(SeqCst)
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.is_found() { Err(Error::Differs) } else { Ok(()) }
    }

    fn store(&self, is_found: bool) -> io::Result<()> {
        let path = self.dir.join(DIFFERS);
        if is_found { File::create(path)?.sync_all() } else { fs::remove_file(path) }?;
        File::open(&self.dir)?.sync_all()
    }
}

/// The entries that concern the check of this start's replay.
#[derive(Default)]
pub(crate) struct ReplayGuard {
    /// See [`Setup::accept_replay`](crate::Setup::accept_replay).
    pub(crate) accepted: OnceLock<u64>,
    /// Where the check takes place, if the replay gets there without a leader.
    pub(crate) checked: OnceLock<u64>,
    /// Where the replay has built another state.
    pub(crate) differs: OnceLock<u64>,
}

impl ReplayGuard {
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.differs.get() {
            Some(&index) if self.accepted.get() != Some(&index) => Err(Error::Replay { index }),
            _ => Ok(()),
        }
    }
}

impl<S: Service> ServiceState for Shared<S> {
    /// Members of different versions have different types, so only those at the cluster's version are compared (V10).
    /// The answers that sessions keep are left out: their bytes depend on the version, and on the order of hash maps.
    fn hashing(&self) -> Option<Hashing> {
        if self.versions.level() != S::VERSION {
            return None;
        }
        if self.clone_check.may_load_change() {
            return None; // no replay could reach this hash
        }

        let state = self.state.read().ok()?;
        if S::CLONE_IS_SHALLOW {
            let state = state.clone();
            return Some(Box::new(move || codec::hashes(&state).ok()));
        }
        let mut known = self.hashes.lock();
        let hashes = known.or_else(|| codec::hashes(&*state).ok());
        *known = hashes;
        Some(Box::new(move || hashes))
    }

    fn steadiness_test(&self) -> SteadinessTest {
        match self.state.read() {
            Ok(state) => codec::steady::test_of(&*state),
            Err(_) => Box::new(|_| false),
        }
    }

    fn may_snapshot(&self) -> bool {
        let is_held = self.renames.holds_snapshots::<S>(&self.versions);
        if is_held && self.warnings.as_ref().is_some_and(|it| !it.has_named_hold.swap(true, SeqCst))
        {
            log::warn!(
                "this member takes no snapshot until the cluster has version {}, because it cannot tell whether the \
                 earlier program would read all fields. Its log grows meanwhile, so finish the upgrade, or roll back",
                S::VERSION
            );
        }
        !is_held
    }

    fn expect_replay_check(&self, index: u64) {
        self.replay.checked.get_or_init(|| index);
    }

    fn replay_differs(&self, index: u64) -> Result<(), ApplyError> {
        self.replay.differs.get_or_init(|| index);
        self.replay.check().map_err(|refusal| refusal.to_string())?;

        log::warn!(
            "the replay has built another state at entry {index}, which `accept_replay` makes final"
        );
        self.versions.want_snapshot();
        Ok(())
    }

    fn differs(&self) -> bool {
        self.difference.is_named.load(SeqCst)
    }

    fn set_differs(&self, differs: bool) {
        if self.differs() == differs {
            return;
        }

        if let Err(error) = self.difference.store(differs) {
            log::error!("cannot change the file {DIFFERS} in {}: {error}", self.dir.display());
        }
        self.difference.is_named.store(differs, SeqCst);
        self.waits.wake();

        if differs {
            log::error!("{}", Error::Differs);
        } else {
            log::warn!("this member has the state of the majority again, and serves");
        }
    }

    fn set_differs_from_leader(&self, differs: bool) {
        self.difference.is_from_leader.store(differs, SeqCst);
        self.waits.wake();

        if differs {
            log::error!("{}", Error::Differs);
        } else {
            log::warn!("this member is no longer known to differ from its leader");
        }
    }
}
