//! A new cluster that takes the addresses of an old one, machine by machine.
//!
//! A founder cannot tell this from the loss of its disk and its token, so it founds nothing beside the old cluster
//! (M1). Once it has seen that, it waits until all other founders answer as such: a silent one may be an old member
//! that is only down. Meanwhile it answers as a founder itself, or the first two would wait for each other.

use std::{
    thread,
    time::{Duration, Instant},
};

use oarlock_membership::Cluster;

use crate::exit::{Failure, Kind};

/// How long a founder waits for the replacement of the other machines.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15 * 60);
const PAUSE: Duration = Duration::from_millis(250);

const HELP: &str = "to replace that cluster, start all its machines with an empty directory and the same new \
    --initial-cluster-token; to be a member of it, remove this member (etcdctl member remove), add it again, and start \
    it with --initial-cluster-state existing";

/// The name of each other founder, and the cluster that it reports.
pub(crate) type Answers = Vec<(String, Option<Cluster>)>;

/// The member `id` of `founders`, which has no data.
pub(crate) struct Founder<'a> {
    pub(crate) founders: &'a Cluster,
    pub(crate) id: u64,
    pub(crate) patience: Duration,
}

impl Founder<'_> {
    /// The cluster to found, which `judge` makes of the answers that `ask` gets, other than those of a predecessor: a
    /// cluster with another token, on the founders' addresses alone, in which this member's has served. `ask` is told
    /// whether the founder waits, which keeps the result of `announce` meanwhile.
    ///
    /// # Errors
    /// Those of `judge`, in any round, and of `announce`; the wait has outlasted the patience (exit 78).
    pub(crate) fn wait<T>(
        &self,
        mut ask: impl FnMut(bool) -> Answers,
        judge: impl Fn(Vec<Option<Cluster>>) -> Result<Cluster, Failure>,
        announce: impl Fn(&Cluster) -> Result<T, Failure>,
    ) -> Result<Cluster, Failure> {
        let deadline = Instant::now() + self.patience;
        let (mut has_predecessor, mut announced, mut logged) = (false, None, String::new());
        loop {
            let (mut answers, mut missing, mut is_predecessor_there) =
                (Vec::new(), Vec::new(), false);
            for (name, mut known) in ask(has_predecessor) {
                let is_old = |known: &mut Cluster| is_predecessor(known, self.founders, self.id);
                is_predecessor_there |= known.take_if(is_old).is_some();
                if known.as_ref().is_none_or(|known| known.member(self.id).is_none()) {
                    missing.push(name);
                }
                answers.push(known);
            }
            has_predecessor |= is_predecessor_there;
            let cluster = judge(answers.clone())?;
            if !has_predecessor || missing.is_empty() {
                return Ok(cluster);
            }
            let reason = format!(
                "this member's address has belonged to a cluster with another token, and these machines are not \
                 replaced yet: {}",
                missing.join(", ")
            );
            if Instant::now() >= deadline {
                return Err(Failure::new(Kind::NotMember, reason).help(HELP));
            }
            if announced.is_none() {
                announced = Some(announce(&cluster)?);
            }
            if reason != logged {
                log::warn!(
                    "{reason}; waiting for up to {} minutes: {HELP}",
                    self.patience.as_secs() / 60
                );
                logged = reason;
            }
            thread::sleep(PAUSE);
        }
    }
}

/// Member ids come from the token and the URLs, so a common one shows the same token, as after a restore.
fn is_predecessor(known: &Cluster, founders: &Cluster, id: u64) -> bool {
    let is_common = |id| known.member(id).is_some() || known.is_removed(id);
    let own_urls = founders.member(id).into_iter().flat_map(|own| &own.peer_urls);
    let mut listed = own_urls.filter_map(|url| known.member_by_peer_url(url));
    listed.any(|member| !member.client_urls.is_empty())
        && known
            .members()
            .all(|old| old.peer_urls.iter().any(|url| founders.member_by_peer_url(url).is_some()))
        && !founders.members().any(|founder| is_common(founder.id))
}

#[cfg(test)]
mod tests {
    use oarlock_membership::Levels;

    use super::*;
    use crate::cluster::founding;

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
        let (founders, mut asked) = (&cluster("new", false), 0);
        let id = founders.member_by_name("a").expect("listed").id;
        let ask = |_| {
            asked += 1;
            script[asked.min(script.len()) - 1]
                .iter()
                .map(|known| (String::new(), known.clone()))
                .collect()
        };
        let is_endless = script.last().is_some_and(|last| last.contains(&None));
        let patience = if is_endless { 3 * PAUSE } else { PATIENCE };
        let judge = |answers| founding::cluster(founders, id, Levels::ZERO, answers);
        Founder { founders, id, patience }.wait(ask, judge, |_| Ok(())).map(|_| asked)
    }

    #[test]
    fn a_founder_waits_until_every_old_member_is_replaced() {
        let (old, new) = (|| Some(cluster("old", true)), || Some(cluster("new", false)));
        let script = [[old(), old()], [None, old()], [None, new()], [new(), new()]];
        assert_eq!(rounds(&script).expect("replaced"), 4, "M1");
        // The last founder has gone down, or was down from the start.
        for first in [[None, old()], [old(), None]] {
            let refused = rounds(&[first, [new(), None]]).expect_err("M1: it is only down");
            assert!(refused.text().contains("not replaced yet"), "{}", refused.text());
        }
    }

    #[test]
    fn a_founder_that_has_run_is_refused_also_while_it_waits() {
        let (old, new) = (Some(cluster("old", true)), Some(cluster("new", false)));
        let refused =
            rounds(&[[Some(cluster("new", true)), old], [new.clone(), new]]).expect_err("M1");
        assert!(refused.text().contains("already been bootstrapped"), "{}", refused.text());
    }

    #[test]
    fn the_own_token_a_larger_cluster_and_a_place_that_never_served_are_judged_at_once() {
        let mut restored = cluster("new", true);
        restored.set_id(7);
        // Its other members would go on beside the new cluster.
        let list = ["a", "b", "c", "d"].map(|name| (name, [format!("http://{name}:1")]));
        let mut larger = Cluster::from_initial("old", &list).expect("a valid list");
        let a = larger.member_by_name("a").expect("listed").id;
        larger.update_attributes(a, "a", &["http://x:2".into()]).expect("a member");
        for known in [larger, restored, cluster("new", true), cluster("old", false)] {
            let refused = rounds(&[[Some(known), None]]).expect_err("by the guard");
            assert!(!refused.text().contains("not replaced yet"), "{}", refused.text());
        }
    }
}
