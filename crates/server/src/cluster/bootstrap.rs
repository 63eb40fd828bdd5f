//! Decides at which levels a member bootstraps its cluster (L11).

use oarlock_membership::Levels;

/// The levels of a new cluster, empty or from a backup: the lowest with history and leases. It is then upgraded to what
/// its members read.
///
/// They are part of the cluster's id, so no later version may change them: its founders would derive another one.
pub(crate) const LEVELS: Levels = Levels::new(1, 1);

/// All levels at which a server's cluster may have been bootstrapped, ascending. A founder without data knows its
/// cluster under each of their ids.
pub(crate) const POSSIBLE: [Levels; 3] = [Levels::ZERO, Levels::new(1, 0), LEVELS];

#[cfg(test)]
mod tests {
    use std::{future::ready, path::Path, time::Duration};

    use bytes::Bytes;
    use oarlock_admission::network::{BoxFuture, Network, Query};
    use oarlock_admission::setup::{Disk, Goal, Intent, MemberList, Program, SetupError, Start};
    use oarlock_admission::tcp::{TcpPort, block_on};
    use oarlock_membership::Cluster;
    use oarlock_transport::{QueryError, TcpOptions, TcpTransport};

    use super::*;
    use crate::exit::{Failure, Kind};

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
        let mut cluster = founders("t").bootstrapped_at(levels);
        for name in served {
            cluster.update_attributes(id(name), name, &["http://x:2".into()]).expect("a member");
        }
        Cluster::decode(&cluster.encode()).ok()
    }

    /// Two peers with fixed answers.
    struct Peers([Option<Cluster>; 2]);

    impl Network for Peers {
        fn now(&self) -> Duration {
            Duration::ZERO
        }

        fn unix_time(&self) -> Duration {
            Duration::ZERO
        }

        fn sleep(&self, _: Duration) -> BoxFuture<'_, ()> {
            panic!("the first answers decide")
        }

        fn ask(&self, queries: Vec<Query>) -> BoxFuture<'_, Vec<Result<Bytes, QueryError>>> {
            let answers = queries.iter().map(|query| {
                let known = &self.0[usize::from(query.urls == ["http://c:1"])];
                known.as_ref().map(|cluster| cluster.encode().into()).ok_or(QueryError::Unsupported)
            });
            Box::pin(ready(answers.collect()))
        }
    }

    struct Founder<'a>(&'a Path);

    impl Program for Founder<'_> {
        type Error = SetupError;

        fn disk(&self) -> Disk {
            let disk = crate::cluster::repair::disk(self.0, None);
            Disk { log: disk.log.segment_size(64 << 10), ..disk }
        }

        fn check(&mut self, _: bool) -> Result<Option<MemberList>, SetupError> {
            Ok(None)
        }
    }

    /// The id of the cluster that the member `a` bootstraps. It is derived from the levels too.
    fn bootstrap(answers: [Option<Cluster>; 2]) -> Result<u64, Failure> {
        let urls = ["a", "b", "c"].map(|name| format!("http://{name}:1"));
        let intent = Intent {
            token: "t".into(),
            founding_delay: Duration::ZERO,
            bootstrap_levels: LEVELS,
            adoptable_levels: POSSIBLE.into(),
            ..Intent::new(Goal::Found, &urls[0], &urls, Levels::ALL)
        };
        let dir = tempfile::tempdir().expect("a directory");
        let port =
            TcpPort(|identity| TcpTransport::bind(identity, "127.0.0.1:0", TcpOptions::new()));
        let started =
            block_on(Start::new(intent, &mut Founder(dir.path()), &Peers(answers), &port).run());
        Ok(started.map_err(SetupError::from)?.recovered.cluster.id())
    }

    #[test]
    fn the_first_founder_begins_with_leases() {
        assert_eq!(LEVELS.to_string(), "1.1", "in this and every later version");
        let cluster = bootstrap([None, None]).expect("no objection");
        assert_eq!(cluster, founders("t").bootstrapped_at(LEVELS).id());
    }

    #[test]
    fn a_late_founder_takes_the_levels_of_those_that_have_begun() {
        for (answers, expected) in [
            ([None, answer(OLD, &[])], OLD),
            ([answer(Levels::new(1, 0), &[]), None], Levels::new(1, 0)),
            ([answer(LEVELS, &[]), answer(OLD, &[])], OLD),
            ([answer(LEVELS, &["b"]), answer(OLD, &[])], LEVELS),
        ] {
            let cluster = bootstrap(answers).expect("the same cluster");
            assert_eq!(cluster, founders("t").bootstrapped_at(expected).id(), "L11");
        }
    }

    #[test]
    fn a_wiped_member_is_refused_at_whichever_levels_its_cluster_began() {
        for levels in POSSIBLE {
            let answers = [answer(OLD, &["b"]), answer(levels, &["a"])];
            let refused = bootstrap(answers).expect_err("it has run before");
            assert!(refused.text().contains("already been bootstrapped"), "{}", refused.text());
        }
        let strangers = bootstrap([Some(founders("other")), None]);
        assert_eq!(strangers.expect_err("another token").kind(), Kind::NotMember);
    }
}
