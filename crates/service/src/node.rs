//! [`Node`]: a running member of a service.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use oarlock_raftnode::error::{OperationError, WaitError};
use oarlock_raftnode::sessions::Outcome;
use oarlock_raftnode::status::Subscription;
use oarlock_raftnode::{Bytes, NodeHandle, Pending, ReadError};

use crate::codec;
use crate::machine::Shared;
use crate::proposer::Proposer;
use crate::{Call, Ending, Error, Read, Service, Setup, migration};

/// Twice the node's default request timeout, so that a second attempt to open a session fits.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a failed call waits for the reason, while its member is ending.
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer timeouts could overflow a deadline.
const MAX_TIMEOUT: Duration = Duration::from_hours(365 * 24);

/// The [`NodeHandle`] of a service's member.
pub type Handle<S> = NodeHandle<Outcome<Option<<S as Service>::Output>>>;

/// A running member of the service `S`. Any member accepts commands and reads.
///
/// Clones refer to the same member. Dropping the last clone stops the member, and blocks for a moment.
/// [`stop`](Self::stop) does not block, and transfers the leadership first.
#[must_use = "the member stops when its last `Node` is dropped"]
pub struct Node<S: Service> {
    pub(crate) member: Arc<Member<S>>,
    pub(crate) timeout: Duration,
    /// The term of the [`Leadership`](crate::Leadership) that this value comes from.
    pub(crate) fence: Option<u64>,
}

pub(crate) struct Member<S: Service> {
    pub(crate) proposer: Arc<Proposer<S::Output>>,
    shared: Arc<Shared<S>>,
    pub(crate) has_tls: bool,
    is_end_wanted: Arc<AtomicBool>,
}

impl<S: Service> Drop for Member<S> {
    fn drop(&mut self) {
        self.proposer.end(self.proposer.handle.shutdown());
    }
}

impl<S: Service> Node<S> {
    /// Sets up a member whose data is in `dir`, which is created if necessary. The other members reach it at `url`,
    /// such as `http://10.0.0.1:7001`. Start it with [`start`](Setup::start), with [`found`](Setup::found) to bootstrap
    /// a cluster, or with [`join`](Setup::join).
    pub fn at(dir: impl Into<PathBuf>, url: impl Into<String>) -> Setup<S> {
        Setup::new(dir.into(), url.into())
    }

    pub(crate) fn new(
        handle: Handle<S>,
        shared: Arc<Shared<S>>,
        has_tls: bool,
    ) -> Result<Self, Error> {
        let proposer =
            Proposer::start(handle, Arc::clone(&shared.versions), Arc::clone(&shared.difference))
                .map_err(Error::Thread)?;
        let member = Arc::new(Member { proposer, shared, has_tls, is_end_wanted: Arc::default() });
        if member.proposer.handle.status().snapshot_index > 0 {
            migration::forget_first_entry::<S>(&member.proposer.handle);
        }
        migration::drive::<S>(&member.proposer.handle, &member.shared.versions)
            .map_err(Error::Thread)?;
        Ok(Self { member, timeout: DEFAULT_TIMEOUT, fence: None })
    }

    /// Proposes a command, and returns its answer once a majority has it on disk and this member has applied it.
    ///
    /// A command takes effect at most once, and exactly once if it is answered. The member retries it when the leader
    /// changes, and holds it back until all members have its [version](Service::version). The
    /// [timeout](Self::with_timeout) limits both the retries and that wait. Commands that are in progress together take
    /// effect in any order. Dropping the call, as a cancelled handler does, does not withdraw the command.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`] the command may take effect, even after a read has not found it. After an error
    /// that [is definite](Error::is_definite) it never does. New commands are refused at once while 64 MiB of commands
    /// are in progress. Each command counts as its size plus 256 bytes.
    pub fn propose(&self, command: S::Command) -> Call<S::Output> {
        match (self.encoded(&command), self.fence) {
            (Ok(_), None) if self.shared().difference.is_found() => Call::failed(Error::Differs),
            (Ok((data, version)), None) => {
                self.member.proposer.propose(data, version, self.deadline())
            }
            (Ok((data, version)), Some(term)) => self.propose_fenced(term, data, version),
            (Err(error), _) => Call::failed(error),
        }
    }

