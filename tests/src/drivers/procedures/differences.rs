//! The cases in which Oarlock refuses on purpose what etcd accepts.

use super::end::End;
use std::collections::BTreeSet;

/// What was true of a start, by the operator's actions and not by the server's word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fact {
    /// The start is forced while another machine runs.
    ForcedBesideOthers,
    /// The start is forced, and so was the previous start on this directory, whose member has peers.
    ForcedBefore,
    /// The directory is empty, and the machine has served under its present id.
    Wiped,
    /// The directory was reverted to a copy.
    OldCopy,
    /// Another member was rescued from this directory's cluster.
    LeftOut,
}

/// One start of a process.
#[derive(Clone, Debug)]
pub(super) struct Start {
    pub(super) facts: BTreeSet<Fact>,
    pub(super) log: String,
    /// `None` while the process runs, and after a signal has killed it.
    pub(super) exit_code: Option<i32>,
}

/// A kind of difference. It applies to a start that has both its fact and its refusal.
#[derive(Debug)]
pub(super) struct Difference {
    /// The first cell of its row in `docs/operate/etcd-api.md`.
    pub(super) row: &'static str,
    fact: Fact,
    is_refusal: fn(&Start) -> bool,
}

pub(super) static DIFFERENCES: [Difference; 5] = [
    Difference {
        row: "`--force-new-cluster` while other members run",
        fact: Fact::ForcedBesideOthers,
        is_refusal: |start| {
            start.exited_with("`oarlock rescue`")
                || start.exited_with("start without --force-new-cluster")
        },
    },
    Difference {
        row: "`--force-new-cluster` at two starts in a row",
        fact: Fact::ForcedBefore,
        is_refusal: |start| {
            let mut advice = start.log.lines().filter(|line| line.contains("oarlock rescue"));
            advice.any(|line| line.contains("was rescued before") || line.contains("refused"))
        },
    },
    Difference {
        row: "a wiped member that starts under its old id",
        fact: Fact::Wiped,
        is_refusal: |start| {
            start.exited_with("already been bootstrapped")
                || start.exited_with("has already run")
                || start.awaits_majority()
        },
    },
    Difference {
        row: "a member with an old copy of its directory",
        fact: Fact::OldCopy,
        is_refusal: |start| {
            start.log.contains("takes no part any more")
                || start.exited_with("has lost entries")
                || start.exited_with("has diverged")
                || start.log.contains("has lost entries") && start.awaits_majority()
        },
    },
    Difference {
        row: "a member that has met the member rescued from its cluster",
        fact: Fact::LeftOut,
        is_refusal: |start| start.exited_with("permanently removed from the cluster by the rescue"),
    },
];

impl Start {
    /// Whether the process exited with code 78 and printed `text`.
    fn exited_with(&self, text: &str) -> bool {
        self.exit_code == Some(78) && self.log.contains(text)
    }

    /// Whether the process repairs itself in place of an exit, and waits for a majority that would admit it.
    fn awaits_majority(&self) -> bool {
        self.exit_code.is_none()
            && self.log.lines().last().is_some_and(|line| line.contains("no majority answers"))
    }

    fn differences(&self) -> impl Iterator<Item = &'static Difference> {
        DIFFERENCES.iter().filter(|it| self.facts.contains(&it.fact) && (it.is_refusal)(self))
    }
}

/// The reason why Oarlock is not healthy where etcd is, if there is a documented one.
pub(super) fn explain(etcd: &End, ours: &End) -> Option<&'static Difference> {
    if ours.lacks_keys {
        return None;
    }
    let missing: Vec<_> =
        etcd.serving.iter().copied().filter(|at| !ours.serving.contains(at)).collect();
    // After a rescue that only etcd has made, the members that it has dropped there still count here. They may be down,
    // cost another member its majority, or leave a new one without a cluster to join. Every other member must serve.
    let mut all = ours.starts.iter().flatten().flat_map(Start::differences);
    if let Some(unforced) =
        all.find(|it| matches!(it.fact, Fact::ForcedBesideOthers | Fact::ForcedBefore))
    {
        let has_reason = |&at: &usize| {
            refusal(ours, at).is_some() || lacks_majority(ours, at) || cannot_join(etcd, ours, at)
        };
        let lists_dropped = ours.lists.values().flatten().any(|at| !etcd.serving.contains(at));
        if missing.iter().all(has_reason) && (lists_dropped || !missing.is_empty()) {
            return Some(unforced);
        }
    }
    // Each missing member needs a refusal of its own, unless the refusals have cost the majority.
    let refusals: Vec<_> = missing.iter().filter_map(|&at| refusal(ours, at)).collect();
    let explains_all = refusals.len() == missing.len() || 2 * refusals.len() >= etcd.serving.len();
    refusals.first().copied().filter(|_| explains_all)
}

/// The refusal that keeps a machine's last start from serving. A repeated force is none: the member restarts as usual.
fn refusal(ours: &End, at: usize) -> Option<&'static Difference> {
    let start =
        ours.starts[at].last().filter(|it| !it.awaits_majority() || ours.serving.is_empty())?;
    start.differences().find(|difference| difference.fact != Fact::ForcedBefore)
}

fn lists(ours: &End, asked: usize, at: usize) -> bool {
    ours.lists.get(&asked).is_some_and(|list| list.contains(&at))
}

