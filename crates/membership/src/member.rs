//! One member of a cluster, and its JSON in etcd's format.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{member_id, record};

/// The default limit of learners in a cluster, as in etcd.
pub const DEFAULT_MAX_LEARNERS: u64 = 1;

/// One member of the cluster.
///
/// Its JSON is etcd's `Member`, with the same fields in the same order. Ids are numbers above 2^53, so readers in other
/// languages need 64-bit integers. `isLearner`, `name` and `clientURLs` are left out when empty, and an empty
/// `peerURLs` is `null`. When reading, `null` is allowed for any absent value.
///
/// ```
/// use oarlock_membership::Member;
/// let json = r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"name":"default"}"#;
/// let member: Member = serde_json::from_str(json)?;
/// assert_eq!(member.id, 0x8e9e05c52164694d);
/// assert_eq!(serde_json::to_string(&member)?, json);
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The member's id, never 0; see [`member_id`].
    #[serde(default, deserialize_with = "or_default")]
    pub id: u64,
    /// The URLs for other members, such as `http://10.0.0.1:2380`.
    #[serde(
        rename = "peerURLs",
        default,
        deserialize_with = "or_default",
        serialize_with = "null_if_empty"
    )]
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner: it receives the log and does not vote.
    #[serde(
        rename = "isLearner",
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "is_false"
    )]
    pub is_learner: bool,
    /// The member's name. Empty until the first start, if the member was added to a running cluster.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The URLs for clients. Empty until the first start.
    #[serde(
        rename = "clientURLs",
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub client_urls: Vec<String>,
}

impl Member {
    /// A voter without a name, whose `id` the caller chooses. The id must not be 0, nor that of a removed member.
    #[must_use]
    pub fn new<U: Into<String>>(id: u64, peer_urls: impl IntoIterator<Item = U>) -> Self {
        Self { id, peer_urls: sorted(peer_urls), ..Self::default() }
    }

    /// An initial member of a cluster that is being bootstrapped. Its id is derived from its URLs and the cluster's
    /// token.
    #[must_use]
    pub fn initial<U: Into<String>>(
        name: &str,
        peer_urls: impl IntoIterator<Item = U>,
        token: &str,
    ) -> Self {
        let peer_urls = sorted(peer_urls);
        Self {
            id: member_id(&peer_urls, token, None),
            peer_urls,
            name: name.to_string(),
            ..Self::default()
        }
    }

    /// A member that is added to a running cluster at `unix_seconds`. It has no name, because it publishes that itself
    /// after its first start.
    ///
    /// The id is a hash of the URLs and the time, as in etcd. A removed id is never accepted again
    /// ([`ChangeError::Removed`](crate::ChangeError::Removed)), so the time lets a member return at its old URLs. Pass
    /// the present time, as below; this crate reads no clock. The number is never compared with a clock, so any other
    /// number that was not used with these URLs will do. To retry a request whose outcome is unknown, use the same
    /// `Member`.
    ///
    /// ```
    /// use oarlock_membership::Member;
    ///
    /// let now = std::time::UNIX_EPOCH.elapsed()?.as_secs();
    /// let member = Member::joining(["http://10.0.0.4:2380"], now);
    /// assert_ne!(member.id, Member::joining(["http://10.0.0.4:2380"], now + 1).id);
    /// # Ok::<(), std::time::SystemTimeError>(())
    /// ```
    #[must_use]
    pub fn joining<U: Into<String>>(
        peer_urls: impl IntoIterator<Item = U>,
        unix_seconds: u64,
    ) -> Self {
        let peer_urls = sorted(peer_urls);
        Self { id: member_id(&peer_urls, "", Some(unix_seconds)), peer_urls, ..Self::default() }
    }

    /// Whether the member has ever started, which shows in the name that it has published.
    #[must_use]
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether the member votes.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        !self.is_learner
    }
}

pub(crate) fn sorted<U: Into<String>>(urls: impl IntoIterator<Item = U>) -> Vec<String> {
    let mut urls: Vec<String> = urls.into_iter().map(Into::into).collect();
    urls.sort_unstable();
    urls
}

impl From<Member> for record::Member {
    fn from(member: Member) -> Self {
        let Member { id, peer_urls, is_learner, name, client_urls } = member;
        Self { id, peer_urls, is_learner, name, client_urls }
    }
}

impl From<record::Member> for Member {
    fn from(member: record::Member) -> Self {
        let record::Member { id, peer_urls, is_learner, name, client_urls } = member;
        Self { id, peer_urls, is_learner, name, client_urls }
    }
}

/// Go writes `null` for a list that was never set, and reads `null` as an empty value. This function does the same for
/// every field.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    json: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(json)?.unwrap_or_default())
}

pub(crate) fn null_if_empty<S: Serializer>(urls: &[String], json: S) -> Result<S::Ok, S::Error> {
    if urls.is_empty() { json.serialize_none() } else { urls.serialize(json) }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub(crate) fn is_false(value: &bool) -> bool {
    !*value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_etcds_both_ways() {
        let learner = Member {
            id: u64::MAX,
            peer_urls: vec!["http://a:1".into()],
            is_learner: true,
            ..Member::default()
        };
        let started = Member {
            id: 1 << 53 | 1,
            peer_urls: vec!["http://a:1".into(), "http://b:1".into()],
            name: "n".into(),
            client_urls: vec!["http://c:1".into()],
            ..Member::default()
        };

        for (member, json) in [
            (Member::default(), r#"{"id":0,"peerURLs":null}"#),
            (learner, r#"{"id":18446744073709551615,"peerURLs":["http://a:1"],"isLearner":true}"#),
            (
                started,
                concat!(
                    r#"{"id":9007199254740993,"peerURLs":["http://a:1","http://b:1"],"#,
                    r#""name":"n","clientURLs":["http://c:1"]}"#
                ),
            ),
        ] {
            assert_eq!(serde_json::to_string(&member).expect("encodes"), json);
            assert_eq!(serde_json::from_str::<Member>(json).expect(json), member);
        }
    }

    #[test]
    fn reading_is_lenient_about_absence_and_strict_about_types() {
        let all_null =
            r#"{"id":3,"peerURLs":null,"isLearner":null,"name":null,"clientURLs":null,"later":{}}"#;
        assert_eq!(
            serde_json::from_str::<Member>(all_null).expect("nulls are absence"),
            Member { id: 3, ..Member::default() }
        );
        for json in [
            r#"{"id":-1}"#,
            r#"{"id":"1"}"#,
            r#"{"id":18446744073709551616}"#,
            r#"{"id":1,"peerURLs":"x"}"#,
        ] {
            assert!(serde_json::from_str::<Member>(json).is_err(), "{json}");
        }
    }

    #[test]
    fn records_hold_every_field() {
        let member = Member {
            id: 1,
            peer_urls: vec!["p".into()],
            is_learner: true,
            name: "n".into(),
            client_urls: vec!["c".into()],
        };
        assert_eq!(Member::from(record::Member::from(member.clone())), member);
    }
}
