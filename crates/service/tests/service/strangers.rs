//! The program of another service is started with a cluster's URLs.

use oarlock_service::raftnode::NodeSetup;
use oarlock_service::{Error, Node, Service, Setup};
use serde::{Deserialize, Serialize};

use crate::support::{Sites, Tally, fails, started, total};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Notes<T>(Vec<T>);

impl Service for Notes<String> {
    type Command = String;
    type Output = ();
    fn apply(&mut self, note: String) {
        self.0.push(note);
    }
}

/// A `Tally` under another name, in the version `V`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
struct Renamed<const V: u32>(Tally);

impl<const V: u32> Service for Renamed<V> {
    type Command = u64;
    type Output = u64;
    const VERSION: u32 = V;
    fn apply(&mut self, number: u64) -> u64 {
        self.0.apply(number)
    }
}

#[track_caller]
fn is_refused(result: Result<Node<Notes<String>>, Error>, by: &str) {
    assert!(result.is_err(), "M17: its commands would end every member");
    let text = format!(r#"this program is "Notes", and the member at {by} runs "Tally": check"#);
    fails(result, &text);
}

/// A program of another application does not join (M17).
#[test]
fn another_service_is_refused_before_it_is_added() {
    let sites = Sites::new(2);
    let a = started(sites.at::<Tally>(0).open_joins().found(&sites.urls[..1]));
    assert_eq!(total(&a), 0);
    is_refused(sites.at(1).join(&sites.urls).wait(), &sites.urls[0]);
    is_refused(sites.at(1).start(&sites.urls).wait(), &sites.urls[0]);
    assert_eq!(a.handle().cluster().members().len(), 1);
    a.invite(&sites.urls[1]).wait().expect("it is invited");
    is_refused(sites.at(1).join(&sites.urls).wait(), &sites.urls[0]);
    assert_eq!(started(sites.at::<Tally>(1).join(&sites.urls)).propose(1).wait().ok(), Some(1));
}

/// A program of another application does not join (M17).
#[test]
fn another_service_is_no_fellow_founder() {
    let sites = Sites::new(2);
    let _a = started(sites.at::<Tally>(0).found(&sites.urls));
    is_refused(sites.at(1).found(&sites.urls).wait(), &sites.urls[0]);

    // The first to notice leaves, and may then be only silent for the other.
    let sites = Sites::new(2);
    let short = |node: NodeSetup| node.join_timeout(std::time::Duration::from_secs(2));
    let tally = sites.at::<Tally>(0).raftnode(short).start(&sites.urls);
    let notes = sites.at::<Notes<String>>(1).raftnode(short).start(&sites.urls);
    let errors = [tally.wait().expect_err("M17"), notes.wait().expect_err("M17")];
    assert!(format!("{errors:?}").contains("this program is"), "{errors:?}");
}

#[test]
fn a_new_version_may_have_a_new_name() {
    let sites = Sites::new(2);
    let a = started(sites.at::<Tally>(0).open_joins().found(&sites.urls[..1]));
    a.propose(1).wait().expect("it is applied");
    fails(sites.at::<Renamed<0>>(1).join(&sites.urls).wait(), "or a higher version");
    let b = started(sites.at::<Renamed<1>>(1).max_version(0).join(&sites.urls));
    assert_eq!(b.read(|renamed| renamed.0.total).wait().ok(), Some(1));
}

/// As with a program of an earlier release.
#[test]
fn a_member_without_a_name_joins_and_is_joined() {
    let sites = Sites::new(3);
    let nameless = |site: usize| -> Setup<Renamed<0>> {
        let node = NodeSetup::new(sites.dir(site), &sites.urls[site]).open_joins();
        sites.at(site).raftnode(|_| node.founding_delay(std::time::Duration::ZERO))
    };
    let _a = started(nameless(0).found(&sites.urls[..1]));
    let b = started(sites.at::<Tally>(1).open_joins().join(&sites.urls[..1]));
    let c = started(nameless(2).join(&sites.urls[1..2]));
    assert_eq!((c.propose(1).wait().ok(), total(&b)), (Some(1), 1));
}
