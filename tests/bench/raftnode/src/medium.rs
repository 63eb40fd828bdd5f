//! The logs and networks on which three members are compared with openraft's.

use std::path::Path;

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_bench_harness::costs::Traffic;
use oarlock_bench_harness::data::Noise;
use oarlock_raftnode::Config;

use crate::direct::DirectNodes;
use crate::machine::Counter;
use crate::nodes::{Node, Nodes, without_snapshots};
use crate::work::LEN;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Medium {
    /// Synced logs, and TCP on the loopback.
    Tcp,
    /// Synced logs, and function calls for a network.
    Synced,
    /// Logs in memory, and function calls for a network.
    Memory,
}

impl Medium {
    pub(crate) const ALL: [Self; 3] = [Self::Tcp, Self::Synced, Self::Memory];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Synced => "synced",
            Self::Memory => "memory",
        }
    }

    /// The bytes of a write. In memory it is empty, as in openraft's benchmark.
    pub(crate) fn len(self) -> usize {
        if self == Self::Memory { 0 } else { LEN }
    }

    pub(crate) fn data(self) -> Bytes {
        Noise::new().payload(0, self.len())
    }
}

/// Our three members.
pub(crate) enum OurNodes {
    Tcp(Nodes),
    Direct(DirectNodes),
}

impl OurNodes {
    /// The options are `Config::shared_passes`, and `never_blocks` on the state machine.
    pub(crate) fn start(medium: Medium, dir: &Path, with_options: bool) -> Result<Self> {
        let config = if medium == Medium::Memory {
            Config::new().founding_delay(std::time::Duration::ZERO)
        } else {
            without_snapshots()
        };
        let config = config.shared_passes(with_options);
        let machine = Counter::new(with_options);
        Ok(match medium {
            Medium::Tcp => Self::Tcp(Nodes::with_machine(&config, dir, 3, &machine)?),
            Medium::Synced => Self::Direct(DirectNodes::start(&config, Some(dir), &machine)?),
            Medium::Memory => Self::Direct(DirectNodes::start(&config, None, &machine)?),
        })
    }

    pub(crate) fn leader(&self) -> Result<&Node> {
        match self {
            Self::Tcp(all) => Ok(&all.nodes[all.leader()?]),
            Self::Direct(all) => Ok(&all.leader),
        }
    }

    pub(crate) fn traffic(&self) -> Traffic {
        match self {
            Self::Tcp(all) => all.traffic(),
            Self::Direct(all) => all.traffic(),
        }
    }
}
