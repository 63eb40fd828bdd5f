//! A new cluster that takes the addresses of an old one, machine by machine.
//!
//! A founder cannot tell this from the loss of its disk and its token, so it founds nothing beside the old cluster
//! (M1). It waits until each address at which that has answered belongs to the new one. An old member that is only
//! down holds it back, too.

use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use oarlock_membership::Cluster;

use crate::exit::{Failure, Kind};

/// How long a founder waits for the replacement of the other machines.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15 * 60);
const PAUSE: Duration = Duration::from_millis(250);

/// The answers of the other `founders`, which `ask` gets, once none is or was that of a predecessor: a cluster with
/// another token, in which the address of the member `id` has served.
///
/// # Errors
/// The predecessor is still there after `patience` (exit 78).
pub(crate) fn answers(
    founders: &Cluster,
    id: u64,
    patience: Duration,
    mut ask: impl FnMut() -> Vec<Option<Cluster>>,
) -> Result<Vec<Option<Cluster>>, Failure> {
    let deadline = Instant::now() + patience;
    // The places in the answers at which the predecessor was the last to answer.
    let mut old = BTreeSet::new();
    loop {
        let (answers, waited_for) = (ask(), old.len());
        for (at, known) in answers.iter().enumerate() {
            match known {
                Some(known) if is_predecessor(known, founders, id) => old.insert(at),
                Some(_) => old.remove(&at),
                None => false,
            };
        }
        if old.is_empty() {
            return Ok(answers);
        }
        let reason = format!(
            "{} of the other founders' addresses belong to a cluster with another token, which lists this member's too",
            old.len()
        );
        let help = "to replace that cluster, start all its machines with an empty directory and the new token; to be a \
                    member of it, remove this member (etcdctl member remove), add it again, and start it with \
                    --initial-cluster-state existing";
        if Instant::now() >= deadline {
            return Err(Failure::new(Kind::NotMember, reason).help(help));
        }
        if old.len() != waited_for {
            log::warn!("{reason}; waiting for up to {} minutes: {help}", patience.as_secs() / 60);
        }
        thread::sleep(PAUSE);
    }
}

/// Member ids come from the token and the URLs, so a common one shows the same token, as after a restore.
fn is_predecessor(known: &Cluster, founders: &Cluster, id: u64) -> bool {
    let is_common = |id| known.member(id).is_some() || known.is_removed(id);
    let own_urls = founders.member(id).into_iter().flat_map(|own| &own.peer_urls);
    let mut listed = own_urls.filter_map(|url| known.member_by_peer_url(url));
    listed.any(|member| !member.client_urls.is_empty())
        && !founders.members().any(|founder| is_common(founder.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cluster whose members have served if `served`.
    fn cluster(token: &str, served: bool) -> Cluster {
        let list = ["a", "b", "c"].map(|name| (name, [format!("http://{name}:1")]));
        let mut cluster = Cluster::from_initial(token, &list).expect("a valid list");
        for member in cluster.clone().members().filter(|_| served) {
            cluster
                .update_attributes(member.id, &member.name, &["http://x:2".into()])
                .expect("a member");
        }
        cluster
    }

    /// How often the founder `a` asks, if it gets these answers, and the last ones for ever.
    fn rounds(script: &[[Option<Cluster>; 2]]) -> Result<usize, Failure> {
        let (founders, mut asked) = (cluster("new", false), 0);
        let id = founders.member_by_name("a").expect("listed").id;
        let ask = || {
            asked += 1;
            script[asked.min(script.len()) - 1].to_vec()
        };
        let is_endless = script.last().is_some_and(|last| last[1].is_none());
        let patience = if is_endless { 3 * PAUSE } else { PATIENCE };
        answers(&founders, id, patience, ask).map(|_| asked)
    }

    #[test]
    fn a_founder_waits_until_every_old_member_is_replaced() {
        let (old, new) = (|| Some(cluster("old", true)), || Some(cluster("new", false)));
        let script = [[old(), old()], [None, old()], [None, new()], [new(), new()]];
        assert_eq!(rounds(&script).expect("replaced"), 4);
        let refused = rounds(&[[None, old()], [new(), None]]).expect_err("M1: it is only down");
        assert_eq!(refused.kind(), Kind::NotMember);
    }

    #[test]
    fn the_own_token_and_a_place_that_never_served_are_judged_at_once() {
        let mut restored = cluster("new", true);
        restored.set_id(7);
        for known in [restored, cluster("new", true), cluster("old", false)] {
            assert_eq!(rounds(&[[Some(known), None]]).expect("for the guard to judge"), 1);
        }
    }
}
