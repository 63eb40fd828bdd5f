//! The one loop in which a member without a node asks its peers, and answers them meanwhile.
//!
//! Each round collects the same [`Evidence`]. A bootstrap, a join, a repair and a rescue differ in what they decide
//! from it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::Answer;
use bytes::Bytes;
use oarlock_core::util::ids::random_id;
use oarlock_membership::{Cluster, same_url};
use oarlock_transport::{Identity, QUERY_MEMBERS, QueryError, TcpError};

use crate::ask::{Asker, Reply, as_cluster};
use crate::log;
use crate::network::{Diallers, PeerPort, Responder};

pub(crate) const LOG_TARGET: &str = "oarlock_raftnode::setup";

/// Asks for the cluster that a member waits to bootstrap; a joiner answers with cluster 0. The query for the members
/// cannot serve for this, since a joiner would join the planned cluster.
pub(crate) const QUERY_PLAN: &str = "oarlock.planned";
/// Asks where a member's log ends. Only a member that waits for its rescue or its repair sends a payload.
pub(crate) const QUERY_LOG_END: &str = "oarlock.log-end";
/// Asks a member that waits to be admitted for a random number, by which it recognizes itself.
const QUERY_NONCE: &str = "oarlock.nonce";

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A shorter wait is not logged: a peer may be between two steps of its own start.
const BRIEF_WAIT: Duration = Duration::from_secs(1);
/// A shorter wait is usual while members start, and is no reason for a warning.
const USUAL_WAIT: Duration = Duration::from_secs(10);

/// The settings of the loop.
pub(crate) struct Rounds<'a> {
    pub(crate) asker: Asker<'a>,
    pub(crate) port: &'a dyn PeerPort,
    /// The URLs to ask.
    pub(crate) urls: Vec<String>,
    /// The identity with which the member listens; `None` leaves the port closed.
    pub(crate) identity: Option<Identity>,
    /// The member's fixed answers, by the kinds of the queries.
    pub(crate) answers: Vec<(&'static str, Bytes)>,
    /// If the member has a log: the payload of its [`QUERY_LOG_END`], and its responder for that query.
    pub(crate) log: Option<(Bytes, Responder)>,
    /// Whether a peer's answer shows that it has no data to remember, should it fall silent.
    pub(crate) is_blank: fn(&Peer) -> bool,
    pub(crate) timeout: Duration,
}

/// What one round has shown.
pub(crate) struct Evidence {
    pub(crate) peers: Vec<Peer>,
    /// The last answers of the peers that have fallen silent since. Their data is still there.
    pub(crate) departed: Vec<Peer>,
    /// The URLs of other members at which a joiner has reached itself, as at `localhost`.
    #[cfg_attr(not(feature = "wal"), expect(dead_code, reason = "only `setup` joins"))]
    pub(crate) leading_here: Vec<String>,
    /// The members that dialled before the queries, so that their answers are newer than their dials.
    pub(crate) diallers: Diallers,
    /// How long the member had listened by then.
    pub(crate) listened: Duration,
    /// The value of `listened` when a member that waits for its rescue or its repair last asked this one, unless that
    /// may be one of the peers.
    pub(crate) survivor_asked: Option<Duration>,
    /// Whether a process accepts connections without answering, as a server does while it reads its log. After
    /// [`Asker::silence_timeout`] it counts as silent.
    pub(crate) is_peer_busy: bool,
}

/// The answers at one URL.
pub(crate) struct Peer {
    pub(crate) url: String,
    /// The cluster that the process runs or plans. It is [`Answer::Silent`] if the process names none.
    pub(crate) answer: Result<Answer, QueryError>,
    pub(crate) log_end: Option<Bytes>,
}

/// What follows a round that has not refused the member.
pub(crate) enum Next<T, E> {
    Done(T),
    /// Another round, whatever the timeout is.
    Listen,
    /// Another round. The text is logged, and the error is returned once the timeout has passed.
    Wait(String, E),
    /// Another round. The text is logged, and the timeout begins anew.
    #[cfg_attr(not(feature = "wal"), expect(dead_code, reason = "only `setup` awaits founders"))]
    WaitWithoutEnd(String),
}

impl<'a> Rounds<'a> {
    /// Rounds in which the member does not listen.
    pub(crate) fn new(asker: Asker<'a>, port: &'a dyn PeerPort, timeout: Duration) -> Self {
        Self {
            asker,
            port,
            urls: Vec::new(),
            identity: None,
            answers: Vec::new(),
            log: None,
            is_blank: |_| false,
            timeout,
        }
    }

