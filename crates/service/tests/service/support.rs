//! A service for the tests, and the directories and URLs of its members.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use oarlock_ports::wait_for;
use oarlock_service::{Call, Error, Node, NodeEvent, Service, Setup};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

/// Far more than anything takes, also on an overloaded machine.
pub(crate) const BOUND: Duration = Duration::from_mins(1);

/// Counts how often each number was proposed, and answers with the count of all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) counts: HashMap<u64, u32>,
    pub(crate) total: u64,
}

impl Service for Tally {
    type Command = u64;
    type Output = u64;
    fn apply(&mut self, number: u64) -> u64 {
        *self.counts.entry(number).or_default() += 1;
        self.total += 1;
        self.total
    }
}

/// A directory and a URL for each of some members.
pub(crate) struct Sites {
    pub(crate) root: TempDir,
    pub(crate) urls: Vec<String>,
}

impl Sites {
    pub(crate) fn new(count: usize) -> Self {
        let url = |_| format!("http://127.0.0.1:{}", oarlock_ports::free_port().expect("a port"));
        Self {
            root: tempfile::tempdir().expect("a directory"),
            urls: (0..count).map(url).collect(),
        }
    }

    pub(crate) fn dir(&self, site: usize) -> PathBuf {
        self.root.path().join(site.to_string())
    }

    pub(crate) fn wipe(&self, site: usize) {
        std::fs::remove_dir_all(self.dir(site)).expect("it exists");
    }

    /// A member with faster elections, and without the delay of a sole founder.
    pub(crate) fn at<S: Service>(&self, site: usize) -> Setup<S> {
        Node::at(self.dir(site), &self.urls[site])
            .config(|config| config.heartbeat_interval(Duration::from_millis(30)))
            .raftnode(|node| node.founding_delay(Duration::ZERO).join_timeout(BOUND))
    }

    /// Bootstraps a cluster of the first `count` sites, or restarts its members.
    pub(crate) fn found<S: Service>(&self, count: usize) -> Vec<Node<S>> {
        let calls: Vec<_> = (0..count).map(|at| self.at(at).found(&self.urls[..count])).collect();
        calls.into_iter().map(started).collect()
    }

    /// Lets a site join through the first one, and waits until it votes.
    pub(crate) fn grow<S: Service>(&self, first: &Node<S>, site: usize) -> Node<S> {
        first.invite(&self.urls[site]).wait().expect("it is invited");
        let node = started(self.at(site).join(&self.urls[..1]));
        let id = node.handle().id();
        for member in [&node, first] {
            member.handle().until_voter(id, BOUND).wait().expect("it catches up");
        }
        node
    }
}

pub(crate) fn started<S: Service>(call: Call<Node<S>>) -> Node<S> {
    call.wait().expect("it starts").with_timeout(BOUND)
}

/// Lets a join that is refused fail at the first answer.
pub(crate) fn impatient<S: Service>(setup: Setup<S>) -> Setup<S> {
    setup.raftnode(|node| node.join_timeout(Duration::ZERO))
}

pub(crate) fn total(node: &Node<Tally>) -> u64 {
    node.read(|tally| tally.total).wait().expect("it is confirmed")
}

/// The position of the member that leads.
pub(crate) fn leader<S: Service>(nodes: &[Node<S>]) -> usize {
    wait_for("a leader", || {
        nodes.iter().position(|node| node.handle().leader() == node.handle().id())
    })
}

/// Makes a voter a learner. A leader first hands over, which is refused if a slow disk holds up its successor.
pub(crate) fn demote<S: Service>(through: &Node<S>, id: u64) {
    let handle = through.handle();
    wait_for("the demotion", || {
        let result = handle.demote(id).wait();
        let is_learner = handle.cluster().learners().any(|learner| learner.id == id);
        if let Err(error) = result {
            assert!(is_learner || error.may_retry(), "{error}");
        }
        is_learner.then_some(())
    });
}

/// Waits for an event. Those that describe the present count too.
pub(crate) fn event<S: Service>(
    node: &Node<S>,
    is_wanted: impl Fn(&NodeEvent) -> bool,
) -> NodeEvent {
    let mut events = node.events();
    wait_for("the event", || std::iter::from_fn(|| events.try_recv()).find(&is_wanted))
}

/// Asserts that a call fails, and that `main` would print `text` for it.
#[track_caller]
pub(crate) fn fails<T: std::fmt::Debug>(result: Result<T, Error>, text: &str) -> Error {
    let error = result.expect_err(text);
    assert!(format!("{error:?}").contains(text), "{text:?} is missing in: {error:?}");
    error
}
