//! Describes records as text.

use bytes::Bytes;
use oarlock_kv::command;
use oarlock_membership::{ChangeEntry, EntryKind, EntryView};
use oarlock_raftnode::bootstrap::Metadata;
use oarlock_raftnode::wire::{AttributeUpdate, ComparisonStep, Payload};
use oarlock_wal::{Content, Entry, HardState};

/// The owner of the log, or `None` if the log is not a server's.
pub(super) fn owner(metadata: &Bytes) -> Option<String> {
    let Metadata { id, cluster_id, incarnation, directory_id, rescue_epoch, .. } =
        Metadata::decode(metadata.clone()).ok()?;
    Some(format!(
        "member {id:x} of cluster {cluster_id:x}, incarnation {incarnation}, birth {directory_id:016x}, \
         rescues {rescue_epoch}"
    ))
}

/// Describes a record without entries. `owner` is the [`owner`] of its metadata, if it has some.
pub(super) fn record(content: &Content, owner: Option<String>) -> String {
    match content {
        Content::Metadata { .. } => owner.unwrap_or_else(|| content.to_string()),
        Content::HardState(hard_state) => state(hard_state),
        Content::Checkpoint { hard_state, last, snapshot, metadata, .. } => {
            let owner = match &owner {
                Some(owner) => owner,
                None if metadata.is_empty() => "no metadata",
                None => "metadata that is not a server's",
            };
            let mark = snapshot.as_ref().map(|mark| format!(", snapshot at {}", mark.id()));
            let mark = mark.unwrap_or_default();
            format!("checkpoint: {owner}; {}, last {last}{mark}", state(hard_state))
        }
        _ => content.to_string(),
    }
}

fn state(state: &HardState) -> String {
    format!("term {}, vote {:x}, commit {}", state.term, state.vote, state.commit)
}

/// Describes an entry of a server's log.
pub(super) fn entry(entry: &Entry) -> String {
    let kind = match entry.kind {
        0 => return normal(entry),
        1 => EntryKind::ConfChange,
        2 => EntryKind::ConfChangeV2,
        other => return format!("entry of the unknown kind {other}, {} bytes", entry.data.len()),
    };

    let view = EntryView { index: entry.index, term: entry.term, kind, data: &entry.data };
    match ChangeEntry::read(&view) {
        Ok(Some(change)) => format!("members: {change}"),
        Ok(None) => "members: nothing".to_owned(),
        Err(error) => format!("members: {error}"),
    }
}

/// The data of an entry without the hash of a password or token, or the cluster's secret. The log's owner is not asked
/// for: its record may be the damaged one.
pub(super) fn redacted(entry: &Entry) -> Bytes {
    let data = match Payload::decode(&entry.data) {
        Ok(Payload::Application { data, .. }) => data,
        Ok(levels @ Payload::Levels(_)) => return levels.encode(),
        _ => return entry.data.clone(),
    };
    let header = &entry.data[..entry.data.len() - data.len()];
    [header, &command::redact(data)].concat().into()
}

fn normal(entry: &Entry) -> String {
    match Payload::decode(&entry.data) {
        Ok(Payload::Empty) => "empty".to_owned(),
        Ok(Payload::Application { data, .. }) => command::describe(data),
        Ok(Payload::Attributes { update, .. }) => match update {
            AttributeUpdate::Publish { member, name, client_urls, .. } => {
                let urls = client_urls.join(",");
                format!("member {member:x} is {name:?}, clients reach it at {urls}")
            }
            AttributeUpdate::PeerUrls { member, peer_urls } => {
                format!("member {member:x} is reached by peers at {}", peer_urls.join(","))
            }
            other => format!("{other:?}"),
        },
        Ok(Payload::Levels(to)) => format!("the cluster rises to level {to}"),
        Ok(Payload::Comparison { id, step }) => match step {
            ComparisonStep::Begin => "members compare their states here".to_owned(),
            ComparisonStep::Answer { index, fingerprint, .. } => {
                format!("member {:x} had the state {fingerprint:016x} at entry {index}", id.origin)
            }
            other => format!("{other:?}"),
        },
        Ok(other) => format!("{other:?}"),
        Err(error) => format!("{} bytes: {error}", entry.data.len()),
    }
}

#[cfg(test)]
mod tests {
    use oarlock_membership::Levels;

    use super::*;

    #[test]
    fn a_level_upgrade_is_shown_in_words() {
        let data = Payload::Levels(Levels { library: 1, machine: 2 }).encode();
        assert_eq!(entry(&Entry::new(7, 1, 0, data)), "the cluster rises to level 1.2");
    }
}
