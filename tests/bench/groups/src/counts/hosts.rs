//! Three hosts without threads.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_host::{HostBuilder, ManualHost};
use oarlock_raftnode::status::Role;
use oarlock_raftnode::transport::{Handler, PeerInfo};

use super::{Answer, Clock, Mailbag, Stepped, output};
use crate::{
    callers::{HOSTS, home, tallies},
    hosts::{Counters, Node},
};

pub(super) struct Hosts {
    /// Each with what it has sent.
    hosts: Vec<(ManualHost<Counters>, Arc<Mailbag>)>,
    handlers: Vec<Arc<dyn Handler>>,
    /// From group 1 on.
    leaders: Vec<Node>,
    clock: Clock,
}

impl Hosts {
    fn advance(&mut self, steps: u32) -> Result<()> {
        for _ in 0..steps {
            self.clock.advance();
            self.hosts.iter().for_each(|(host, _)| host.tick());
            self.settle()?;
        }
        Ok(())
    }

    /// Creates the groups, and moves each leadership to its [`home`].
    fn create(&mut self, groups: u64) -> Result<()> {
        let mut nodes = Vec::new();
        for group in 1..=groups {
            for ((host, _), id) in self.hosts.iter().zip(HOSTS) {
                let node = host.host().create(group, HOSTS.map(|id| id as u32))?;
                self.leaders.extend((id == home(group)).then(|| node.clone()));
                nodes.push((group, node));
            }
        }
        for _ in 0..100 {
            self.advance(30)?;
            let is_astray = |(group, node): &&(u64, Node)| node.leader() != home(*group);
            let astray: Vec<_> = nodes.iter().filter(is_astray).collect();
            if astray.is_empty() {
                return self.advance(100);
            }
            for (group, node) in astray.iter().filter(|it| it.1.vitals().role == Role::Leader) {
                drop(node.transfer_leader(home(*group))); // the next attempt sees the outcome
            }
        }
        Err("the leaders are not at their homes".into())
    }
}

impl Stepped for Hosts {
    type Answer = Answer;

    fn start(dir: &Path, groups: u64) -> Result<Self> {
        let (clock, mut hosts, mut identities) = (Clock::new(), Vec::new(), Vec::new());
        for id in HOSTS {
            let (sent, clock) = (Arc::new(Mailbag::new()), clock.clone());
            let host = HostBuilder::new(id as u32, dir.join(id.to_string()))
                .hosts(HOSTS.map(|id| (id as u32, format!("http://127.0.0.1:{id}"))))
                .start_manual(
                    Counters(tallies(groups)),
                    move || clock.now(),
                    |identity| {
                        identities.push(identity);
                        Arc::clone(&sent)
                    },
                )?;
            hosts.push((host, sent));
        }
        let handlers: Vec<_> = hosts.iter().map(|(host, _)| host.handler()).collect();
        for (dialler, identity) in handlers.iter().zip(&identities) {
            for (acceptor, to) in handlers.iter().zip(HOSTS).filter(|(_, to)| *to != identity.id) {
                acceptor.admit(&PeerInfo::from_identity(identity, dialler.hello(to)))?;
            }
        }
        let mut this = Self { hosts, handlers, leaders: Vec::new(), clock };
        this.advance(30)?;
        this.create(groups)?;
        Ok(this)
    }

    fn propose(&mut self, group: u64, data: Bytes) -> Answer {
        self.leaders[group as usize - 1].propose(data)
    }

    fn settle(&mut self) -> Result<()> {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            for ((host, sent), from) in self.hosts.iter_mut().zip(HOSTS) {
                while host.pass() || host.job() || host.long_job() {
                    is_busy = true;
                }
                while host.apply(|_| true) {
                    is_busy = true;
                }
                is_busy |= host.write() && host.sync();
                is_busy |= sent.deliver(from, |to| &*self.handlers[to as usize - 1])?;
            }
        }
        Ok(())
    }

    fn output(answer: Answer) -> Option<u64> {
        output(answer)
    }
}
