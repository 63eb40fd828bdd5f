//! openraft's appends over TCP on the loopback, in the cheapest encoding: numbers of fixed width, no checksum, and no
//! copy at the receiver. The answer is one byte, which says whether the append succeeded.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::EntryPayload;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{Raft, Request, Types};

/// The size of an encoded entry with 128 B of data, by which buffers are sized.
const USUAL_ENTRY: usize = 148;

/// A leader's connection to one follower.
pub(super) struct Connection(TcpStream);

impl Connection {
    /// Connects to a new task, which passes the requests to `follower`.
    pub(super) async fn open(follower: Raft) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let client = TcpStream::connect(listener.local_addr()?).await?;
        let (server, _) = listener.accept().await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        tokio::spawn(serve(server, follower));
        Ok(Self(client))
    }

    /// Sends a frame of [`encode`], and returns whether the follower has appended it.
    pub(super) async fn call(&mut self, frame: &[u8]) -> io::Result<bool> {
        self.0.write_all(frame).await?;
        Ok(self.0.read_u8().await? == 1)
    }
}

async fn serve(mut stream: TcpStream, follower: Raft) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    loop {
        while buffer
            .first_chunk()
            .is_none_or(|len| buffer.len() < u32::from_be_bytes(*len) as usize)
        {
            if buffer.capacity() - buffer.len() < 4096 {
                buffer.reserve(256 << 10);
            }
            if stream.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
        // The leader waits for each answer, so the buffer holds exactly one frame.
        let answer = follower.append_entries(decode(buffer.split().freeze())).await;
        stream.write_u8(answer.is_ok_and(|answer| answer.is_ok()).into()).await?;
    }
}

/// Returns `None` for the requests that begin a cluster, whose entries are no writes.
pub(super) fn encode(request: &AppendEntriesRequest<Types>) -> Option<Vec<u8>> {
    let mut frame = Vec::with_capacity(64 + request.entries.len() * USUAL_ENTRY);
    frame.put_u32(0);
    frame.put_u64(request.vote.leader_id.term);
    frame.put_u64(request.vote.leader_id.node_id);
    put_log_id(&mut frame, request.prev_log_id.as_ref()?);
    put_log_id(&mut frame, request.leader_commit.as_ref()?);
    for entry in &request.entries {
        let EntryPayload::Normal(Request(Some(data))) = &entry.payload else { return None };
        put_log_id(&mut frame, &entry.log_id);
        frame.put_u32(data.len() as u32);
        frame.extend_from_slice(data);
    }
    let len = frame.len() as u32;
    frame[..4].copy_from_slice(&len.to_be_bytes());
    Some(frame)
}

fn decode(mut frame: Bytes) -> AppendEntriesRequest<Types> {
    frame.advance(4);
    let vote = VoteOf::<Types>::new_committed(frame.get_u64(), frame.get_u64());
    let prev_log_id = Some(get_log_id(&mut frame));
    let leader_commit = Some(get_log_id(&mut frame));
    let mut entries = Vec::with_capacity(frame.len() / USUAL_ENTRY);
    while !frame.is_empty() {
        let log_id = get_log_id(&mut frame);
        let len = frame.get_u32() as usize;
        let payload = EntryPayload::Normal(Request(Some(frame.split_to(len))));
        entries.push(EntryOf::<Types> { log_id, payload });
    }
    AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }
}

fn put_log_id(frame: &mut Vec<u8>, id: &LogIdOf<Types>) {
    frame.put_u32(id.leader_id.term as u32);
    frame.put_u32(id.leader_id.node_id as u32);
    frame.put_u64(id.index);
}

fn get_log_id(frame: &mut Bytes) -> LogIdOf<Types> {
    let leader = LeaderId { term: frame.get_u32().into(), node_id: frame.get_u32().into() };
    LogIdOf::<Types>::new(leader, frame.get_u64())
}
