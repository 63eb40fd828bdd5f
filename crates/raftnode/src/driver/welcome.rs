//! Asks the other members, while the node runs, whether this one still belongs to the cluster.
//!
//! The transport refuses the same peers anyway. This ends the member with a clear error, instead of letting it wait for
//! ever (M1).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use oarlock_membership::{Cluster, same_url, same_urls};
use oarlock_transport::{QUERY_MEMBERS, QueryError, Transport};

use super::events::Control;
use super::shared::Shared;
use crate::bootstrap::{
    Place, Recovered, Unwelcome, ask_all, check_birth, check_max_learners, check_welcome,
};

/// How long one member may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two rounds of questions, at first and at most.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

/// The questions, and the members to ask.
#[derive(Debug)]
pub(super) struct Welcome {
    cluster_id: u64,
    others: Vec<(u64, Vec<String>)>,
}

impl Welcome {
    pub(super) fn of(recovered: &Recovered, shared: &Shared) -> Self {
        let Shared { claimed, moves, .. } = shared;
        let is_claimed = |url: &String| claimed.iter().any(|claimed| same_url(url, claimed));
        let is_own = |urls: &[String]| urls.iter().any(is_claimed);
        let others = recovered.others().filter(|member| !is_own(&member.peer_urls));
        let others = others.map(|member| (member.id, moves.urls_to_dial(member))).collect();
        Self { cluster_id: recovered.cluster.id(), others }
    }

    /// Asks on a new thread, repeatedly until a member answers or the node has ended.
    pub(super) fn ask(self, shared: Arc<Shared>) -> io::Result<()> {
        if self.others.is_empty() {
            return Ok(());
        }
        let ask = move || {
            if let Err(reason) = self.wait_for_answer(&shared) {
                shared.inbox.control(Control::Unwelcome(reason));
            }
        };
        thread::Builder::new().name("oarlock-welcome".into()).spawn(ask).map(drop)
    }

    fn wait_for_answer(&self, shared: &Shared) -> Result<(), Unwelcome> {
        let Some(transport) = shared.transport.get() else { return Ok(()) };
        let (mut pause, longest) = RETRY_PAUSES;
        loop {
            let unsupported = AtomicBool::new(false);
            let answers = ask_all(&self.others, |(id, urls)| {
                let answer = transport.query(*id, urls, QUERY_MEMBERS, Bytes::new(), QUERY_TIMEOUT);
                if matches!(answer, Err(QueryError::Unsupported)) {
                    unsupported.store(true, Ordering::Relaxed);
                }
                answer
            });
            if unsupported.into_inner() {
                return Ok(());
            }
            if answers.iter().any(Option::is_some) {
                check_birth(shared.id, self.cluster_id, shared.birth, &answers)?;
                let (cluster_id, id) = (self.cluster_id, shared.id);
                check_welcome(
                    Place { cluster_id, id, claimed: claimed(shared, &answers) },
                    &answers,
                )?;
                return check_max_learners(shared.cluster().max_learners(), &answers);
            }
            if shared.wait(Some(pause), |published| published.end.clone()).is_some() {
                return Ok(());
            }
            pause = longest.min(2 * pause);
        }
    }
}

/// The URLs that no other member may have: those of the configuration, unless this member is said to have moved to
/// them. The log may then still list them for a member that has moved as well (M8).
fn claimed<'a>(shared: &'a Shared, answers: &[Option<Cluster>]) -> &'a [String] {
    let mut listed = answers.iter().flatten().filter_map(|known| known.member(shared.id));
    let has_moved = listed.any(|own| same_urls(&shared.moves.new_urls(own), &shared.claimed));
    if has_moved { &[] } else { &shared.claimed }
}
