//! Oarlock's crates around a plain `RawNode`, without Oarlock's node: `oarlock-raft-storage` keeps the log,
//! `oarlock-transport` carries the messages, and `oarlock-membership` decides who the members are.
//!
//! The program starts itself three times, as the members of a replicated set of words. Two bootstrap the cluster, and
//! the third joins by a snapshot. All are killed and restarted. Then two are lost for good, and the last one goes on
//! alone after a forced standalone restart.
//!
//! ```sh
//! cargo run -p oarlock-raft-storage --example three_processes
//! ```
#![expect(clippy::print_stdout, reason = "members answer on their standard output")]

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{env, thread};

use bytes::Bytes;
use oarlock_membership::{
    self as membership, Change, ChangeEntry, Cluster, Configuration, EntryKind, EntryView,
    StandalonePlan, Survivor, UncommittedTail, record, rescued_cluster_id,
};
use oarlock_raft_storage::DiskStorage;
use oarlock_transport::{
    Envelope, FrameFault, Handler, Identity, Lane, PeerInfo, Refusal, SnapshotEnvelope, TcpOptions,
    TcpTransport, Transport,
};
use protobuf::{Message as _, ProtobufEnum};
use raft::eraftpb::{
    ConfChange, ConfChangeV2, ConfState, Entry, EntryType, HardState, Message, MessageType,
};
use raft::{Config, GetEntriesContext, RawNode, SnapshotStatus, Storage};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const CLUSTER: u64 = 0xc1;
const FOUNDERS: [u64; 2] = [1, 2];
const TICK: Duration = Duration::from_millis(30);

enum Event {
    Message(Message),
    Unreachable(u64),
    SnapshotSent(u64, SnapshotStatus),
    Command(String),
    /// The standard input was closed.
    End,
}

/// Passes what arrives to the loop. The queue is bounded, so a slow member slows its peers down.
struct Inbox(mpsc::SyncSender<Event>);

impl Handler for Inbox {
    fn hello(&self, _: u64) -> Bytes {
        Bytes::new()
    }

    /// The transport has checked the cluster's id. raft-rs ignores the answers of peers that are no members.
    fn admit(&self, _: &PeerInfo) -> std::result::Result<(), Refusal> {
        Ok(())
    }

    fn receive(
        &self,
        _: u64,
        _: Lane,
        head: Bytes,
        _: Vec<Bytes>,
    ) -> std::result::Result<(), FrameFault> {
        let message = Message::parse_from_carllerche_bytes(&head)
            .map_err(|error| FrameFault::Undecodable { reason: error.to_string() })?;
        let _ = self.0.send(Event::Message(message));
        Ok(())
    }

    fn receive_snapshot(
        &self,
        _: u64,
        _: Bytes,
        _: u64,
        content: &mut dyn Read,
    ) -> std::result::Result<(), Refusal> {
        let message = Message::parse_from_reader(content)
            .map_err(|error| Refusal::rejected(error.to_string()))?;
        self.0.send(Event::Message(message)).map_err(|_| Refusal::Stopping)
    }

    fn unreachable(&self, peer: u64) {
        let _ = self.0.try_send(Event::Unreachable(peer));
    }

    fn refused(&self, _: u64, _: &Refusal) {}

    fn members(&self) -> Option<Bytes> {
        None
    }
}

/// One member. Its state machine, the words and the members, lives in memory.
struct Member {
    raw: RawNode<DiskStorage>,
    words: BTreeSet<String>,
    cluster: Cluster,
}