    /// Reads the state linearizably: `look` sees the effect of every command that any member answered before this call.
    ///
    /// This member applies no command while `look` runs. So keep `look` short, and do not call the member from it. A
    /// nested read can deadlock.
    pub fn read<T, F: FnOnce(&S) -> T>(&self, look: F) -> Read<S, F> {
        let confirmation = self.handle().read_index_by(self.deadline());
        Read { node: self.clone(), confirmation, look: Some(look) }
    }

    /// Reads this member's state without asking the others, and so even without a majority. The state may be outdated
    /// by any amount. Just after a start, it is the state of the last snapshot, or the initial state.
    ///
    /// The call blocks its thread while `apply` runs. If that can take long, keep the call off an executor's threads.
    ///
    /// # Errors
    /// [`Error::Panicked`], if `apply` has left the state half changed; [`Error::Read`] in quarantine;
    /// [`Error::Differs`].
    pub fn read_stale<T>(&self, look: impl FnOnce(&S) -> T) -> Result<T, Error> {
        if self.handle().vitals().is_quarantined {
            return Err(Error::Read(oarlock_raftnode::ReadError::Quarantined)); // it may have diverged (M20)
        }
        self.shared().difference.check()?;
        self.shared().replay.check()?;
        Ok(look(&*self.shared().state.read().map_err(|_| Error::Panicked)?))
    }

