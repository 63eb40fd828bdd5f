//! What a node knows of a service's state, and how it finds that this state differs from the others' (V13).
//!
//! A mismatch alone proves nothing, because equal states may have different hashes. So a member that is named asks for
//! another comparison at once, and tests whether its hash at that entry is steady.
//!
//! A comparison *names* a member whose hash differs from that of the majority, or from the leader's if no majority
//! agrees. A hash is *steady* if the state gives it again each time that it is decoded. A *suspicion* lasts from the
//! first mismatch until the member agrees again, or is named for a steady hash. The latter is a *finding*.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use oarlock_core::ApplyError;
use oarlock_core::driver::Hashes;
use parking_lot::Mutex;

/// Computes the hashes of a state as it was. `None` if it has none.
pub type Hashing = Box<dyn FnOnce() -> Option<Hashes> + Send>;

/// Tests whether a state as it was has this hash without order, however often it is decoded.
pub type SteadinessTest = Box<dyn Fn(u64) -> bool + Send>;

/// The state of `oarlock-service`. The methods that look at it are called between two entries.
pub trait ServiceState: Send + Sync {
    /// Takes the place of [`StateMachine::fingerprint`](crate::StateMachine::fingerprint).
    fn hashing(&self) -> Option<Hashing>;

    /// Prepares the test, which may take long.
    fn steadiness_test(&self) -> SteadinessTest;

    /// Whether a snapshot may replace the log now.
    fn may_snapshot(&self) -> bool;

    /// The replay will be checked at this entry, which is known to be committed.
    fn expect_replay_check(&self, index: u64);

    /// The replay has built another state at this entry.
    ///
    /// # Errors
    /// The reason with which the node ends, unless the program accepts that.
    fn replay_differs(&self, index: u64) -> Result<(), ApplyError>;

    /// Whether the state was found to differ from the majority's, also before this start.
    fn differs(&self) -> bool;

    /// Records that finding, or its end.
    fn set_differs(&self, differs: bool);

    /// Notes that the state differs from the leader's where no majority agrees, or that this finding has ended.
    fn set_differs_from_leader(&self, differs: bool);
}

/// The node's side of a service.
pub(crate) struct ServiceWatch {
    /// Weak, so that a handle of an ended node does not keep the state in memory.
    state: Weak<dyn ServiceState>,
    /// Whether a command was applied since the last comparison began.
    pub(crate) has_uncompared_command: AtomicBool,
    /// The index at which the last run of commands since the start began. No comparison lies within a run.
    last_command: AtomicU64,
    /// The last comparison for which this member's answer was applied, or for which it has no hash.
    settled_hash: AtomicU64,
    /// Whether this member needs a comparison before the next regular one.
    pub(crate) wants_comparison: AtomicBool,
    /// Whether a test has failed. Such a state is tested again and again, and would pass one test by chance.
    was_unsteady: AtomicBool,
    // A finding needs a verdict and a test's result, which arrive in either order.
    inquiry: Mutex<Inquiry>,
}

/// Whose state decides a comparison. The verdict of a majority outranks a leader's.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Authority {
    Leader { term: u64 },
    Majority,
}

#[derive(Default)]
struct Inquiry {
    suspicion: Suspicion,
    /// This member's term. The verdict of an earlier leader counts for nothing.
    term: u64,
    /// Whether the state was found to differ from that of this term's leader.
    differs_from_leader: bool,
}

impl Inquiry {
    fn is_in_force(&self, authority: Authority) -> bool {
        authority >= Authority::Leader { term: self.term }
    }

    fn set_differs_from_leader(&mut self, state: &dyn ServiceState, differs: bool) {
        if std::mem::replace(&mut self.differs_from_leader, differs) != differs {
            state.set_differs_from_leader(differs);
        }
    }