impl Member {
    /// Opens the storage, and applies what it knows to be committed. `urls` are those of the members 1, 2 and 3.
    fn open(dir: &Path, id: u64, urls: &[String], is_new: bool) -> Result<Self> {
        let config = Config {
            pre_vote: true,
            check_quorum: true,
            max_size_per_msg: 1 << 20,
            ..Config::new(id)
        };
        let opened = if is_new {
            DiskStorage::create(dir, id)?
        } else {
            DiskStorage::open_existing(dir, id)?
        };
        if FOUNDERS.contains(&id) {
            opened.initialize((FOUNDERS.to_vec(), vec![]))?;
        }

        let (raw, snapshot) =
            opened.start(&config, &slog::Logger::root(slog::Discard, slog::o!()))?;
        let mut member = Self { raw, words: BTreeSet::new(), cluster: Cluster::new(CLUSTER) };
        for founder in FOUNDERS {
            member.cluster.apply(&Change::AddVoter(described(founder, urls)))?;
        }
        if let Some(snapshot) = snapshot {
            member.restore(&snapshot.data)?;
        }

        member.drive(&mut |_| Ok(()))?;
        Ok(member)
    }

    fn restore(&mut self, data: &[u8]) -> Result {
        let (words, cluster): (_, Vec<u8>) = serde_json::from_slice(data)?;
        self.words = words;
        self.cluster = Cluster::decode(&cluster)?;
        Ok(())
    }

    fn conf_state(&self) -> ConfState {
        self.raw.raft.prs().conf().to_conf_state()
    }

    /// The ready loop. After an error the member must stop.
    fn drive(&mut self, send: &mut dyn FnMut(Message) -> Result) -> Result {
        let storage = self.raw.store().clone();
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            for message in ready.take_messages() {
                send(message)?;
            }
            storage.persist(&ready)?;
            for message in ready.take_persisted_messages() {
                send(message)?;
            }

            if !ready.snapshot().is_empty() {
                self.restore(&ready.snapshot().data)?;
            }
            let mut committed = ready.take_committed_entries();

            let mut light = self.raw.advance_append(ready);
            if let Some(index) = light.commit_index() {
                storage.set_commit(index)?;
            }
            for message in light.take_messages() {
                send(message)?;
            }
            committed.extend(light.take_committed_entries());

            for entry in &committed {
                self.apply(entry)?;
            }
            self.raw.advance_apply();
        }

