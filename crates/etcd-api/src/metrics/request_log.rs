//! Logs unary calls: slow and large ones as warnings, and all others for debugging (S13).

use std::{fmt, net::SocketAddr, time::Duration};

use bytes::Bytes;
use log::Level;
use oarlock_grpc::MESSAGE_HEADER;
use oarlock_kv::auth::Identity;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;
use tonic::Code;

/// A call with a larger request or response is logged.
const LARGE_BYTES: u64 = 1 << 20;
/// The limit for the warnings in a [`PERIOD`].
const MAX_WARNINGS: u32 = 10;
const PERIOD: Duration = Duration::from_secs(10);
/// How much of a key or a name is shown.
const SHOWN_BYTES: usize = 96;

/// The methods that wait for other clients, hash a password, or visit every key.
const SLOW_BY_DESIGN: [&str; 8] = [
    "Lock",
    "Campaign",
    "Authenticate",
    "UserAdd",
    "UserChangePassword",
    "Defragment",
    "Hash",
    "HashKV",
];

#[derive(Debug)]
pub(crate) struct RequestLog {
    slow: Duration,
    warnings: Mutex<Warnings>,
}

#[derive(Debug, Default)]
struct Warnings {
    period_began: Option<Instant>,
    in_period: u32,
    left_out: u64,
}

/// A call as the log shows it. It has no field for a value, a password or a token.
pub(crate) struct EndedCall<'a> {
    pub(crate) path: &'a str,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) user: Option<&'a Identity>,
    pub(crate) keys: Option<&'a Keys>,
    pub(crate) request_bytes: u64,
    pub(crate) response_bytes: u64,
    pub(crate) took: Duration,
    pub(crate) code: Code,
}

impl RequestLog {
    pub(crate) fn new(slow: Duration) -> Self {
        Self { slow, warnings: Mutex::default() }
    }

    /// Whether such a call may be logged. `bytes` is the larger of its request and its response.
    #[inline]
    pub(crate) fn wants(&self, took: Duration, bytes: u64) -> bool {
        took > self.slow
            || bytes > LARGE_BYTES
            || log::log_enabled!(target: "oarlock_server::requests", Level::Debug)
    }

    pub(crate) fn log(&self, call: &EndedCall<'_>) {
        let (level, kind, left_out) = match self.fault(call) {
            None => (Level::Debug, "a", 0),
            Some(kind) => match self.warnings.lock().claim() {
                Some(left_out) => (Level::Warn, kind, left_out),
                None => (Level::Debug, kind, 0),
            },
        };

        if left_out == 0 {
            log::log!(target: "oarlock_server::requests", level, "{kind} request: {call}");
        } else {
            log::log!(
                target: "oarlock_server::requests",
                level,
                "{kind} request: {call} ({left_out} such warnings were left out before)"
            );
        }
    }

    /// Why the call deserves a warning.
    fn fault(&self, call: &EndedCall<'_>) -> Option<&'static str> {
        if call.took > self.slow && !SLOW_BY_DESIGN.contains(&call.method()) {
            return Some("a slow");
        }
        (call.request_bytes.max(call.response_bytes) > LARGE_BYTES).then_some("a large")
    }
}

impl Warnings {
    /// If a warning is due, returns how many were left out since the last one.
    fn claim(&mut self) -> Option<u64> {
        if self.period_began.is_none_or(|began| began.elapsed() >= PERIOD) {
            self.period_began = Some(Instant::now());
            self.in_period = 0;
        }
        if self.in_period == MAX_WARNINGS {
            self.left_out += 1;
            return None;
        }

        self.in_period += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

impl EndedCall<'_> {
    fn method(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

impl fmt::Display for EndedCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(address) = self.address {
            write!(f, "client={address} ")?;
        }
        if let Some(user) = Shown::user(self.user) {
            write!(f, "user={user} ")?;
        }
        write!(f, "method={} ", self.method())?;
        if let Some(Keys { key, end }) = self.keys {
            write!(f, "key={key} ")?;
            if !end.0.is_empty() {
                write!(f, "range_end={end} ")?;
            }
        }

        let Self { request_bytes, response_bytes, took, code, .. } = self;
        let millis = took.as_secs_f64() * 1000.0;
        write!(
            f,
            "request_bytes={request_bytes} response_bytes={response_bytes} ms={millis:.1} code={code:?}"
        )
    }
}

/// The beginning of a client's bytes, with one more byte if there are more.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shown(Vec<u8>);

impl Shown {
    fn of(bytes: &[u8]) -> Self {
        Self(bytes[..bytes.len().min(SHOWN_BYTES + 1)].to_vec())
    }