    /// Makes a finding once the hash is steady, and was named.
    fn conclude(&mut self, state: &dyn ServiceState) {
        if let Suspicion::Tested { is_steady: Some(true), named_by: Some(authority), .. } =
            self.suspicion
            && self.is_in_force(authority)
        {
            self.suspicion = Suspicion::None;
            match authority {
                Authority::Majority => state.set_differs(true),
                Authority::Leader { .. } => self.set_differs_from_leader(state, true),
            }
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Suspicion {
    #[default]
    None,
    /// The member was named, and tests its hash at the next comparison.
    Named,
    /// The hash at the comparison `index` is tested. The verdict on it, or on a comparison that has overtaken it, may
    /// come before or after the result.
    Tested { index: u64, is_steady: Option<bool>, named_by: Option<Authority> },
}

impl ServiceWatch {
    pub(crate) fn new(state: &Arc<dyn ServiceState>, is_first_start: bool) -> Self {
        if is_first_start {
            state.set_differs(false); // the finding is that of a member which a repair has replaced
        }
        Self {
            state: Arc::downgrade(state),
            has_uncompared_command: AtomicBool::new(false),
            last_command: AtomicU64::new(0),
            settled_hash: AtomicU64::new(0),
            wants_comparison: AtomicBool::new(state.differs()), // its replay may have mended it
            was_unsteady: AtomicBool::new(false),
            inquiry: Mutex::default(),
        }
    }

    pub(crate) fn state(&self) -> Option<Arc<dyn ServiceState>> {
        self.state.upgrade()
    }

    /// Whether this member's state decides if it leads, and no majority agrees: only until a majority names it.
    pub(crate) fn may_decide(&self) -> bool {
        self.state().is_some_and(|state| !state.differs())
    }

    pub(crate) fn note_command(&self, index: u64) {
        self.has_uncompared_command.store(true, Ordering::Relaxed);
        self.last_command.store(index, Ordering::Relaxed);
    }

    pub(crate) fn last_command(&self) -> u64 {
        self.last_command.load(Ordering::Relaxed)
    }

    /// The log holds this member's hash at the comparison `at`, or there is none to wait for.
    pub(crate) fn settle_hash(&self, at: u64) {
        self.settled_hash.fetch_max(at, Ordering::Relaxed);
    }

    /// Whether no hash of this member covers the entry `index` yet.
    pub(crate) fn lacks_hash(&self, index: u64) -> bool {
        self.settled_hash.load(Ordering::Relaxed) < index
    }

    /// Begins to test the hash at the comparison `at`, if a test is due.
    pub(crate) fn begin_test(&self, at: u64) -> Option<SteadinessTest> {
        let state = self.state()?;
        let mut inquiry = self.inquiry.lock();
        (inquiry.suspicion == Suspicion::Named).then(|| {
            inquiry.suspicion = Suspicion::Tested { index: at, is_steady: None, named_by: None };
            drop(inquiry); // the state is encoded next

            let test = state.steadiness_test();
            let rounds = if self.was_unsteady.load(Ordering::Relaxed) { 3 } else { 1 };
            Box::new(move |hash| (0..rounds).all(|_| test(hash))) as SteadinessTest
        })
    }

    /// This member has not taken part in a comparison.
    pub(crate) fn note_missed_comparison(&self) {
        self.wants_comparison
            .fetch_or(self.inquiry.lock().suspicion == Suspicion::Named, Ordering::Relaxed);
    }

    pub(crate) fn end_test(&self, at: u64, result: bool) {
        let Some(state) = self.state() else { return };
        let mut inquiry = self.inquiry.lock();
        if let Suspicion::Tested { index, is_steady, .. } = &mut inquiry.suspicion
            && *index == at
        {
            *is_steady = Some(result);
            self.was_unsteady.fetch_or(!result, Ordering::Relaxed);
            inquiry.conclude(&*state);
        }
    }

    /// Takes the verdict of the comparison `at`: whether this member has the state of the `authority`.
    pub(crate) fn judge(&self, at: u64, authority: Authority, agrees: bool) {
        let Some(state) = self.state() else { return };
        let mut inquiry = self.inquiry.lock();
        let is_by_majority = authority == Authority::Majority;
        // The verdict of an earlier term's leader is ignored. That of a majority always counts.
        if !inquiry.is_in_force(authority) {
            return;
        }
        // Any agreement ends the suspicion, but only a majority can lift the finding of a majority.
        if agrees {
            inquiry.suspicion = Suspicion::None;
            inquiry.set_differs_from_leader(&*state, false);
            if is_by_majority {
                state.set_differs(false);
            }
            return;
        }
        // A finding of the same or a higher authority exists already.
        if state.differs() || inquiry.differs_from_leader && !is_by_majority {
            return;
        }

        // Only the first mismatch requests a comparison. After a failed test, the next test waits for a regular one.
        match &mut inquiry.suspicion {
            Suspicion::Named => {}
            Suspicion::Tested { index, is_steady: Some(false), .. } if *index < at => {
                inquiry.suspicion = Suspicion::Named;
            }
            Suspicion::Tested { index, named_by, .. } if *index <= at => {
                *named_by = Some(authority).max(*named_by);
            }
            Suspicion::Tested { .. } => {}
            Suspicion::None => {
                inquiry.suspicion = Suspicion::Named;
                self.wants_comparison.store(true, Ordering::Relaxed);
            }
        }
        inquiry.conclude(&*state);
    }

    /// Ends the finding of an earlier term's leader. The next leader's first comparison can renew it.
    ///
    /// The node's thread calls this in each pass. It leaves the work to a later pass while another thread stores a
    /// finding (O12).
    pub(crate) fn follow_term(&self, term: u64) {
        let Some(mut inquiry) = self.inquiry.try_lock().filter(|inquiry| inquiry.term < term)
        else {
            return;
        };
        inquiry.term = term;

        if inquiry.differs_from_leader
            && let Some(state) = self.state()
        {
            inquiry.suspicion = Suspicion::Named;
            inquiry.set_differs_from_leader(&*state, false);
        }
    }
}

#[cfg(test)]
mod tests;
