//! Messages in bundles: one for each round, peer and lane, in which each message follows the id of its group.

use std::{
    io::Read,
    sync::{Arc, atomic::Ordering::Relaxed, mpsc::Sender},
};

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_raftnode::transport::{
    Envelope, FrameFault, Handler, Lane, PeerInfo, Refusal, Transport,
};
use protobuf::{CodedInputStream, CodedOutputStream, Message as _, ProtobufResult};
use raft::eraftpb::{Message, MessageType};

use super::raft_thread::Event;
use crate::callers::HOSTS;

/// A bundle is cut after this many bytes, well below the transport's largest frame.
const BUNDLE_BYTES: usize = 1 << 20;

/// Encoded messages that are not sent yet.
#[derive(Default)]
pub(super) struct Bundles {
    /// By host and lane.
    open: [[Vec<u8>; 2]; HOSTS.len()],
    full: Vec<Envelope>,
    messages: u64,
}

impl Bundles {
    pub(super) fn add(&mut self, group: u64, messages: &[Message]) -> Result<()> {
        self.messages += messages.len() as u64;
        for message in messages {
            let lane = usize::from(message.get_msg_type() == MessageType::MsgAppend);
            let bundle = &mut self.open[message.to as usize - 1][lane];
            let mut output = CodedOutputStream::vec(bundle);
            output.write_raw_varint64(group)?;
            message.write_length_delimited_to(&mut output)?;
            output.flush()?;
            drop(output);
            if bundle.len() >= BUNDLE_BYTES {
                self.full.push(Envelope::new(message.to, Lane::ALL[lane], std::mem::take(bundle)));
            }
        }
        Ok(())
    }

    pub(super) fn take(&mut self) -> Vec<Envelope> {
        for (lanes, to) in self.open.iter_mut().zip(HOSTS) {
            for (bundle, lane) in lanes.iter_mut().zip(Lane::ALL).filter(|it| !it.0.is_empty()) {
                let next = Vec::with_capacity(bundle.len());
                self.full.push(Envelope::new(to, lane, std::mem::replace(bundle, next)));
            }
        }
        super::MESSAGES.fetch_add(std::mem::take(&mut self.messages), Relaxed);
        std::mem::take(&mut self.full)
    }
}

/// The messages of a round that wait for no write.
pub(super) struct Outbox {
    pub(super) bundles: Bundles,
    transport: Arc<dyn Transport>,
}

impl Outbox {
    pub(super) fn new(transport: Arc<dyn Transport>) -> Self {
        Self { bundles: Bundles::default(), transport }
    }

    pub(super) fn flush(&mut self) {
        let envelopes = self.bundles.take();
        if !envelopes.is_empty() {
            self.transport.send(envelopes);
        }
    }
}

/// The inboxes of a host's raft threads. As a handler, it decodes on the transport's threads.
#[derive(Clone)]
pub(super) struct Inboxes(pub(super) Vec<Sender<Event>>);

impl Inboxes {
    /// The number of the thread that owns `group`.
    pub(super) fn number(&self, group: u64) -> usize {
        (group as usize - 1) / HOSTS.len() % self.0.len() // each thread leads a third of its groups
    }

    pub(super) fn of(&self, group: u64) -> &Sender<Event> {
        &self.0[self.number(group)]
    }

    fn deliver(&self, bundle: &Bytes) -> ProtobufResult<()> {
        let mut input = CodedInputStream::from_carllerche_bytes(bundle); // entries share the bundle's bytes
        let mut batches = vec![Vec::new(); self.0.len()];
        while !input.eof()? {
            let group = input.read_raw_varint64()?;
            batches[self.number(group)].push((group, input.read_message()?));
        }
        for (inbox, batch) in self.0.iter().zip(batches).filter(|(_, batch)| !batch.is_empty()) {
            let _ = inbox.send(Event::Messages(batch)); // a thread that has ended needs nothing
        }
        Ok(())
    }
}

impl Handler for Inboxes {
    fn hello(&self, _: u64) -> Bytes {
        Bytes::new()
    }

    fn admit(&self, _: &PeerInfo) -> Result<(), Refusal> {
        Ok(())
    }

    fn receive(&self, _: u64, _: Lane, head: Bytes, _: Vec<Bytes>) -> Result<(), FrameFault> {
        self.deliver(&head).map_err(|error| FrameFault::Undecodable { reason: error.to_string() })
    }

    fn receive_snapshot(&self, _: u64, _: Bytes, _: u64, _: &mut dyn Read) -> Result<(), Refusal> {
        Err(Refusal::Busy)
    }

    fn unreachable(&self, peer: u64) {
        self.0.iter().for_each(|inbox| drop(inbox.send(Event::Unreachable(peer))));
    }

    fn refused(&self, _: u64, _: &Refusal) {}

    fn members(&self) -> Option<Bytes> {
        None
    }
}