    /// Lets the member listen as `id`, and announce that it plans `cluster`.
    pub(crate) fn planning(mut self, id: u64, cluster: &Cluster) -> Self {
        self.identity = Some(Identity::new(id, cluster.id()));
        self.answers.push((QUERY_PLAN, cluster.encode().into()));
        self
    }

    /// Asks until `decide` has a result. It may add URLs to ask.
    pub(crate) async fn run<T, E: From<TcpError>>(
        mut self,
        mut decide: impl AsyncFnMut(Evidence, &mut Vec<String>) -> Result<Next<T, E>, E>,
    ) -> Result<T, E> {
        let network = self.asker.network;
        let is_asked = Arc::new(AtomicBool::new(false));
        let is_joining = self.identity.as_ref().is_some_and(|identity| identity.cluster == 0);
        let nonce = is_joining.then(|| encoded(random_id()));
        self.answers.extend(nonce.clone().map(|nonce| (QUERY_NONCE, nonce)));
        let listener = match self.identity.take() {
            Some(identity) => Some(self.port.listen(identity, self.responder(&is_asked))?),
            None => None,
        };

        let began = network.now();
        let mut survivor_asked = None;
        let mut last_answers = BTreeMap::new();
        let mut waits_since = began;
        let mut timeout_began = began;
        let mut logged: Option<(String, bool)> = None;
        loop {
            let listened = network.now().saturating_sub(began);
            let diallers = listener.as_ref().map(|port| port.diallers()).unwrap_or_default();
            let peers = self.ask().await;
            let leading_here = self.urls_answering(nonce.as_ref(), &peers).await;
            if is_asked.swap(false, Ordering::Relaxed) {
                survivor_asked = Some(listened);
            }

            let departed = self.track_departures(&peers, &mut last_answers);
            if last_answers.values().any(Peer::has_only_log) {
                survivor_asked = None;
            }

            let is_peer_busy = listened < self.asker.silence_timeout()
                && peers.iter().any(|peer| matches!(peer.answer, Err(QueryError::Broken { .. })));
            let evidence = Evidence {
                peers,
                departed,
                leading_here,
                diallers,
                listened,
                survivor_asked,
                is_peer_busy,
            };
            let next = decide(evidence, &mut self.urls).await?;

            let left = timeout_began.saturating_add(self.timeout).saturating_sub(network.now());
            let wait = match next {
                Next::Done(result) => return Ok(result),
                Next::Listen => {
                    waits_since = network.now();
                    None
                }
                Next::Wait(_, error) if left.is_zero() => return Err(error),
                Next::Wait(reason, _) => Some((reason, Some(left))),
                Next::WaitWithoutEnd(reason) => {
                    timeout_began = network.now();
                    Some((reason, None))
                }
            };

            if let Some((reason, left)) = wait.filter(|_| network.now() >= waits_since + BRIEF_WAIT)
            {
                let is_long = listened > USUAL_WAIT;
                let is_new = logged
                    .as_ref()
                    .is_none_or(|(before, was_long)| *before != reason || *was_long != is_long);
                if is_new {
                    log_wait(&reason, is_long, left);
                }
                logged = Some((reason, is_long));
            }
            network.sleep(RETRY_PAUSE).await;
        }
    }

    /// The URLs of the joiners among `peers` that answer with this member's own `nonce`.
    async fn urls_answering(&self, nonce: Option<&Bytes>, peers: &[Peer]) -> Vec<String> {
        let joiners = peers.iter().filter(|peer| peer.waits_to_join());
        let urls: Vec<_> = joiners.map(|peer| peer.url.clone()).collect();
        if nonce.is_none() || urls.is_empty() {
            return Vec::new();
        }

        let replies = self.asker.ask_each(&urls, QUERY_NONCE, Bytes::new()).await;
        let is_own = |reply: &Reply| reply.as_ref().is_ok_and(|theirs| theirs.as_ref() == nonce);
        urls.into_iter()
            .zip(replies)
            .filter(|(_, reply)| is_own(reply))
            .map(|(url, _)| url)
            .collect()
    }

    /// Updates the last answers, by URL, with those of this round. Returns those of the peers that are silent now.
    fn track_departures(
        &self,
        peers: &[Peer],
        last_answers: &mut BTreeMap<String, Peer>,
    ) -> Vec<Peer> {
        let mut departed = Vec::new();
        for peer in peers {
            let Some(answered) = peer.with_answer() else {
                departed.extend(last_answers.get(&peer.url).and_then(Peer::with_answer));
                continue;
            };
            if (self.is_blank)(peer) {
                last_answers.remove(&peer.url);
            } else {
                last_answers.insert(peer.url.clone(), answered);
            }
        }
        departed
    }