    /// Resolves with the first `Some` that `condition` returns for this member's state. `condition` is called at once,
    /// and again after the state has changed, on a thread that all waits of this member share. So keep it short, and do
    /// not call the member from it.
    ///
    /// Several commands may be applied between two calls, so wait for a condition that stays true. The state may be as
    /// outdated as that of [`read_stale`](Self::read_stale), so make the actual decision in a command, such as one that
    /// takes a lock. A member without a majority waits like any other, so a timeout does not show that nothing has
    /// happened. [`ready`](Self::ready) tells such a member.
    ///
    /// ```
    /// # use oarlock_service::{Error, Node, Service};
    /// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// # struct Counter(u64);
    /// # impl Service for Counter { type Command = (); type Output = (); fn apply(&mut self, (): ()) {} }
    /// async fn until_ten(node: &Node<Counter>) -> Result<u64, Error> {
    ///     node.wait_for(|counter| (counter.0 >= 10).then_some(counter.0)).await
    /// }
    /// ```
    ///
    /// # Errors
    /// [`Error::Wait`] after the [timeout](Self::with_timeout); [`Error::Panicked`] if `condition` panics; the reason
    /// for which the member has ended.
    pub fn wait_for<T: Send + 'static>(
        &self,
        mut condition: impl FnMut(&S) -> Option<T> + Send + 'static,
    ) -> Call<T> {
        let shared = Arc::clone(self.shared());
        let fence = self.fence;
        self.shared().waits.add(self.handle(), Some(self.deadline()), move |turn| {
            if let Some(term) = fence.filter(|term| turn.leads_in != Some(*term)) {
                return Some(Err(Error::LeadershipLost { term }));
            }
            if let Err(error) = shared.difference.check() {
                return Some(Err(error));
            }
            let Ok(state) = shared.state.read() else { return Some(Err(Error::Panicked)) };
            condition(&state).map(Ok)
        })
    }

    /// Returns a handle to the same member, whose calls use `timeout`. The default timeout is 15 s.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { member: Arc::clone(&self.member), timeout: timeout.min(MAX_TIMEOUT), ..*self }
    }

    /// Resolves with `Ok` if this member votes, and would answer reads and commands now. It asks a majority, for at
    /// most two election timeouts. Use it for a readiness probe, and before you stop the next member in an upgrade.
    ///
    /// # Errors
    /// [`Error::NotReady`], or the error of a [`read`](Self::read).
    pub fn ready(&self) -> Call<()> {
        self.spawn(|node| {
            node.finish(node.handle().ready(node.timeout))?;
            node.read_stale(|_| ()) // fails if the state differs, or its replay did
        })
    }

    /// The [version](Service::VERSION) of the cluster, as far as this member has applied its log. It is upgraded once
    /// all members run a later version, and programs of a lower one then no longer start.
    #[must_use]
    pub fn cluster_version(&self) -> u32 {
        self.handle().levels().machine
    }

    /// Subscribes to changes of the leader, the members and their connections, and to two alarms:
    /// [`StatesDiffer`](crate::NodeEvent::StatesDiffer) and [`SnapshotFault`](crate::NodeEvent::SnapshotFault).
    pub fn events(&self) -> Subscription {
        self.handle().subscribe()
    }

    /// Stops this member, which stays in the cluster, and can be started again.
    ///
    /// After a command, the member first puts a hash of its state into the log, so that the next start can
    /// [check its replay](Error::Replay). It waits for that for at most an election timeout. A leader then transfers
    /// its leadership.
    pub fn stop(&self) -> Ending {
        self.expect_end();
        let end = self.handle().request_shutdown(2 * self.handle().config().election_timeout());
        Ending { end, is_wanted: Arc::clone(&self.member.is_end_wanted) }
    }

    /// Resolves when this member has stopped, has been removed, or has failed. It has no timeout.
    pub fn until_end(&self) -> Ending {
        Ending { end: self.handle().until_end(), is_wanted: Arc::clone(&self.member.is_end_wanted) }
    }

    /// The underlying `raftnode` handle, for the member list, the leader, the status and maintenance. Propose through
    /// it only what [`encode`](Self::encode) returns, because any other data ends every member. Its `backup` writes the
    /// same bytes as [`Node::backup`].
    #[must_use]
    pub fn handle(&self) -> &Handle<S> {
        &self.member.proposer.handle
    }

    /// Encodes a command for the [handle](Self::handle), for example for
    /// [`propose_in_term`](NodeHandle::propose_in_term).
    ///
    /// # Errors
    /// [`Error::Encoding`]; [`Error::Version`] at once, unless all members have the command's version.
    pub fn encode(&self, command: &S::Command) -> Result<Bytes, Error> {
        self.shared().difference.check()?;
        let (data, version) = self.encoded(command)?;
        if version > self.member.proposer.version() {
            return Err(self.member.proposer.lacks_version(version));
        }
        Ok(data)
    }

    /// The command as an entry's data, and the version that it needs.
    fn encoded(&self, command: &S::Command) -> Result<(Bytes, u32), Error> {
        let lowest = self.shared().renames.version_of::<S>(command);
        codec::encode_command_from::<S>(command, lowest)
            .map_err(|error| Error::Encoding { reason: error.to_string() })
    }

    pub(crate) fn shared(&self) -> &Arc<Shared<S>> {
        &self.member.shared
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// From now on, a removal is no failure.
    pub(crate) fn expect_end(&self) {
        self.member.is_end_wanted.store(true, Ordering::Relaxed);
    }

    /// The reason for which the member has ended, which explains `error` too; otherwise `error`.
    pub(crate) fn or_end(&self, error: Error) -> Error {
        if matches!(error, Error::Read(ReadError::Stopped) | Error::Wait(WaitError::Stopped)) {
            // A node answers its callers first, and publishes its end when it has closed the log.
            let _ = self.handle().until_end().wait_timeout(END_TIMEOUT);
        }
        self.handle().end().map_or(error, Error::ended)
    }

    /// Waits for an operation of the node.
    pub(crate) fn finish(&self, operation: Pending<(), OperationError>) -> Result<(), Error> {
        let error = match operation.wait() {
            Ok(()) => return Ok(()),
            Err(OperationError::Read(error)) => Error::Read(error),
            Err(OperationError::NotReady { reason }) => Error::NotReady { reason },
            Err(OperationError::Members(error)) => Error::Members(error),
            Err(OperationError::NoMember { url }) => Error::NoMember { url },
            Err(OperationError::Majority(error)) => Error::Majority(error),
            Err(OperationError::Thread(error)) => Error::Thread(error),
            Err(_) => Error::Panicked,
        };
        Err(if error.is_definite() { self.or_end(error) } else { error })
    }

    /// Runs `work` on a thread of its own, which keeps the member running meanwhile.
    pub(crate) fn spawn(
        &self,
        work: impl FnOnce(&Self) -> Result<(), Error> + Send + 'static,
    ) -> Call<()> {
        let node = self.clone();
        Call::spawn(move || work(&node))
    }
}

impl<S: Service> Clone for Node<S> {
    fn clone(&self) -> Self {
        self.with_timeout(self.timeout)
    }
}

impl<S: Service> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Node").field(self.handle()).finish()
    }
}
