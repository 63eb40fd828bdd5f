//! What a backup says about the cluster that it was taken from.

use std::fmt::Write;

/// The cluster that a backup is taken from. etcd's tools show some of this information, but a restored cluster keeps
/// none of it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Origin {
    /// The members, ascending by id.
    pub members: Vec<Member>,
    /// The ids of members that were removed, ascending.
    pub removed: Vec<u64>,
    /// The version of etcd whose API the cluster serves, such as `3.5.0`.
    pub version: String,
    /// The last entry of the log that is in the store.
    pub index: u64,
    /// The term of the log.
    pub term: u64,
}

/// A member, as a backup names it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Member {
    /// The member's id.
    pub id: u64,
    /// The member's name; empty until the member has started.
    pub name: String,
    /// The URLs for other members.
    pub peer_urls: Vec<String>,
    /// The URLs for clients.
    pub client_urls: Vec<String>,
    /// Whether the member has no vote.
    pub is_learner: bool,
}

impl Origin {
    /// A cluster without members that serves the API of etcd `version`. Set the other fields afterwards.
    #[must_use]
    pub fn new(version: impl Into<String>) -> Self {
        Self { version: version.into(), ..Self::default() }
    }

    /// The members as etcd stores Raft's configuration (`raftpb.ConfState`).
    pub(super) fn conf_state(&self) -> String {
        let voters = id_list(self.members.iter().filter(|member| !member.is_learner));
        let learners = id_list(self.members.iter().filter(|member| member.is_learner));
        let learners =
            if learners.is_empty() { learners } else { format!(r#""learners":[{learners}],"#) };
        format!(r#"{{"voters":[{voters}],{learners}"auto_leave":false}}"#)
    }
}

impl Member {
    /// A voter without URLs. Set the other fields afterwards.
    #[must_use]
    pub fn new(id: u64, name: impl Into<String>) -> Self {
        Self { id, name: name.into(), ..Self::default() }
    }

    /// The member as etcd stores it (`membership.Member`).
    pub(super) fn to_json(&self) -> String {
        let mut json = format!(r#"{{"id":{},"peerURLs":{}"#, self.id, url_array(&self.peer_urls));
        if self.is_learner {
            json.push_str(r#","isLearner":true"#);
        }
        if !self.name.is_empty() {
            json = format!(r#"{json},"name":{}"#, quoted(&self.name));
        }
        if !self.client_urls.is_empty() {
            json = format!(r#"{json},"clientURLs":{}"#, url_array(&self.client_urls));
        }
        json + "}"
    }
}

/// The ids of `members`, separated by commas.
fn id_list<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    let ids: Vec<_> = members.map(|member| member.id.to_string()).collect();
    ids.join(",")
}

/// `urls` as an array of JSON.
fn url_array(urls: &[String]) -> String {
    let urls: Vec<_> = urls.iter().map(|url| quoted(url)).collect();
    format!("[{}]", urls.join(","))
}

/// `text` as a string of JSON.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\0'..='\x1f' => {
                write!(quoted, "\\u{:04x}", character as u32).expect("a string takes all");
            }
            _ => quoted.push(character),
        }
    }
    quoted + "\""
}
