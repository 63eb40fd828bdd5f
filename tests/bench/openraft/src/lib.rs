//! What the benches of the node and of many groups share of their set-up of openraft.

use std::fmt;

use bytes::Bytes;
use openraft::type_config::alias::DefaultEntryOf;
use openraft::{Config, RaftTypeConfig, impls};
use serde::{Deserialize, Serialize};

mod machine;
pub use machine::{Effect, Machine};

/// The types of its benchmark. `declare_raft_types!` would choose another responder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

impl RaftTypeConfig for Types {
    type D = Request;
    type R = ();
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = impls::Vote<Self::LeaderId>;
    type Membership = impls::Membership<u64, ()>;
    type MembershipEdit = impls::ChangeMembers<u64, ()>;
    type Payload = impls::EntryPayload<Request, Self::Membership>;
    type Entry = DefaultEntryOf<Self>;
    type Responder<T: Send + 'static> = impls::OneshotResponder<Self, T>;
    type Batch<T: Send + 'static> = impls::InlineBatch<T>;
    type AsyncRuntime = impls::TokioRuntime;
    type ErrorSource = impls::BoxedErrorSource;
}

/// The data of a write, if it has any. Clones share it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request(pub Option<Bytes>);

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a request")
    }
}

/// The choices that openraft leaves to its user, and that matter to speed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tuning {
    /// The threads of its runtime.
    pub workers: usize,
    /// Whether the callers have a runtime of their own.
    pub has_callers_apart: bool,
    /// Whether its network implements `stream_append`.
    pub is_pipelined: bool,
    /// `Config::broadcast_submitted_on_append`.
    pub broadcasts_early: bool,
    /// Whether `Config::api_batch_linger_ms` is 1, and not 0.
    pub lingers: bool,
}

impl Tuning {
    pub const PLAIN: Self = Self {
        workers: 1,
        has_callers_apart: false,
        is_pipelined: false,
        broadcasts_early: false,
        lingers: false,
    };

    /// `config` with the choices that are part of it.
    pub fn applied_to(self, config: Config) -> Config {
        Config {
            broadcast_submitted_on_append: Some(self.broadcasts_early),
            api_batch_linger_ms: Some(self.lingers.into()),
            ..config
        }
    }

    pub fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for (workers, has_callers_apart) in [(1, false), (1, true), (2, false)] {
            for is_pipelined in [false, true] {
                for (broadcasts_early, lingers) in [(false, false), (true, false), (true, true)] {
                    all.push(Self {
                        workers,
                        has_callers_apart,
                        is_pipelined,
                        broadcasts_early,
                        lingers,
                    });
                }
            }
        }
        all
    }
}

impl fmt::Display for Tuning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let apart = if self.has_callers_apart { ", callers apart" } else { "" };
        let pipelined = if self.is_pipelined { ", pipelined" } else { "" };
        let early = if self.broadcasts_early { ", early broadcast" } else { "" };
        let linger = if self.lingers { ", linger" } else { "" };
        let threads = if self.workers == 1 { "thread" } else { "threads" };
        write!(f, "{} {threads}{apart}{pipelined}{early}{linger}", self.workers)
    }
}
