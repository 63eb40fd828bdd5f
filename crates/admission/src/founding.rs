//! Decides whether a founder may bootstrap its cluster (M9, M13). The decisions here are pure.

use std::time::Duration;

use oarlock_core::bootstrap::{Admission, Answer, Decision, Unwelcome, has_run};
use oarlock_membership::{Cluster, same_urls};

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
    if let Some(peer) =
        evidence.peers.iter().chain(&evidence.departed).find(|peer| peer.has_only_log())
    {
        return wait(Unwelcome::peer_has_data(Some(peer.url.clone())));
    }

    if delay.is_zero() {
        return Ok(Next::Done(()));
    }
    check_diallers(id, planned, evidence).map_err(&refusal)?;

    // A late founder need not listen, because the cluster exists without it.
    let running = answers.iter().filter(|answer| matches!(answer, Answer::Member(_))).count();
    let is_late = 2 * running > planned.members().len();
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
        let has_same_members = known.members().map(|it| it.id).eq(ours.members().map(|it| it.id));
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
    let is_theirs = |cluster: &&Cluster| cluster.id() == theirs;
    let has_served = |cluster: &Cluster| cluster.members().any(|it| has_run(cluster, it.id));
    match evidence.peers.iter().find(|peer| peer.cluster().filter(is_theirs).is_some()) {
        Some(peer) if !evidence.clusters().filter(is_theirs).any(has_served) => {
            Unwelcome::other_founder(peer.url.clone())
        }
        _ => error,
    }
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
        let lists = |known: &Cluster| urls.iter().any(|it| known.member_by_peer_url(it).is_some());
        match (theirs == planned.id(), expected == id) {
            // This founder has adopted the dialler's levels since it began to listen (L11).
            (true, true) if evidence.clusters().any(lists) => {}
            // The dialler had another token, and a fellow founder has replaced it.
            (false, false) if evidence.answer_at(urls) != Answer::Silent => {}
            (_, true) => return Err(Unwelcome::AlreadyBootstrapped { id }),
            (_, false) => return Err(Unwelcome::dialled(theirs, expected)),
        }
    }

    for (dialler, urls) in &diallers.fellows {
        // A hello has a summary once the cluster has a history id.
        let has_history = diallers.summaries.contains_key(dialler);
        let is_new_founder = !has_history
            && planned
                .member(*dialler)
                .is_some_and(|it| urls.is_empty() || same_urls(&it.peer_urls, urls));
        let accounts_for = |known: &Cluster| {
            known.member(*dialler).is_some() && (!has_history || known.history().is_some())
        };
        if !is_new_founder && !evidence.clusters().any(accounts_for) {
            // A history id waits for every founder. Without one, this founder may only be late.
            return Err(match has_history || planned.members().len() == 1 {
                true => Unwelcome::AlreadyBootstrapped { id },
                false => Unwelcome::dialled(planned.id(), id),
            });
        }
    }
    Ok(())
}