        let applied = self.raw.raft.raft_log.applied;
        if storage.needs_snapshot(applied) || applied >= storage.first_index()? + 1000 {
            let data = serde_json::to_vec(&(&self.words, self.cluster.encode()))?;
            storage.create_snapshot(applied, &data)?;
            storage.compact(applied + 1)?;
        }
        Ok(())
    }

    fn apply(&mut self, entry: &Entry) -> Result {
        let Some(change) = ChangeEntry::read(&view(entry)?)? else {
            let word = String::from_utf8(entry.data.to_vec())?;
            if !word.is_empty() {
                self.words.insert(word);
            }
            return Ok(());
        };

        let before = Configuration::from_conf_state(&to_record(&self.conf_state())?)?;
        // Every member refuses the same changes, such as a second addition of one id. raft-rs does not get those.
        let verdict = self.cluster.apply_plain_entry(&before, &change);
        if verdict.is_ok() {
            if entry.entry_type == EntryType::EntryConfChange {
                self.raw.apply_conf_change(&ConfChange::parse_from_bytes(&entry.data)?)?;
            } else {
                self.raw.apply_conf_change(&ConfChangeV2::parse_from_bytes(&entry.data)?)?;
            }
        }
        Ok(self.raw.store().set_conf_state(entry.index, &self.conf_state())?)
    }

    /// Makes this member a cluster of its own, which the next start finds in the log. The others must never return.
    fn force_standalone(self, own: &membership::Member) -> Result {
        let storage = self.raw.store();
        let applied = self.raw.raft.raft_log.applied;
        let end = storage.last_index()? + 1;
        let tail = storage.entries(applied + 1, end, None, GetEntriesContext::empty(false))?;

        let HardState { term, vote, commit, .. } = self.raw.raft.hard_state();
        let state = membership::HardState::new(term, vote, commit);
        let conf = to_record(&self.conf_state())?;
        let survivor = Survivor::new(own, CLUSTER, &conf, state)
            .with_snapshot(applied, storage.term(applied)?)
            .with_cluster(&self.cluster);

        let tail = tail.iter().map(view).collect::<Result<Vec<_>>>()?;
        let epoch = self.cluster.epoch() + 1;
        let plan = StandalonePlan::of_plain_entries(
            &survivor,
            tail,
            UncommittedTail::Keep,
            epoch,
            |_, _| (),
        )?;

        let entries = plan.appended.iter().map(|planned| Entry {
            index: planned.index,
            term: planned.term,
            entry_type: EntryType::from_i32(planned.kind as i32).unwrap_or_default(),
            data: planned.data.clone(),
            ..Entry::default()
        });
        let membership::HardState { term, vote, commit } = plan.hard_state;
        let hard_state = HardState { term, vote, commit, ..HardState::default() };
        Ok(storage.save(&Vec::from_iter(entries), Some(&hard_state))?)
    }

    /// Runs the member until its standard input ends. It answers each command with its state.
    fn serve(mut self, urls: &[String]) -> Result {
        let (events, inbox) = mpsc::sync_channel(1024);
        let id = self.raw.raft.id;
        let epoch = self.cluster.epoch();
        // After a forced restart the cluster has another id, so that former members are refused.
        let cluster_id = if epoch == 0 { CLUSTER } else { rescued_cluster_id(CLUSTER, epoch) };
        let identity = Identity::new(id, cluster_id);
        let transport =
            TcpTransport::bind_urls(identity, &described(id, urls).peer_urls, TcpOptions::new())?;
        transport.start(Arc::new(Inbox(events.clone())))?;

        let commands = events.clone();
        thread::spawn(move || {
            let lines = io::stdin().lines().map_while(io::Result::ok).map(Event::Command);
            lines.chain([Event::End]).try_for_each(|event| commands.send(event).map_err(drop))
        });

        let mut peers = BTreeSet::from([id]);
        let mut next_tick = Instant::now();
        loop {
            for peer in self.cluster.members() {
                let is_new = peers.insert(peer.id);
                if is_new {
                    transport.add_peer(peer.id, &peer.peer_urls)?;
                }
            }

            // raft-rs refuses messages of strangers, and proposals without a leader. Their senders try again.
            match inbox.recv_timeout(next_tick.saturating_duration_since(Instant::now())) {
                Ok(Event::Message(message)) => drop(self.raw.step(message)),
                Ok(Event::Unreachable(peer)) => self.raw.report_unreachable(peer),
                Ok(Event::SnapshotSent(peer, status)) => self.raw.report_snapshot(peer, status),
                Ok(Event::Command(line)) => self.command(&line, urls)?,
                Ok(Event::End) => return Ok(()),
                Err(_) => {}
            }

            if Instant::now() >= next_tick {
                self.raw.tick();
                next_tick = Instant::now() + TICK;
            }
            self.drive(&mut |message| send(&transport, &events, &message))?;
        }
    }

    /// Proposes what `line` asks for, and prints the voters and the words as they are now.
    fn command(&mut self, line: &str, urls: &[String]) -> Result {
        match line.split_once(' ') {
            Some(("put", word)) => drop(self.raw.propose(Vec::new(), word.into())),
            Some(("add", id)) => {
                let change = Change::AddVoter(described(id.parse()?, urls));
                let (_, data) = ChangeEntry::new(change).encode();
                let change = ConfChange::parse_from_bytes(&data)?;
                let _ = self.raw.propose_conf_change(Vec::new(), change);
            }
            _ => {}
        }

        let voters = Vec::from_iter(self.cluster.voters().map(|member| member.id));
        println!("{voters:?} {}", Vec::from_iter(self.words.iter().cloned()).join(" "));
        Ok(())
    }
}