    pub(super) fn user(caller: Option<&Identity>) -> Option<Self> {
        let Some(Identity::User { name, .. }) = caller else { return None };
        Some(Self::of(name.as_bytes()))
    }
}

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shown, rest) = self.0.split_at(self.0.len().min(SHOWN_BYTES));
        write!(f, "\"{}\"{}", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
    }
}

/// The key or the range of a request. For a transaction, those of one of its operations.
#[derive(Debug)]
pub(crate) struct Keys {
    key: Shown,
    end: Shown,
}

// The parts of etcd's requests that name keys. Of a repeated field they keep the last, and so take no memory.
#[derive(Message)]
struct RangeKeys {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
}

#[derive(Message)]
struct PutKey {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Message)]
struct OperationKeys {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeKeys>,
    #[prost(message, optional, tag = "2")]
    put: Option<PutKey>,
    #[prost(message, optional, tag = "3")]
    delete: Option<RangeKeys>,
}

#[derive(Message)]
struct TxnKeys {
    #[prost(bytes = "bytes", optional, tag = "2")]
    success: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    failure: Option<Bytes>,
}

impl From<PutKey> for RangeKeys {
    fn from(put: PutKey) -> Self {
        Self { key: put.key, range_end: Bytes::new() }
    }
}

impl Keys {
    /// The keys in a request's `message`, with gRPC's header, if the method at `path` has any.
    pub(crate) fn of(path: &str, message: &Bytes) -> Option<Self> {
        let method = path.strip_prefix("/etcdserverpb.KV/")?;
        let message = message.slice(MESSAGE_HEADER.min(message.len())..);
        let keys = match method {
            "Range" | "DeleteRange" => RangeKeys::decode(message).ok()?,
            "Put" => PutKey::decode(message).ok()?.into(),
            "Txn" => {
                let TxnKeys { success, failure } = TxnKeys::decode(message).ok()?;
                let OperationKeys { range, put, delete } =
                    OperationKeys::decode(success.or(failure)?).ok()?;
                put.map(RangeKeys::from).or(delete).or(range)?
            }
            _ => return None,
        };
        Some(Self { key: Shown::of(&keys.key), end: Shown::of(&keys.range_end) })
    }
}

#[cfg(test)]
mod tests {
    use oarlock_kv::pb::{PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request};

    use super::*;

    fn call<'a>(path: &'a str, keys: Option<&'a Keys>, took: Duration) -> EndedCall<'a> {
        EndedCall {
            path,
            address: None,
            user: None,
            keys,
            request_bytes: 1,
            response_bytes: 2,
            took,
            code: Code::Ok,
        }
    }

    #[test]
    fn a_key_is_shown_short_and_as_text_and_its_value_never() {
        let key = [b"a\"\n\x1b\xff".as_slice(), &[b'k'; 500]].concat();
        let put = PutRequest { key: key.into(), value: "secret".into(), ..PutRequest::default() };
        let op = RequestOp { request: Some(Request::RequestPut(put.clone())) };
        let range =
            RangeRequest { key: "a".into(), range_end: "z".into(), ..RangeRequest::default() };
        let earlier = RequestOp { request: Some(Request::RequestRange(range)) };
        let txn = TxnRequest { success: vec![earlier, op], ..TxnRequest::default() };

        for (method, message) in [("Put", put.encode_to_vec()), ("Txn", txn.encode_to_vec())] {
            let path = format!("/etcdserverpb.KV/{method}");
            let keys = Keys::of(&path, &[vec![0; MESSAGE_HEADER], message].concat().into());
            let key = format!(r#""a\"\n\x1b\xff{}"..."#, "k".repeat(SHOWN_BYTES - 5));
            assert_eq!(
                call(&path, keys.as_ref(), Duration::ZERO).to_string(),
                format!(
                    "method={method} key={key} request_bytes=1 response_bytes=2 ms=0.0 code=Ok"
                ),
                "S13"
            );
        }
    }

    #[test]
    fn a_call_that_waits_by_design_is_not_slow() {
        let log = RequestLog::new(Duration::from_millis(300));
        assert_eq!(log.fault(&call("/etcdserverpb.KV/Put", None, PERIOD)), Some("a slow"));
        assert_eq!(log.fault(&call("/v3lockpb.Lock/Lock", None, PERIOD)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_warning_counts_those_that_were_left_out() {
        let mut warnings = Warnings::default();
        assert_eq!((0..25).filter_map(|_| warnings.claim()).count(), 10);
        tokio::time::advance(PERIOD).await;
        assert_eq!([warnings.claim(), warnings.claim()], [Some(15), Some(0)]);
    }
}
