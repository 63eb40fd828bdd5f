//! Ids of proposals, members and clusters. Derived ids are stored in logs, so their derivations must never change.

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

/// Identifies a proposal, so that it takes effect at most once, and its proposer gets the answer from any member's log.
///
/// It is stored in front of an application entry's data, and in the [context](crate::ChangeContext) of a conf change.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct ProposalId {
    /// The member that took the proposal from its client.
    pub origin: u64,
    /// The number of starts of that member.
    pub incarnation: u64,
    /// The number of the proposal since that start, from 1.
    pub sequence: u64,
}

impl ProposalId {
    /// The id of proposal number `sequence` in start number `incarnation` of the member `origin`.
    #[must_use]
    pub const fn new(origin: u64, incarnation: u64, sequence: u64) -> Self {
        Self { origin, incarnation, sequence }
    }
}

/// The id of a member, derived as in etcd.
///
/// As in its `computeMemberId` (`server/etcdserver/api/membership/member.go`), the id is the first eight bytes of SHA-1
/// over the sorted peer URLs, the cluster token and, for a member added to a running cluster, the time in decimal.
///
/// When a cluster is bootstrapped, every member computes all ids from the same flags, so the time is left out. For a
/// member that is added later, the time makes sure that a member which returns with its old URLs does not get an id
/// that was removed for good; the token is empty then.
///
/// ```
/// use oarlock_membership::member_id;
/// let urls = ["http://10.0.0.8:2379".to_string()];
/// assert_eq!(member_id(&urls, "", None), 14544069596553697298);
/// assert_eq!(member_id(&urls, "", Some(472662245)), 2448790162483548276);
/// ```
#[must_use]
pub fn member_id(peer_urls: &[String], token: &str, unix_seconds: Option<u64>) -> u64 {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url.as_bytes());
    }
    hash.update(token.as_bytes());
    if let Some(seconds) = unix_seconds {
        hash.update(seconds.to_string().as_bytes());
    }
    id_from_hash(hash)
}

/// The id of a cluster, derived as in etcd.
///
/// As in its `genID` (`server/etcdserver/api/membership/cluster.go`), the id is the first eight bytes of SHA-1 over the
/// ids of the initial members, ascending, each as eight bytes big-endian.
///
/// It is computed once, when the cluster is bootstrapped, and stays the same when members change.
///
/// ```
/// use oarlock_membership::cluster_id;
/// assert_eq!(cluster_id([3, 1, 2]), 0x70b9aefc37c00c85);
/// ```
#[must_use]
pub fn cluster_id(ids: impl IntoIterator<Item = u64>) -> u64 {
    let mut ids: Vec<u64> = ids.into_iter().collect();
    ids.sort_unstable();
    let mut hash = Sha1::new();
    for id in ids {
        hash.update(id.to_be_bytes());
    }
    id_from_hash(hash)
}

/// The id that cluster `old` gets from rescue number `epoch`.
///
/// With the new id, the rescued member refuses members of the lost majority that come back. (etcd keeps the id, so they
/// can talk to each other, etcd #8169.) The id is computed, not random, so that planning twice gives the same plan. It
/// is never `old` and never 0.
#[must_use]
pub fn rescued_cluster_id(old: u64, epoch: u64) -> u64 {
    let mut round: u64 = 0;
    loop {
        let mut hash = Sha1::new();
        hash.update(b"oarlock rescue");
        for part in [old, epoch, round] {
            hash.update(part.to_be_bytes());
        }
        let id = id_from_hash(hash);
        if id != old && id != 0 {
            return id;
        }
        round += 1;
    }
}

/// The id of a cluster that is bootstrapped from a backup: the first eight bytes of SHA-1 over a prefix, the id that
/// the founders would have without one (8 bytes, big-endian), and the SHA-256 of the backup's content.
pub(crate) fn backup_id(founders: u64, content: &[u8; 32]) -> u64 {
    let mut hash = Sha1::new();
    hash.update(b"oarlock backup");
    hash.update(founders.to_be_bytes());
    hash.update(content);
    id_from_hash(hash)
}

