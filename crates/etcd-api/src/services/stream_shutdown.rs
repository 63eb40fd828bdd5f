//! Ends long-lived streams at a stop, without a leader, or on a member that cannot follow, so that their clients move
//! to another member.

use std::{future::pending, pin::Pin, time::Duration};

use tokio::sync::watch;

use crate::{error::Error, node::Backend};

/// Election timeouts in a row without a leader after which streams that need one end, as in etcd.
const LEADERLESS_TIMEOUTS: u32 = 3;

/// Resolves when a stream has to end, with the error for its client.
pub(super) type Ended = Pin<Box<dyn Future<Output = Error> + Send>>;

/// Tells streams when they have to end. Clones share the signals.
#[derive(Clone, Debug)]
pub(crate) struct StreamShutdown {
    stopping: watch::Receiver<bool>,
    leaderless: watch::Receiver<bool>,
    shedding: watch::Receiver<bool>,
    /// Has a receiver for each [`Cleanup`].
    cleanups: watch::Sender<()>,
}

/// Work that is left when a call has ended. While it exists, a stop waits for it, as for a call.
#[derive(Clone, Debug)]
pub(super) struct Cleanup {
    _counted: watch::Receiver<()>,
}

impl StreamShutdown {
    /// Ends streams when `stopping` is set. Those that need a leader also end if `backend` has none for some time; this
    /// is watched until `stopping` is set or its sender is gone.
    pub(crate) fn new(
        backend: impl Backend,
        election_timeout: Duration,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let (sender, leaderless) = watch::channel(false);
        let mut stop = stopping.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = watch_leader(&backend, election_timeout, &sender) => {}
                _ = stop.wait_for(|stop| *stop) => {}
            }
        });

        Self {
            stopping,
            leaderless,
            shedding: watch::channel(false).1,
            cleanups: watch::Sender::new(()),
        }
    }

    /// Also ends streams while `shedding` is set.
    pub(crate) fn shedding(self, shedding: watch::Receiver<bool>) -> Self {
        Self { shedding, ..self }
    }

    pub(super) fn cleanup(&self) -> Cleanup {
        Cleanup { _counted: self.cleanups.subscribe() }
    }

    /// Resolves when no [`Cleanup`] is left.
    pub(crate) async fn cleaned_up(&self) {
        self.cleanups.closed().await;
    }

    /// Resolves with the error for the client when a stream has to end.
    pub(super) fn ended(&self, requires_leader: bool) -> impl Future<Output = Error> + use<> {
        let Self { mut stopping, mut leaderless, mut shedding, .. } = self.clone();
        async move {
            let is_lost = async {
                if !requires_leader || leaderless.wait_for(|lost| *lost).await.is_err() {
                    pending::<()>().await; // a sender that is gone tells nothing
                }
            };
            tokio::select! {
                _ = stopping.wait_for(|stop| *stop) => Error::Stopped,
                true = async { shedding.wait_for(|sheds| *sheds).await.is_ok() } => Error::CannotFollow,
                () = is_lost => Error::NoLeader,
            }
        }
    }
}

/// Sets `leaderless` while several checks in a row have found no leader. Never returns.
async fn watch_leader(
    backend: &impl Backend,
    election_timeout: Duration,
    leaderless: &watch::Sender<bool>,
) {
    let mut looks = tokio::time::interval(election_timeout);
    looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut without = 0;
    loop {
        looks.tick().await;
        without = if backend.vitals().leader == 0 { without + 1 } else { 0 };
        let is_lost = without >= LEADERLESS_TIMEOUTS;
        leaderless.send_if_modified(|lost| std::mem::replace(lost, is_lost) != is_lost);
    }
}