    fn responder(&self, is_asked: &Arc<AtomicBool>) -> Responder {
        let answers = self.answers.clone();
        let log = self.log.clone();
        let is_asked = Arc::clone(is_asked);
        Arc::new(move |kind, payload| {
            if kind != QUERY_LOG_END {
                let (_, answer) = answers.iter().find(|(known, _)| *known == kind)?;
                return Some(answer.clone());
            }
            is_asked.fetch_or(!payload.is_empty(), Ordering::Relaxed);
            log.as_ref().and_then(|(_, responder)| responder(kind, payload))
        })
    }

    async fn ask(&self) -> Vec<Peer> {
        let Self { asker, urls, log, .. } = self;
        let request = log.as_ref().map(|(request, _)| request.clone()).unwrap_or_default();
        let ends = asker.ask_each(urls, QUERY_LOG_END, request).await;
        let is_running = ends.iter().map(Result::is_ok);
        let lists = asker.follow_up(urls.iter().zip(is_running), QUERY_MEMBERS).await;
        let has_no_node = ends.iter().zip(&lists).map(|both| matches!(both, (Ok(_), Ok(None))));
        let plans = asker.follow_up(urls.iter().zip(has_no_node), QUERY_PLAN).await;

        let mut peers = Vec::new();
        for (((url, end), list), plan) in urls.iter().zip(ends).zip(lists).zip(plans) {
            let log_end = end.as_ref().ok().cloned().flatten();
            let answer = end.and_then(|_| answer_of(list, plan));
            peers.push(Peer { url: url.clone(), answer, log_end });
        }
        peers
    }
}

/// The answer to [`QUERY_NONCE`].
fn encoded(nonce: u64) -> Bytes {
    nonce.to_string().into()
}

fn log_wait(reason: &str, is_long: bool, left: Option<Duration>) {
    let line = match left {
        Some(left) => format!("{reason}; trying again for {} s", left.as_secs_f64().ceil()),
        None => reason.to_owned(),
    };
    if is_long {
        log::warn!(target: LOG_TARGET, "{line}");
    } else {
        log::info!(target: LOG_TARGET, "{line}");
    }
}

fn answer_of(list: Reply, plan: Reply) -> Result<Answer, QueryError> {
    Ok(match as_cluster(list)?.filter(|cluster| cluster.members().len() > 0) {
        Some(cluster) => Answer::Member(cluster),
        None => as_cluster(plan)?.map_or(Answer::Silent, Answer::Planned),
    })
}

impl Evidence {
    /// The clusters that the peers run.
    pub(crate) fn clusters(&self) -> impl Iterator<Item = &Cluster> {
        self.peers.iter().filter_map(Peer::cluster)
    }

    /// The cluster that the member with these `urls` runs, or waits to bootstrap.
    pub(crate) fn answer_at(&self, urls: &[String]) -> Answer {
        let peers = self.peers.iter().filter(|peer| peer.is_at(urls));
        let mut answers = peers.flat_map(|peer| &peer.answer);
        answers.find(|answer| !is_joiner(answer)).cloned().unwrap_or(Answer::Silent)
    }
}

fn is_joiner(answer: &Answer) -> bool {
    matches!(answer, Answer::Planned(plan) if plan.id() == 0)
}

impl Peer {
    /// A copy, if the peer has told anything about itself.
    fn with_answer(&self) -> Option<Self> {
        let answer = self.answer.as_ref().ok()?.clone();
        if answer == Answer::Silent && self.log_end.is_none() {
            return None;
        }
        Some(Self { url: self.url.clone(), answer: Ok(answer), log_end: self.log_end.clone() })
    }

    /// The cluster that the peer runs.
    pub(crate) const fn cluster(&self) -> Option<&Cluster> {
        match &self.answer {
            Ok(Answer::Member(cluster)) => Some(cluster),
            _ => None,
        }
    }

    /// Whether the peer asks for admission.
    pub(crate) fn waits_to_join(&self) -> bool {
        self.answer.as_ref().is_ok_and(is_joiner)
    }

    /// Whether the peer has a log and reports no members, as before its replay, its repair or its rescue.
    pub(crate) const fn has_only_log(&self) -> bool {
        self.log_end.is_some() && self.cluster().is_none()
    }

    pub(crate) fn is_at(&self, urls: &[String]) -> bool {
        urls.iter().any(|url| same_url(url, &self.url))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_query_for_a_nonce_keeps_its_bytes() {
        assert_eq!(QUERY_NONCE, "oarlock.nonce");
        assert_eq!(encoded(u64::MAX), "18446744073709551615");
    }
}
