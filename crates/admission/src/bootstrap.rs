//! Decides whether a founder may bootstrap its cluster (M9, M13). The decisions here are pure.

use std::time::Duration;

use crate::{Admission, Answer, Decision, has_run};
use oarlock_core::bootstrap::Unwelcome;
use oarlock_membership::{Cluster, Member, quorum, same_url, same_urls};
use oarlock_transport::PeerInfo;

use crate::log;
use crate::rounds::{Evidence, Next};

/// Lets `admission` judge the answers. A founder also needs a `delay` in which no member with data shows itself.
pub(crate) fn decide<E>(
    admission: &mut Admission,
    evidence: &Evidence,
    delay: Duration,
    refusal: impl Fn(Unwelcome) -> E,
) -> Result<Next<(), E>, E> {
    let wait = |reason: Unwelcome| Ok(Next::Wait(reason.to_string(), refusal(reason)));
    let answers: Vec<_> = admission.peers().iter().map(|urls| evidence.answer_at(urls)).collect();
    let decision =
        admission.decide(&answers).map_err(|error| refusal(name_founder(error, evidence)))?;
    if let Decision::Wait { reason: Some(reason), .. } = decision {
        return wait(reason);
    }

    let Some((id, planned)) = admission.planned() else { return Ok(Next::Done(())) };
    // A survivor has to be stopped for its rescue, so its silence does not end this wait.
    let mut peers = evidence.peers.iter().chain(&evidence.departed);
    if let Some(peer) = peers.find(|peer| peer.has_only_log()) {
        return wait(Unwelcome::peer_has_data(Some(peer.url.clone())));
    }

    if delay.is_zero() {
        return Ok(Next::Done(()));
    }
    check_diallers(id, planned, evidence).map_err(&refusal)?;

    // A late founder need not listen, because the cluster exists without it.
    let running = answers.iter().filter(|answer| matches!(answer, Answer::Member(_))).count();
    let is_late = quorum::is_majority(running, planned.members().len());
    // A member that awaits its rescue or its repair has queried this one, so the cluster's data still exists (M9).
    if evidence.survivor_asked.is_some() && !is_late {
        return wait(Unwelcome::peer_has_data(None));
    }
    let has_listened = evidence.listened >= delay && !evidence.is_peer_busy;
    Ok(if is_late || has_listened { Next::Done(()) } else { Next::Listen })
}

/// Warns the founder `id`, which restores `ours` from a backup, if one of its peers' clusters begins with another
/// content. Returns whether it has warned.
pub fn warn_of_other_backup<'a>(
    id: u64,
    ours: &Cluster,
    mut theirs: impl Iterator<Item = &'a Cluster>,
) -> bool {
    // Member ids come from the list and the token. The cluster that the restore replaces has run this member.
    let differs = theirs.any(|known| {
        let member_ids = known.members().map(|member| member.id);
        let has_same_members = member_ids.eq(ours.members().map(|member| member.id));
        known.id() != ours.id() && has_same_members && !has_run(known, id)
    });
    if differs {
        log::warn!(
            target: "oarlock_raftnode::bootstrap",
            "a fellow founder begins with another backup or machine level than member {id:x}, so the two refuse each \
             other. All founders need the same bytes, which views of hash maps do not give: restore each founder that \
             differs again, in an empty directory and from the same file as the others"
        );
    }
    differs
}

/// A cluster that has never had a leader cannot be joined. Its founder has begun with another list or token.
fn name_founder(error: Unwelcome, evidence: &Evidence) -> Unwelcome {
    let Unwelcome::ListedElsewhere { theirs } = error else { return error };
    let mut peers = evidence.peers.iter();
    let Some(founder) = peers.find(|peer| peer.cluster().map(Cluster::id) == Some(theirs)) else {
        return error;
    };
    if evidence.clusters().any(|cluster| cluster.id() == theirs && has_served(cluster)) {
        return error;
    }
    Unwelcome::other_founder(founder.url.clone())
}

fn has_served(cluster: &Cluster) -> bool {
    cluster.members().any(|member| has_run(cluster, member.id))
}

/// Refuses the founder `id` for a dialler that the answers, none of which objects, do not account for.
pub(crate) fn check_diallers(
    id: u64,
    planned: &Cluster,
    evidence: &Evidence,
) -> Result<(), Unwelcome> {
    let diallers = &evidence.diallers;
    if let Some((theirs, expected)) = diallers.misdirected {
        let urls = &diallers.misdirected_urls;
        let is_listed = evidence
            .clusters()
            .any(|known| urls.iter().any(|url| known.member_by_peer_url(url).is_some()));
        match (theirs == planned.id(), expected == id) {
            // This founder has adopted the dialler's levels since it began to listen (L11).
            (true, true) if is_listed => {}
            // The dialler had another token, and a fellow founder has replaced it.
            (false, false) if evidence.answer_at(urls) != Answer::Silent => {}
            (_, true) => return Err(Unwelcome::AlreadyBootstrapped { id }),
            (_, false) => return Err(Unwelcome::dialled(theirs, expected)),
        }
    }

    for (dialler, urls) in &diallers.fellows {
        // A hello has a summary once the cluster has a history id.
        let has_history = diallers.summaries.contains_key(dialler);
        let is_founder = planned.member(*dialler).is_some_and(|founder| has_urls(founder, urls));
        if is_founder && !has_history {
            continue;
        }
        if evidence.clusters().any(|known| accounts_for(known, *dialler, has_history)) {
            continue;
        }

        // A history id waits for every founder. Without one, this founder may only be late.
        if has_history || planned.members().len() == 1 {
            return Err(Unwelcome::AlreadyBootstrapped { id });
        }
        return Err(Unwelcome::dialled(planned.id(), id));
    }
    Ok(())
}

/// Whether a dialler that has `told` these URLs can have those of `founder`. It may tell none, and only some of many.
fn has_urls(founder: &Member, told: &[String]) -> bool {
    if told.len() == PeerInfo::MAX_URLS {
        return told.iter().all(|url| founder.peer_urls.iter().any(|own| same_url(own, url)));
    }
    told.is_empty() || same_urls(&founder.peer_urls, told)
}

/// Whether the cluster lists the dialler, and has a history id if the dialler has one.
fn accounts_for(known: &Cluster, dialler: u64, has_history: bool) -> bool {
    let is_behind = has_history && known.history().is_none();
    known.member(dialler).is_some() && !is_behind
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Diallers;

    #[test]
    fn a_founder_with_many_urls_is_known_by_those_that_it_can_tell() {
        let urls = Vec::from_iter((1..=20).map(|port| format!("http://b:{port}")));
        let founders = [("a", vec!["http://a:1".to_owned()]), ("b", urls.clone())];
        let planned = Cluster::from_initial("token", &founders).expect("valid");
        let [own, fellow] = founders.map(|(name, urls)| Member::initial(name, urls, "token"));
        let accepts = |told: &[String]| {
            let fellows = [(fellow.id, told.to_vec())].into();
            let evidence = Evidence {
                peers: Vec::new(),
                departed: Vec::new(),
                leading_here: Vec::new(),
                diallers: Diallers { fellows, ..Diallers::default() },
                listened: Duration::ZERO,
                survivor_asked: None,
                is_peer_busy: false,
            };
            check_diallers(own.id, &planned, &evidence).is_ok()
        };

        assert!(accepts(&urls) && accepts(&urls[..16]) && accepts(&urls[4..]));
        assert!(!accepts(&urls[..15]), "it has moved, so its cluster has run");
        assert!(!accepts(&[&urls[..15], &["http://c:1".to_owned()]].concat()));
    }
}
