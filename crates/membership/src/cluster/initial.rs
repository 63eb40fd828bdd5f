//! Bootstraps a cluster: parses and checks the list of initial members, and creates the first entries of the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use super::levels::leveled_id;
use crate::change::context::json;
use crate::record::{ConfChange, ConfChangeType};
use crate::{
    Cluster, DEFAULT_MAX_LEARNERS, EntryKind, Levels, Member, PlannedEntry, UrlFault,
    check_peer_url, cluster_id,
};

/// Why the list of initial members is invalid. The error is in the flags; nothing was written.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InitialError {
    /// The list has no members.
    #[error("the initial cluster has no members")]
    Empty,
    /// A part of the list is not `name=url`.
    #[error("{piece:?} in the initial cluster is not of the form name=url")]
    NotAPair {
        /// The malformed text between two commas.
        piece: String,
    },
    /// Two members have the same name.
    #[error("the name {name:?} occurs twice in the initial cluster")]
    DuplicateName {
        /// The name that occurs twice.
        name: String,
    },
    /// A URL is listed twice, for one member or for two.
    #[error("the peer URL {url} occurs twice in the initial cluster")]
    DuplicateUrl {
        /// The URL that occurs twice.
        url: String,
    },
    /// Two members get the same id.
    #[error(
        "the members {first:?} and {second:?} of the initial cluster get the same id {id:x}; change a peer URL"
    )]
    DuplicateId {
        /// The id that is derived for both.
        id: u64,
        /// The name of one member.
        first: String,
        /// The name of the other.
        second: String,
    },
    /// A member has no peer URL.
    #[error("{name:?} in the initial cluster has no peer URL")]
    NoUrl {
        /// The name of the member.
        name: String,
    },
    /// A peer URL is malformed.
    #[error("the peer URL {url:?} of {name:?} {fault}")]
    BadUrl {
        /// The name of the member.
        name: String,
        /// The URL as it was given.
        url: String,
        /// Which part of the URL is malformed.
        fault: UrlFault,
    },
}

crate::debug::debug_as_message!(InitialError);

/// Parses the value of `--initial-cluster`: `name=url` pairs, separated by commas.
///
/// A name that occurs several times has several URLs, as in etcd. The members are in the order in which their names
/// first occur.
///
/// # Errors
/// [`InitialError::NotAPair`], [`InitialError::Empty`]. [`Cluster::from_initial`] checks names and URLs.
///
/// ```
/// let list = oarlock_membership::parse_initial_cluster("a=http://h1:2380,b=http://h2:2380,a=http://h3:2380")?;
/// assert_eq!(list[0], ("a".into(), vec!["http://h1:2380".into(), "http://h3:2380".into()]));
/// # Ok::<(), oarlock_membership::InitialError>(())
/// ```
pub fn parse_initial_cluster(list: &str) -> Result<Vec<(String, Vec<String>)>, InitialError> {
    let mut members: Vec<(String, Vec<String>)> = Vec::new();
    for piece in list.split(',').map(str::trim).filter(|piece| !piece.is_empty()) {
        let pair = piece.split_once('=').filter(|(name, url)| !name.is_empty() && !url.is_empty());
        let (name, url) =
            pair.ok_or_else(|| InitialError::NotAPair { piece: piece.to_string() })?;
        match members.iter_mut().find(|(known, _)| known == name) {
            Some((_, urls)) => urls.push(url.to_string()),
            None => members.push((name.to_string(), vec![url.to_string()])),
        }
    }
    if members.is_empty() { Err(InitialError::Empty) } else { Ok(members) }
}

/// Checks a list of names and URLs, and returns its members in the order of the list.
pub(crate) fn initial_members<N, L, U>(
    token: &str,
    list: &[(N, L)],
) -> Result<Vec<Member>, InitialError>
where
    N: AsRef<str>,
    L: AsRef<[U]>,
    U: AsRef<str>,
{
    let mut urls_seen = BTreeMap::new();
    let mut ids_seen: BTreeMap<u64, String> = BTreeMap::new();
    let mut members: Vec<Member> = Vec::with_capacity(list.len());
    for (name, urls) in list {
        let name = name.as_ref();
        let urls = urls.as_ref();
        if members.iter().any(|member| member.name == name) {
            return Err(InitialError::DuplicateName { name: name.to_string() });
        }
        if urls.is_empty() {
            return Err(InitialError::NoUrl { name: name.to_string() });
        }

        for url in urls.iter().map(AsRef::as_ref) {
            check_peer_url(url).map_err(|fault| InitialError::BadUrl {
                name: name.to_string(),
                url: url.to_string(),
                fault,
            })?;
            // One member may list an address in two spellings; two members cannot share one.
            let before = urls_seen.insert(crate::url::normal(url), (url, name));
            if before.is_some_and(|(text, owner)| text == url || owner != name) {
                return Err(InitialError::DuplicateUrl { url: url.to_string() });
            }
        }

        let member = Member::initial(name, urls.iter().map(AsRef::as_ref), token);
        if let Some(first) = ids_seen.insert(member.id, name.to_string()) {
            return Err(InitialError::DuplicateId {
                id: member.id,
                first,
                second: name.to_string(),
            });
        }
        members.push(member);
    }
    if members.is_empty() { Err(InitialError::Empty) } else { Ok(members) }
}