pub(crate) fn id_from_hash(hash: Sha1) -> u64 {
    let digest: [u8; 20] = hash.finalize().into();
    digest.iter().take(8).fold(0, |id, &byte| id << 8 | u64::from(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(urls: &[&str]) -> Vec<String> {
        urls.iter().map(ToString::to_string).collect()
    }

    /// The values of etcd's TestMemberTime and TestGenID, and ids that etcd prints for common flags.
    #[test]
    fn member_ids_are_etcds() {
        let table: &[(&[&str], &str, Option<u64>, u64)] = &[
            (&["http://10.0.0.8:2379"], "", None, 14544069596553697298),
            (&["http://10.0.0.8:2379"], "", Some(472662245), 2448790162483548276),
            (&["http://10.0.0.8:2379"], "etcd", Some(472662245), 6973882743191604649),
            (&["http://10.0.0.1:2379"], "", Some(472662245), 1466075294948436910),
            (&["http://10.0.0.1:2379", "http://10.0.0.2:2379"], "", None, 16552244735972308939),
            (&["http://10.0.0.2:2379", "http://10.0.0.1:2379"], "", None, 16552244735972308939),
            (&["http://localhost:2380"], "etcd-cluster", None, 0x8e9e05c52164694d),
            (&["http://127.0.0.1:12380"], "etcd-cluster-1", None, 0x8211f1d0f64f3269),
            (&["http://127.0.0.1:22380"], "etcd-cluster-1", None, 0x91bc3c398fb3c146),
            (&["http://127.0.0.1:32380"], "etcd-cluster-1", None, 0xfd422379fda50e48),
        ];
        for (list, token, time, id) in table {
            assert_eq!(member_id(&urls(list), token, *time), *id, "{list:?} {token:?} {time:?}");
        }
    }

    #[test]
    fn cluster_ids_are_etcds() {
        let table: &[(&[u64], u64)] = &[
            (&[0x8e9e05c52164694d], 0xcdf818194e3a8c32),
            (&[0x8211f1d0f64f3269, 0x91bc3c398fb3c146, 0xfd422379fda50e48], 0xef37ad9dc622a7c4),
            (&[0xfd422379fda50e48, 0x8211f1d0f64f3269, 0x91bc3c398fb3c146], 0xef37ad9dc622a7c4),
            (&[1, 2], 0x869b3badfbf1d6b7),
            (&[1, 2, 3], 0x70b9aefc37c00c85),
        ];
        for (ids, id) in table {
            assert_eq!(cluster_id(ids.iter().copied()), *id, "{ids:x?}");
        }
    }

    #[test]
    fn each_rescue_has_an_id_of_its_own() {
        let ids: std::collections::BTreeSet<u64> =
            (0..100).map(|epoch| rescued_cluster_id(5, epoch)).collect();
        assert_eq!(ids.len(), 100);
        assert!(!ids.contains(&5), "{ids:?}");
        assert!(!ids.contains(&0), "{ids:?}");
        assert_eq!(rescued_cluster_id(5, 1), rescued_cluster_id(5, 1));
        assert_ne!(rescued_cluster_id(5, 1), rescued_cluster_id(6, 1));
        // Released versions computed this id and stored it in logs, so it must never change.
        assert_eq!(rescued_cluster_id(0xcdf818194e3a8c32, 1), RESCUED);
    }

    #[test]
    fn founders_with_different_backups_bootstrap_different_clusters() {
        let ids = [5, backup_id(5, &[0; 32]), backup_id(5, &[1; 32]), backup_id(6, &[0; 32])];
        for (position, id) in ids.iter().enumerate() {
            assert!(!ids[..position].contains(id), "{ids:x?}");
        }
        // Founders may run different versions, so this id must never change.
        assert_eq!(backup_id(0xcdf818194e3a8c32, &[7; 32]), RESTORED);
    }

    const RESTORED: u64 = 0x625434124c372426;

    const RESCUED: u64 = 0x883cfb7bc875075f;
}
