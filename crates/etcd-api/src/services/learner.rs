//! The code with which a learner refuses a call, so that etcd's Go client tries its next endpoint.
//!
//! Up to 3.5 that client moves on at `UNAVAILABLE`, and only for calls that it may repeat. From 3.6 on it moves on at
//! `FAILED_PRECONDITION`, for all calls (`isSafeRetry` in its `retry_interceptor.go`).

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use tonic::Code;

static CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");

/// The methods that the Go client does not repeat.
const WRITES: [&str; 8] = [
    "Put",
    "DeleteRange",
    "Txn",
    "Compact",
    "MemberAdd",
    "MemberRemove",
    "MemberUpdate",
    "MemberPromote",
];

/// The version of etcd's Go client that sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientVersion(Option<(u32, u32)>);

impl ClientVersion {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self(headers.get(&CLIENT_API_VERSION).and_then(major_and_minor))
    }

    /// The `x` of a version 3.x.
    pub(crate) const fn minor(self) -> Option<u32> {
        match self.0 {
            Some((3, minor)) => Some(minor),
            _ => None,
        }
    }

    /// The code for a call of the method at `path`.
    pub(crate) fn learner_code(self, path: &str) -> Code {
        match self.0 {
            Some(version) if version >= (3, 6) => Code::FailedPrecondition,
            None if is_write(path) => Code::FailedPrecondition,
            Some(_) | None => Code::Unavailable,
        }
    }
}

fn is_write(path: &str) -> bool {
    path.rsplit('/').next().is_some_and(|method| WRITES.contains(&method))
}

fn major_and_minor(version: &HeaderValue) -> Option<(u32, u32)> {
    let mut numbers = version.to_str().ok()?.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}
