//! Decides at which levels a member founds its cluster (L11).

use oarlock_membership::{Cluster, Levels};
use oarlock_raftnode::bootstrap::Admission;

use crate::exit::{Failure, Kind};

/// The levels of a new cluster, empty or from a backup: the lowest with history and leases. It rises by itself to what
/// its members read.
///
/// They are part of the cluster's id, so no later version may change them: its founders would be strangers to ours.
pub(crate) const LEVELS: Levels = Levels::new(1, 1);

/// All levels at which a server founds, ascending: those of earlier releases, and what `--max-levels` leaves
/// of [`LEVELS`]. Library level 0 has no entry that could name a machine level.
const POSSIBLE: [Levels; 3] = [Levels::ZERO, Levels::new(1, 0), LEVELS];

/// The levels at which the first founder begins.
pub(crate) fn levels(max_levels: Levels) -> Levels {
    POSSIBLE.into_iter().rfind(|levels| max_levels.covers(*levels)).unwrap_or_default()
}

/// The cluster that the member `id` founds with `founders`, once `admit` has asked the others. If some of them have
/// begun, it takes their levels.
///
/// # Errors
/// The others object (exit 78), or have begun above `max_levels` (exit 64).
pub(crate) fn cluster(
    founders: &Cluster,
    id: u64,
    max_levels: Levels,
    admit: impl FnOnce(&mut Admission) -> Result<(), Failure>,
) -> Result<Cluster, Failure> {
    let at = |levels| founders.clone().founded_at(levels);
    let own = at(levels(max_levels));
    let mut admission = Admission::found(id, &own).or_any_of(POSSIBLE.map(at));
    admit(&mut admission)?;
    let cluster = admission.planned().map_or(own, |(_, begun)| begun.clone());
    let levels = cluster.levels();
    if !max_levels.covers(levels) {
        let error = format_args!(
            "the other founders have begun at level {levels}, which --max-levels={max_levels} does not allow"
        );
        let help = "start without --max-levels; to bootstrap at a lower level, give the flag to every founder";
        return Err(Failure::new(Kind::Usage, error).help(help));
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use oarlock_raftnode::bootstrap::{Answer, Decision};

    use super::*;

    const OLD: Levels = Levels::ZERO;

    fn founders(token: &str) -> Cluster {
        let list = ["a", "b", "c"].map(|name| (name, [format!("http://{name}:1")]));
        Cluster::from_initial(token, &list).expect("a valid list")
    }

    fn id(name: &str) -> u64 {
        founders("t").member_by_name(name).expect("listed").id
    }

    /// The answer of a founder at `levels`, in whose cluster the members `served` have published their client URLs.
    fn answer(levels: Levels, served: &[&str]) -> Option<Cluster> {
        let mut cluster = founders("t").founded_at(levels);
        for name in served {
            cluster.update_attributes(id(name), name, &["http://x:2".into()]).expect("a member");
        }
        Cluster::decode(&cluster.encode()).ok()
    }

    fn found(max_levels: Levels, answers: [Option<Cluster>; 2]) -> Result<Cluster, Failure> {
        let answers = answers.map(|known| known.map_or(Answer::Silent, Answer::Member));
        cluster(&founders("t"), id("a"), max_levels, |admission| {
            let decision =
                admission.decide(&answers).map_err(|error| crate::fault::unwelcome(&error))?;
            assert_eq!(decision, Decision::Start);
            Ok(())
        })
    }

    #[test]
    fn the_first_founder_begins_with_leases_unless_it_is_capped() {
        assert_eq!(LEVELS.to_string(), "1.1", "in this and every later version");
        for (cap, expected) in [("9.9", "1.1"), ("3.0", "1.0"), ("0.1", "0.0"), ("0.0", "0.0")] {
            let cluster = found(cap.parse().expect("levels"), [None, None]).expect("no objection");
            assert_eq!(cluster, founders("t").founded_at(expected.parse().expect("levels")));
        }
    }

    #[test]
    fn a_late_founder_takes_the_levels_of_those_that_have_begun() {
        for (answers, expected) in [
            ([None, answer(OLD, &[])], OLD),
            ([answer(Levels::new(1, 0), &[]), None], Levels::new(1, 0)),
            ([answer(LEVELS, &[]), answer(OLD, &[])], OLD),
            ([answer(LEVELS, &["b"]), answer(OLD, &[])], LEVELS),
        ] {
            let cluster = found(Levels::ALL, answers).expect("the same cluster");
            assert_eq!(cluster, founders("t").founded_at(expected), "L11");
        }
        let capped = found(OLD, [answer(LEVELS, &[]), None]).expect_err("above its cap");
        assert!(capped.text().contains("--max-levels=0.0"), "{}", capped.text());
    }

    #[test]
    fn a_wiped_member_is_refused_at_whichever_levels_its_cluster_began() {
        for (levels, cap) in [(LEVELS, Levels::ALL), (OLD, Levels::ALL), (LEVELS, OLD)] {
            let answers = [answer(OLD, &["b"]), answer(levels, &["a"])];
            let refused = found(cap, answers).expect_err("it has run before");
            assert!(refused.text().contains("already been bootstrapped"), "{}", refused.text());
        }
        let strangers = found(Levels::ALL, [Some(founders("other")), None]);
        assert_eq!(strangers.expect_err("another token").kind(), Kind::NotMember);
    }
}
