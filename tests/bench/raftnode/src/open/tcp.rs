//! openraft's calls over TCP. Appends of writes have the cheapest encoding: numbers of fixed width, no checksum, and no
//! copy at the receiver. Answers, and the few calls that begin a cluster, are MessagePack.

use std::io;
use std::net::Ipv4Addr;
use std::pin::pin;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use oarlock_bench_harness::Result;
use openraft::EntryPayload;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{AppendEntriesRequest, AppendResult, StreamAppendResult};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::{Raft, Request, Types};

/// The size of an encoded entry with 128 B of data, by which buffers are sized.
const USUAL_ENTRY: usize = 148;

// A frame is its length in four bytes, one of these kinds, and a body.
const WRITES: u8 = 0;
const APPEND: u8 = 1;
const VOTE: u8 = 2;
const ANSWER: u8 = 3;

/// Carries either one vote, or any number of appends.
pub(super) struct Connection {
    input: Frames,
    output: OwnedWriteHalf,
}

impl Connection {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let (socket, output) = stream.into_split();
        Ok(Self { input: Frames { socket, buffer: BytesMut::new() }, output })
    }

    pub(super) async fn open(port: u16) -> io::Result<Self> {
        Self::new(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?)
    }

    pub(super) async fn vote(
        mut self,
        vote: VoteRequest<Types>,
    ) -> io::Result<VoteResponse<Types>> {
        self.output.write_all(&pack(VOTE, &vote)?).await?;
        unpack(&self.input.next().await?)
    }

    pub(super) async fn send(&mut self, request: &AppendEntriesRequest<Types>) -> io::Result<()> {
        let frame = match encode_writes(request) {
            Some(frame) => frame,
            None => pack(APPEND, request)?,
        };
        self.output.write_all(&frame).await
    }

    /// The answer to the oldest append. A call that is cancelled loses nothing.
    pub(super) async fn receive(&mut self) -> io::Result<AppendResult<Types>> {
        let answer: StreamAppendResult<Types> = unpack(&self.input.next().await?)?;
        Ok(answer.map_err(Into::into))
    }
}

struct Frames {
    socket: OwnedReadHalf,
    buffer: BytesMut,
}

impl Frames {
    /// The next frame, without its length.
    async fn next(&mut self) -> io::Result<Bytes> {
        loop {
            let len = self.buffer.first_chunk().map(|len| u32::from_be_bytes(*len) as usize);
            if let Some(len) = len.filter(|len| self.buffer.len() >= *len) {
                return Ok(self.buffer.split_to(len).freeze().slice(4..));
            }

            if self.buffer.capacity() - self.buffer.len() < 4096 {
                self.buffer.reserve(256 << 10);
            }
            if self.socket.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Passes the calls of all connections to `member`.
pub(super) async fn listen(listener: TcpListener, member: Raft, is_pipelined: bool) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(serve(stream, member.clone(), is_pipelined));
    }
}

async fn serve(stream: TcpStream, member: Raft, is_pipelined: bool) -> Result<()> {
    let Connection { mut input, mut output } = Connection::new(stream)?;
    let first = input.next().await?;
    if first[0] == VOTE {
        let answer = member.vote(unpack(&first)?).await?;
        return Ok(output.write_all(&pack(ANSWER, &answer)?).await?);
    }

    let further = stream::unfold(input, |mut input| async move {
        let request = input.next().await.and_then(decode_append).ok()?;
        Some((request, input))
    });
    let requests = stream::iter([decode_append(first)?]).chain(further);
    if is_pipelined {
        let mut answers = pin!(member.stream_append(requests));
        while let Some(answer) = answers.next().await {
            output.write_all(&pack_answer(answer?)?).await?;
        }
    } else {
        let mut requests = pin!(requests);
        while let Some(request) = requests.next().await {
            output.write_all(&pack_answer(member.append_entries(request).await?)?).await?;
        }
    }
    Ok(())
}

fn pack_answer(answer: AppendResult<Types>) -> io::Result<Vec<u8>> {
    let answer: StreamAppendResult<Types> = answer.map_err(Into::into);
    pack(ANSWER, &answer)
}

fn pack(kind: u8, body: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut frame = begin_frame(kind, 0);
    rmp_serde::encode::write(&mut frame, body).map_err(io::Error::other)?;
    Ok(end_frame(frame))
}

fn unpack<T: DeserializeOwned>(frame: &[u8]) -> io::Result<T> {
    rmp_serde::from_slice(&frame[1..]).map_err(io::Error::other)
}

fn begin_frame(kind: u8, entries: usize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(64 + entries * USUAL_ENTRY);
    frame.put_u32(0);
    frame.put_u8(kind);
    frame
}

fn end_frame(mut frame: Vec<u8>) -> Vec<u8> {
    let len = frame.len() as u32;
    frame[..4].copy_from_slice(&len.to_be_bytes());
    frame
}

/// Returns `None` for the requests that begin a cluster, whose entries are no writes.
fn encode_writes(request: &AppendEntriesRequest<Types>) -> Option<Vec<u8>> {
    let mut frame = begin_frame(WRITES, request.entries.len());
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
    Some(end_frame(frame))
}

fn decode_append(mut frame: Bytes) -> io::Result<AppendEntriesRequest<Types>> {
    if frame[0] != WRITES {
        return unpack(&frame);
    }

    frame.advance(1);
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
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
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