fn send(transport: &TcpTransport, events: &mpsc::SyncSender<Event>, message: &Message) -> Result {
    let to = message.to;
    let bytes = message.write_to_bytes()?;
    match message.msg_type {
        MessageType::MsgSnapshot => {
            let events = events.clone();
            let done = move |result: std::result::Result<_, _>| {
                let status =
                    if result.is_ok() { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                // The transport may call this on the loop's own thread, which must not wait for its queue.
                thread::spawn(move || events.send(Event::SnapshotSent(to, status)).is_ok());
            };
            let envelope = SnapshotEnvelope::new(to, "", bytes.len() as u64);
            transport.send_snapshot(envelope, Box::new(io::Cursor::new(bytes)), Box::new(done));
        }
        MessageType::MsgAppend => transport.send(vec![Envelope::new(to, Lane::Append, bytes)]),
        _ => transport.send(vec![Envelope::new(to, Lane::Message, bytes)]),
    }
    Ok(())
}

fn described(id: u64, urls: &[String]) -> membership::Member {
    membership::Member::new(id, urls.get(id as usize - 1).cloned())
}

fn view(entry: &Entry) -> Result<EntryView<'_>> {
    let kind = EntryKind::try_from(entry.entry_type as u8)?;
    Ok(EntryView::new(entry.index, entry.term, kind, &entry.data))
}

/// The records of `oarlock-membership` have the bytes of raft-rs's.
fn to_record(conf: &ConfState) -> Result<record::ConfState> {
    Ok(record::ConfState::decode_checked(&conf.write_to_bytes()?)?)
}

/// A member's process. Dropping it is a `kill -9`.
struct Process(Child);

impl Process {
    /// Repeats `command` until the member's state is `expected`. A word that it shows is committed.
    fn until(&mut self, command: &str, expected: &str) -> Result {
        let (Some(input), Some(output)) = (&mut self.0.stdin, &mut self.0.stdout) else {
            return Err("no pipes".into());
        };
        let mut answers = BufReader::new(output).lines();
        let deadline = Instant::now() + Duration::from_mins(1);

        while Instant::now() < deadline {
            writeln!(input, "{command}")?;
            if answers.next().ok_or("the member has ended")??.trim() == expected {
                println!("{command}: {expected}");
                return Ok(());
            }
            thread::sleep(TICK);
        }
        Err(format!("`{command}` did not lead to {expected}").into())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn main() -> Result {
    if let [_, mode, dir, id, urls @ ..] = &Vec::from_iter(env::args())[..] {
        let dir = Path::new(dir).join(id);
        let id = id.parse()?;
        if mode == "force" {
            Member::open(&dir, id, urls, false)?.force_standalone(&described(id, urls))?;
        }
        return Member::open(&dir, id, urls, mode == "new")?.serve(urls);
    }

    // These ports lie below those that the system gives to outgoing connections.
    let ports = 10_000 + (std::process::id() % 1500) as u16 * 3..15_000;
    let free = ports.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    let urls = Vec::from_iter(free.take(3).map(|port| format!("http://127.0.0.1:{port}")));
    let dir = tempfile::tempdir()?;
    let start = |mode: &str, id: u64| -> Result<Process> {
        let mut command = Command::new(env::current_exe()?);
        command.arg(mode).arg(dir.path()).arg(id.to_string()).args(&urls);
        Ok(Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?))
    };

    let mut one = start("new", 1)?;
    let two = start("new", 2)?;
    one.until("put bow", "[1, 2] bow")?;
    let mut three = start("new", 3)?;
    one.until("add 3", "[1, 2, 3] bow")?;
    three.until("put keel", "[1, 2, 3] bow keel")?; // the snapshot has brought the first word and the members

    drop((one, two, three));
    let one = start("serve", 1)?;
    let mut two = start("serve", 2)?;
    let mut three = start("serve", 3)?;
    two.until("put oar", "[1, 2, 3] bow keel oar")?;
    three.until("show", "[1, 2, 3] bow keel oar")?;

    drop((one, two, three));
    start("force", 3)?.until("put stern", "[3] bow keel oar stern")?;
    start("serve", 3)?.until("put tiller", "[3] bow keel oar stern tiller")
}
