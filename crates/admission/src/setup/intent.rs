//! What a program's flags or calls ask of a start.

use std::time::Duration;

use oarlock_core::bootstrap::Standalone;
use oarlock_membership::{Cluster, Levels, Member, same_url};
use serde::{Deserialize, Serialize};

use crate::Survey;
use crate::network::{MAX_PEERS, answer_timeout};

/// Members by name, each with its peer URLs.
pub type MemberList = Vec<(String, Vec<String>)>;

/// What a start is to do. Where the server and `NodeSetup` differ, a field says how.
#[derive(Clone, Debug)]
pub struct Intent {
    /// How the member enters its cluster.
    pub goal: Goal,
    /// The member's name in `members`.
    pub name: String,
    /// The member's peer URLs. There is at least one.
    pub urls: Vec<String>,
    /// The founders, or the members to ask.
    pub members: MemberList,
    /// The token of a new cluster.
    pub token: String,
    /// The levels at which a new cluster begins.
    pub bootstrap_levels: Levels,
    /// The levels, ascending, that a founder takes instead if other founders have begun at them.
    pub adoptable_levels: Vec<Levels>,
    /// The highest levels that the program reads, and may use.
    pub reads: Levels,
    /// Whether the program is the server, whose flags the advice may name.
    pub is_server: bool,
    /// The program's application, if it has a name.
    pub application: Option<Application>,
    /// The lowest term of a founder that is restored from a backup, and of a sole voter that is to be rescued (V11).
    pub lowest_term: u64,
    /// Whether an empty cluster is bootstrapped only when all its founders answer. A silent one may have the data.
    pub awaits_all_founders: bool,
    /// Whether a member without data replaces the one that has run at its URL.
    pub replaces: bool,
    /// Whether a member with unusable data has itself replaced.
    pub repairs: bool,
    /// Whether the log is created, and so locked, before the peers are asked. Otherwise a refusal leaves no log.
    pub creates_log_first: bool,
    /// Which members ask their list whether their directory belongs to that cluster, when they restart.
    pub recheck: Recheck,
    /// How a forgotten order is kept from rescuing a member again.
    pub rescue_guard: RescueGuard,
    /// How long the member listens before it bootstraps a cluster, or is rescued.
    pub founding_delay: Duration,
    /// How long it waits for the others; `None` for the default of each check. The join of
    /// [`Goal::JoinAsListed`] takes at most its default.
    pub timeout: Option<Duration>,
    /// How long one member may take to answer; see [`answer_timeout`].
    pub answer_timeout: Duration,
}

/// How a member enters its cluster. With all goals but the last two, a directory that holds a member is restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Asks the listed members for admission, and waits while they cannot decide.
    Enter {
        /// Whether it bootstraps the cluster if all of them are fellow founders.
        may_found: bool,
    },
    /// Bootstraps the cluster, unless a peer objects.
    Found,
    /// Asks any of the listed members for admission.
    Join,
    /// Joins as etcd does: the cluster must have exactly the listed members, and is not asked to change.
    JoinAsListed,
    /// Bootstraps a cluster from the program's backup.
    Restore,
    /// Goes on as the only member.
    Rescue(Rescue),
}

/// The options of a rescue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rescue {
    /// The options of the forced standalone restart.
    pub options: Standalone,
    /// Whether the other members are asked first.
    pub asks: bool,
}

/// See [`Intent::recheck`]. A running member asks the peers in its log anyway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recheck {
    /// No member asks.
    Never,
    /// A member asks if it has never had a peer, and was not rescued. Any peer of another history refuses it.
    AlwaysAlone,
    /// Every member asks.
    Always,
}

/// What an order to rescue does if no ordinary start lies between it and the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RescueGuard {
    /// The member restarts once a majority answers, and is refused otherwise. A sole voter is never rescued.
    AwaitMajority,
    /// The order is ignored, and the member restarts at once. If the last order was refused, a member at URLs that its
    /// log does not record is refused again, unless the order asks no peer. After a rescue, such a member is refused
    /// if it has peers. Neither is refused if it reaches itself at a recorded URL.
    Ignore,
}

/// The application of a program.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Application {
    /// Its name.
    pub name: String,
    /// The highest machine level of the program, whatever its configuration allows.
    pub level: u32,
}

impl Intent {
    /// The intent of `NodeSetup` with its defaults, for the member at `url`. Members are named by their URLs.
    #[must_use]
    pub fn new(goal: Goal, url: &str, members: &[String], reads: Levels) -> Self {
        Self {
            goal,
            name: url.to_owned(),
            urls: vec![url.to_owned()],
            members: members.iter().map(|url| (url.clone(), vec![url.clone()])).collect(),
            token: "oarlock".into(),
            bootstrap_levels: Levels::ZERO,
            adoptable_levels: Vec::new(),
            reads,
            is_server: false,
            application: None,
            lowest_term: 1,
            awaits_all_founders: goal.may_join(),
            replaces: false,
            repairs: false,
            creates_log_first: true,
            recheck: if goal.may_join() { Recheck::Always } else { Recheck::Never },
            rescue_guard: RescueGuard::AwaitMajority,
            founding_delay: Survey::FOUNDING_DELAY,
            timeout: None,
            answer_timeout: answer_timeout(Duration::ZERO),
        }
    }

    /// Takes a list that was looked up. It may spell this member's URLs in another way.
    pub(super) fn set_members(&mut self, members: MemberList) {
        if let Some((_, urls)) = members.iter().find(|(name, _)| *name == self.name) {
            self.urls.clone_from(urls);
        }
        self.members = members;
    }

    pub(super) fn url(&self) -> String {
        self.urls.first().cloned().unwrap_or_default()
    }

    pub(super) fn is_own(&self, url: &str) -> bool {
        self.urls.iter().any(|own| same_url(own, url))
    }

    pub(super) fn is_at(&self, member: &Member) -> bool {
        member.peer_urls.iter().any(|url| self.is_own(url))
    }

    /// Whether the cluster has a member at one of this member's URLs.
    pub(super) fn is_listed_in(&self, cluster: &Cluster) -> bool {
        cluster.members().any(|member| self.is_at(member))
    }

    /// Adds other members' URLs to those that are `known`. The limit lets the queries end, whatever the answers name.
    pub(super) fn learn<'a>(
        &self,
        known: &mut Vec<String>,
        urls: impl Iterator<Item = &'a String>,
    ) {
        for url in urls.filter(|url| !self.is_own(url)) {
            if known.len() < MAX_PEERS && !known.iter().any(|known| same_url(known, url)) {
                known.push(url.clone());
            }
        }
    }

    /// The URLs of the other listed members.
    pub(super) fn others(&self) -> Vec<String> {
        let others = self.members.iter().filter(|(name, _)| *name != self.name);
        others.flat_map(|(_, urls)| urls).filter(|url| !self.is_own(url)).cloned().collect()
    }
}

impl Goal {
    /// Whether a member without data may join a running cluster.
    #[must_use]
    pub const fn may_join(self) -> bool {
        matches!(self, Self::Enter { .. } | Self::Join | Self::JoinAsListed)
    }

    pub(super) const fn is_rescue(self) -> bool {
        matches!(self, Self::Rescue(_))
    }
}