/// Whether the machine runs, and at most half of the members that it lists run with it.
fn lacks_majority(ours: &End, at: usize) -> bool {
    let takes_part = |peer: &&usize| lists(ours, **peer, at) && refusal(ours, **peer).is_none();
    ours.lists.get(&at).is_some_and(|list| 2 * list.iter().filter(takes_part).count() <= list.len())
}

/// Whether the machine is new, and the cluster that its `--initial-cluster` describes serves only with etcd.
fn cannot_join(etcd: &End, ours: &End, at: usize) -> bool {
    let admits = |peer: &usize| ours.lists.get(peer) == Some(&etcd.serving);
    ours.fresh.contains(&at) && etcd.serving.len() > 1 && !ours.serving.iter().any(admits)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSAL: &str = "member 1 has already been bootstrapped";

    /// Explains an end at which only `serving` serve, and the first machine has exited with `log`.
    fn explained(facts: &[Fact], log: &str, serving: &[usize]) -> Option<Fact> {
        let facts = facts.iter().copied().collect();
        let start = Start { facts, log: log.to_owned(), exit_code: Some(78) };
        let starts = vec![vec![start], Vec::new(), Vec::new()];
        let etcd = End { serving: vec![0, 1, 2], is_whole: true, ..End::default() };
        let ours = End { serving: serving.to_vec(), starts, ..End::default() };
        explain(&etcd, &ours).map(|difference| difference.fact)
    }

    #[test]
    fn a_difference_needs_both_its_fact_and_its_refusal() {
        assert_eq!(explained(&[Fact::Wiped], REFUSAL, &[1, 2]), Some(Fact::Wiped));
        assert_eq!(explained(&[Fact::OldCopy], REFUSAL, &[1, 2]), None);
        assert_eq!(explained(&[Fact::Wiped], "another reason", &[1, 2]), None);
    }

    #[test]
    fn one_refusal_among_three_members_excuses_no_other_member() {
        assert_eq!(explained(&[Fact::Wiped], REFUSAL, &[]), None);
    }

    #[test]
    fn a_repair_may_wait_only_without_a_majority() {
        let log = "no majority answers".to_owned();
        let waits = vec![Start { facts: [Fact::Wiped].into(), log, exit_code: None }];
        let most = End { starts: vec![waits.clone(), waits.clone(), Vec::new()], ..End::default() };
        assert!(is_excused(&[0, 1, 2], &most));
        for serving in [vec![], vec![1, 2]] {
            let starts = vec![waits.clone(), Vec::new(), Vec::new()];
            assert!(!is_excused(&[0, 1, 2], &End { serving, starts, ..End::default() }));
        }
    }

    /// An end at which the first machine was refused a force, and has started again as usual. All that are `running`
    /// list the three founders.
    fn after_refused_force(running: &[usize], serving: &[usize]) -> End {
        let log = "run `oarlock rescue`".to_owned();
        let forced = Start { facts: [Fact::ForcedBesideOthers].into(), log, exit_code: Some(78) };
        let usual = Start { facts: BTreeSet::new(), log: String::new(), exit_code: None };
        let starts = vec![vec![forced, usual.clone()], vec![usual.clone()], vec![usual]];
        let lists = running.iter().map(|&at| (at, vec![0, 1, 2])).collect();
        End { serving: serving.to_vec(), lists, starts, ..End::default() }
    }

    fn is_excused(in_etcd: &[usize], ours: &End) -> bool {
        explain(&End { serving: in_etcd.to_vec(), is_whole: true, ..End::default() }, ours)
            .is_some()
    }

    #[test]
    fn a_refused_force_excuses_the_members_that_it_has_not_dropped() {
        assert!(is_excused(&[0], &after_refused_force(&[0, 1], &[0, 1])), "one of them is down");
        assert!(is_excused(&[0], &after_refused_force(&[0], &[])), "they cost the majority");
    }

    #[test]
    fn a_refused_force_excuses_no_member_that_could_serve() {
        assert!(!is_excused(&[0], &after_refused_force(&[0, 1], &[])), "a majority runs");
        assert!(!is_excused(&[0], &after_refused_force(&[1, 2], &[1, 2])), "it has crashed");
    }

    #[test]
    fn a_refused_force_excuses_a_new_member_only_without_a_cluster_to_join() {
        let ours = End { fresh: vec![1], ..after_refused_force(&[0, 2], &[0, 2]) };
        assert!(is_excused(&[0, 1], &ours), "the cluster has one more member than it was told");
        assert!(!is_excused(&[0, 1, 2], &ours));
    }

    #[test]
    fn every_difference_is_documented_with_its_reason() {
        let page = include_str!("../../../../docs/operate/etcd-api.md");
        let (_, rest) = page.split_once("\n## Differences from etcd\n").expect("the heading");
        let section = rest.split("\n## ").next().unwrap_or(rest);
        for Difference { row, .. } in &DIFFERENCES {
            let line = section.lines().find(|line| line.starts_with(&format!("| {row} |")));
            let cells = line.map(|line| line.split('|').filter(|it| !it.trim().is_empty()).count());
            assert_eq!(cells, Some(4), "docs/operate/etcd-api.md needs a row with a reason: {row}");
        }
    }
}
