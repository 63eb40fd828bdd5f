//! The [`Handler`] of the host's transport: admits hosts, and passes rows to their members.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use oarlock_raftnode::transport::{FrameFault, Handler, Lane, PeerInfo, Refusal, Shed};
use parking_lot::{Mutex, RwLock};
use prost::Message;

use super::endpoint::Endpoint;
use super::links::Links;
use super::row::{Body, Row, unbundle};
use crate::members::member_id;

/// The most invitations that wait, and the most bytes of one. Others are sent again.
const MAX_INVITATIONS: usize = 256;
const MAX_INVITATION_BYTES: usize = 256 << 10;

/// The handshake between hosts.
pub(crate) trait Admission: Send + Sync + 'static {
    fn hello(&self, peer: u32) -> Bytes;
    /// Returns the number of the peer's start.
    fn admit(&self, peer: u32, hello: Bytes) -> Result<u64, Refusal>;
}

/// A hello to a member that is no founder, and that this host does not run.
pub(crate) struct Invitation {
    pub(crate) member: u64,
    /// The group's members, encoded.
    pub(crate) members: Bytes,
}

type Batch = fn(&mut dyn FnMut());

pub(crate) struct Router {
    host: u32,
    /// This and the next are weak, because the transport keeps its handler also after it has stopped.
    links: Weak<Links>,
    admission: Weak<dyn Admission>,
    /// Runs the delivery of a bundle, so that its groups are woken together.
    batch: Batch,
    /// By group.
    pub(crate) endpoints: RwLock<BTreeMap<u64, Arc<Endpoint>>>,
    pub(crate) invitations: Mutex<BTreeMap<u64, Invitation>>,
}

impl Router {
    pub(crate) fn new(
        host: u32,
        links: Weak<Links>,
        admission: Weak<dyn Admission>,
        batch: Batch,
    ) -> Self {
        Self {
            host,
            links,
            admission,
            batch,
            endpoints: RwLock::default(),
            invitations: Mutex::default(),
        }
    }

    fn endpoint(&self, row: &Row) -> Option<Arc<Endpoint>> {
        let endpoints = self.endpoints.read();
        let endpoint = endpoints.get(&row.group)?;
        (endpoint.member() == member_id(self.host, row.to) && endpoint.is_running())
            .then(|| Arc::clone(endpoint))
    }

    /// Takes a row from the host `from` for a member that does not run here.
    fn receive_unrouted(&self, from: u32, row: Row) {
        if let (Some(Body::Message(_)), Some(links)) = (&row.body, self.links.upgrade()) {
            let body = Some(Body::Absent(()));
            let answer = Row { from: row.to, to: row.from, payloads: 0, body, ..row };
            links.push(from, (Lane::Message, Shed::First), &answer, Vec::new());
            return links.flush_unless_held();
        }
        let Some(Body::Hello(greeting)) = row.body else { return };
        let mut invitations = self.invitations.lock();
        if row.to > 0
            && (1..=MAX_INVITATION_BYTES).contains(&greeting.members.len())
            && invitations.len() < MAX_INVITATIONS
        {
            let (member, members) =
                (member_id(self.host, row.to), Bytes::copy_from_slice(&greeting.members));
            invitations.insert(row.group, Invitation { member, members });
        }
    }
}

/// The id of a peer that was admitted, which fits.
const fn host(peer: u64) -> u32 {
    peer as u32
}

impl Handler for Router {
    fn hello(&self, peer: u64) -> Bytes {
        self.admission.upgrade().map(|it| it.hello(host(peer))).unwrap_or_default()
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        let link = u32::try_from(peer.id).ok().and_then(|id| self.links.upgrade()?.get(id));
        let link = link.ok_or(Refusal::UnknownMember)?;
        let start = self
            .admission
            .upgrade()
            .ok_or(Refusal::Stopping)?
            .admit(host(peer.id), peer.hello.clone())?;
        link.start.fetch_max(start, Relaxed);
        Ok(())
    }

    fn receive(
        &self,
        from: u64,
        lane: Lane,
        head: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        let mut result = Ok(());
        unbundle(head, payloads, |row, payloads| match self.endpoint(&row) {
            Some(endpoint) => {
                // One group's faulty message does not cost the others theirs.
                if let Err(fault) =
                    endpoint.receive(member_id(host(from), row.from), lane, row, payloads)
                {
                    result = Err(fault);
                }
            }
            None => self.receive_unrouted(host(from), row),
        })?;
        result
    }

    fn receive_many(
        &self,
        from: u64,
        lane: Lane,
        mut bundles: Vec<(Bytes, Vec<Bytes>)>,
    ) -> Vec<FrameFault> {
        let (mut faults, links) = (Vec::new(), self.links.upgrade());
        let _hold = links.as_ref().map(|links| links.hold()); // answers share bundles too
        (self.batch)(&mut || {
            let receive = |(head, payloads)| self.receive(from, lane, head, payloads).err();
            faults.extend(bundles.drain(..).filter_map(receive));
        });
        faults
    }

    fn receive_snapshot(
        &self,
        from: u64,
        head: Bytes,
        len: u64,
        content: &mut dyn Read,
    ) -> Result<(), Refusal> {
        let row =
            Row::decode(head).map_err(|error| Refusal::Protocol { reason: error.to_string() })?;
        let endpoint = self.endpoint(&row).ok_or(Refusal::UnknownMember)?;
        let Some(Body::Snapshot(snapshot)) = row.body else {
            return Err(Refusal::Protocol { reason: "expected a snapshot".into() });
        };
        endpoint.store(member_id(host(from), row.from), row.session, snapshot.head, len, content)
    }

    /// Each member learns of it in its next pass, so that a report costs the same for any number of groups.
    fn unreachable(&self, peer: u64) {
        if let Some(link) = self.links.upgrade().and_then(|links| links.get(host(peer))) {
            link.losses.fetch_add(1, Relaxed);
        }
    }

    fn refused(&self, _: u64, _: &Refusal) {} // the transport logs and counts it

    fn members(&self) -> Option<Bytes> {
        None
    }
}
