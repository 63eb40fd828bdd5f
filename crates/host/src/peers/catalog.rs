//! Asks which groups another host runs, so that no group is bootstrapped a second time with other founders (H11).

use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_raftnode::transport::{QueryError, Transport};

/// The answer has the id and the cluster id of each group, ascending, in eight big-endian bytes each.
pub(super) const QUERY: &str = "oarlock.groups";
/// An answer to a query has at most 1 MiB.
const MAX_GROUPS: usize = 65_000;
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a query's answer or failure is cached for later group creations.
const MAX_AGE: Duration = Duration::from_secs(10);

pub(super) fn encode(groups: impl Iterator<Item = (u64, u64)>) -> Bytes {
    groups
        .take(MAX_GROUPS)
        .flat_map(|(group, cluster)| [group, cluster])
        .flat_map(u64::to_be_bytes)
        .collect()
}

/// The last answer of one host.
#[derive(Default)]
pub(super) struct Catalog {
    pub(super) urls: Vec<String>,
    answer: Bytes,
    asked: Option<Instant>,
}

impl Catalog {
    pub(super) fn at(urls: &[String]) -> Self {
        Self { urls: urls.to_vec(), ..Self::default() }
    }

    /// Whether a host answers at the URL. A refusal counts as an answer.
    pub(super) fn is_reachable(&self, host: u32, transport: &dyn Transport) -> bool {
        let answer =
            transport.query(host.into(), &self.urls, QUERY, Bytes::new(), 3 * QUERY_TIMEOUT);
        matches!(answer, Ok(_) | Err(QueryError::Insecure { .. } | QueryError::Refused { .. }))
    }

    /// The cluster id under which the host runs a group. Blocks on a query if no recent answer is cached.
    pub(super) fn cluster_of(
        &mut self,
        group: u64,
        host: u32,
        transport: &dyn Transport,
    ) -> Option<u64> {
        if self.asked.is_none_or(|asked| asked.elapsed() > MAX_AGE) {
            let answer =
                transport.query(host.into(), &self.urls, QUERY, Bytes::new(), QUERY_TIMEOUT);
            self.answer = answer.unwrap_or_default();
            self.asked = Some(Instant::now());
        }

        let (groups, _) = self.answer.as_chunks::<8>().0.as_chunks::<2>();
        let found = groups.binary_search_by_key(&group.to_be_bytes(), |[group, _]| *group).ok()?;
        Some(u64::from_be_bytes(groups[found][1]))
    }
}