/// # Creating a cluster
impl Cluster {
    /// A cluster without members, before its first entry.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self {
            id,
            members: BTreeMap::new(),
            removed: BTreeSet::new(),
            max_learners: DEFAULT_MAX_LEARNERS,
            epoch: 0,
            levels: Levels::ZERO,
            directory_ids: BTreeMap::new(),
            profiles: BTreeMap::new(),
            future_voters: BTreeSet::new(),
            history: None,
            rescue_proof: None,
            secret_digest: None,
        }
    }

    /// The cluster that is bootstrapped from a list of names and peer URLs, such as that of `--initial-cluster`. Ids
    /// are derived as in etcd, and all members are voters.
    ///
    /// The result already contains all members. The applied membership starts with [`Cluster::new`], and reaches the
    /// same state when [`Cluster::bootstrap_entries`] are applied.
    ///
    /// # Errors
    /// [`InitialError`]: an empty list; a name, URL or id that occurs twice; a member without a URL; a malformed URL.
    pub fn from_initial<N, L, U>(token: &str, members: &[(N, L)]) -> Result<Self, InitialError>
    where
        N: AsRef<str>,
        L: AsRef<[U]>,
        U: AsRef<str>,
    {
        let members = initial_members(token, members)?;
        let id = cluster_id(members.iter().map(|member| member.id));
        let members = members.into_iter().map(|member| (member.id, Box::new(member))).collect();
        Ok(Self { members, ..Self::new(id) })
    }

    /// Sets how many learners the cluster allows at a time, for changes that
    /// [carry no limit](crate::ChangeRequest::with_max_learners) themselves.
    ///
    /// The limit decides which changes are refused when they are applied, so it must be the same on every member. Set
    /// it when the cluster is bootstrapped, and never change it.
    ///
    /// `oarlock-raftnode` does not take the limit from the cluster that you bootstrap with. Instead, set it on
    /// `Recovered::cluster` before the first start of every initial member. The limit is stored with the log. A later
    /// start with another limit is refused, and so is a peer with another limit.
    #[must_use]
    pub fn with_max_learners(self, max_learners: u64) -> Self {
        Self { max_learners, ..self }
    }

    /// The same initial members, bootstrapped at these levels instead of 0 and 0. All initial members must use the same
    /// levels. The levels are part of the cluster's id, so members with different levels refuse each other.
    #[must_use]
    pub fn bootstrapped_at(self, levels: Levels) -> Self {
        let id = if levels == Levels::ZERO { self.id } else { leveled_id(self.id, levels) };
        Self { id, levels, ..self }
    }

    /// The same initial members, with state machines that start from the content of a backup instead of an empty state.
    /// `hash` is the SHA-256 of that content. It becomes part of the cluster's id, so initial members with different
    /// backups refuse each other, and so do the members of the cluster that the backup was taken from.
    ///
    /// Set the levels first ([`Cluster::bootstrapped_at`]), because they are part of the id as well.
    #[must_use]
    pub fn bootstrapped_with(self, hash: &[u8; 32]) -> Self {
        Self { id: crate::id::backup_id(self.id, hash), ..self }
    }

    /// The first entries of a new cluster's log, which are equal on every initial member: one *add voter* for each
    /// member, ascending by id, from index 1 at term 1, with the member's JSON as context (etcd's `StartNode`).
    ///
    /// Store them with a hard state that has term 1, no vote, and the last of these entries as commit index, and with
    /// an *empty* initial configuration. If the configuration at index 0 had members, a member that joins later and
    /// replays the log could elect itself.
    #[must_use]
    pub fn bootstrap_entries(&self) -> Vec<PlannedEntry> {
        (1..).zip(self.members()).map(|(index, member)| bootstrap_entry(index, member)).collect()
    }
}

fn bootstrap_entry(index: u64, member: &Member) -> PlannedEntry {
    let change = ConfChange {
        context: json(member).into(),
        ..ConfChange::new(ConfChangeType::AddNode, member.id)
    };
    let data = Bytes::from(change.encode_to_vec());
    PlannedEntry { index, term: 1, kind: EntryKind::ConfChange, data }
}
