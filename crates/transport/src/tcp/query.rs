//! Queries, for which the sender needs no member id.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::dial::{DialError, DialTimeouts, dial};
use super::options::TcpOptions;
use super::secure;
use super::shared::TransportState;
use super::url::PeerUrl;
use super::wire::TlsFailure;
use crate::LONGEST;
use crate::codec::{FrameError, FrameLimits, Greeting, Kind};
use crate::log;
use crate::{PeerError, QUERY_MEMBERS, QueryError};

/// An answer is a head of at most 1 MiB.
const ANSWER_LIMITS: FrameLimits = FrameLimits { body: 1 << 20, payloads: 0 };
/// The limit for a query's kind and payload together.
const MAX_QUERY_BYTES: usize = 32 << 10;

/// Sends a query to one URL after the other, until one answers. `timeout` limits the total time. Blocks the calling
/// thread. URLs that begin with `https` need the certificates in `options`.
///
/// [`Handler::query`](crate::Handler::query) of the other side answers. The query (at most 32 KiB) and its answer (at
/// most 1 MiB) are opaque to the transport. The identity of neither side is proven.
///
/// # Errors
/// No URL answered. The error is that of the last one.
pub fn query(
    options: &TcpOptions,
    urls: &[String],
    kind: &str,
    payload: Bytes,
    timeout: Duration,
) -> Result<Bytes, QueryError> {
    let len = kind.len() + payload.len();
    if len > MAX_QUERY_BYTES {
        return Err(QueryError::TooLong { len, limit: MAX_QUERY_BYTES });
    }

    let end = Instant::now() + timeout.min(LONGEST);
    let urls = PeerUrl::parse_all(0, urls).map_err(QueryError::Url)?;
    let mut result = Err(QueryError::Url(PeerError::NoUrl { id: 0 }));
    for (tried, url) in urls.iter().enumerate() {
        let left = end.saturating_duration_since(Instant::now());
        if tried > 0 && left.is_zero() {
            break;
        }
        // Leaves time for the remaining URLs.
        let share = (left / (urls.len() - tried) as u32).max(Duration::from_millis(1));
        result = ask(options, url, kind, payload.clone(), share);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Queries the members of a cluster, as a process does that wants to join. Returns the bytes of [`Handler::members`].
/// With TLS, pass [`QUERY_MEMBERS`] to [`query`] instead.
///
/// [`Handler::members`]: crate::Handler::members
///
/// # Errors
/// As for [`query`].
pub fn query_members(urls: &[String], timeout: Duration) -> Result<Bytes, QueryError> {
    query(&TcpOptions::new(), urls, QUERY_MEMBERS, Bytes::new(), timeout)
}

/// Times a query for the members, which every version answers without its node's thread. Stopping interrupts it.
pub(super) fn round_trip(shared: &TransportState, id: u64, timeout: Duration) -> Option<Duration> {
    let url = shared.peer(id)?.urls.lock().pick()?;
    let time = timeout.clamp(Duration::from_millis(1), LONGEST);
    // A stop cannot interrupt the connecting, so that gets the smaller part.
    let timeouts = DialTimeouts { connect: time / 4, handshake: time, write: time };

    let hello = Greeting::query(QUERY_MEMBERS);
    let side = secure::dialling(&shared.options, &url).ok()?;
    let sockets = Some(&shared.sockets);
    let dialled = dial(&url, side, &hello, Some(Bytes::new()), timeouts, ANSWER_LIMITS, sockets);

    // The lanes keep their connections, so only this shows that a new one would fail.
    if let Err(DialError::Insecure(TlsFailure::Refused { label, reason })) = &dialled
        && shared.claim_log_line(label, id)
    {
        log::warn!("a new connection to member {id:x} at {} fails: {reason}", url.as_str());
    }
    let dialled = dialled.ok()?;
    (dialled.kind == Kind::Answer).then_some(dialled.round_trip)
}

fn ask(
    options: &TcpOptions,
    url: &PeerUrl,
    kind: &str,
    payload: Bytes,
    time: Duration,
) -> Result<Bytes, QueryError> {
    let timeouts = DialTimeouts { connect: time, handshake: time, write: time };
    let hello = Greeting::query(kind);
    let dialled = secure::dialling(options, url)
        .map_err(DialError::Insecure)
        .and_then(|side| dial(url, side, &hello, Some(payload), timeouts, ANSWER_LIMITS, None))
        .map_err(|error| query_error(url, error))?;

    if dialled.kind != Kind::Answer {
        let source = FrameError::Malformed("expected an answer");
        return Err(QueryError::Broken { url: url.as_str().to_owned(), source });
    }
    Ok(dialled.head)
}

fn query_error(url: &PeerUrl, error: DialError) -> QueryError {
    let url = url.as_str().to_owned();
    match error {
        DialError::Insecure(error) => QueryError::Insecure { url, reason: error.to_string() },
        DialError::Io(source) => QueryError::Unreachable { url, source },
        DialError::ForeignProtocol(protocol) => QueryError::ForeignProtocol { url, protocol },
        DialError::Frame(source) => QueryError::Broken { url, source },
        DialError::Refused(refusal) | DialError::WeRefused(refusal) => {
            QueryError::Refused { url, refusal }
        }
        DialError::Stopping => {
            QueryError::Unreachable { url, source: io::ErrorKind::Interrupted.into() }
        }
    }
}
