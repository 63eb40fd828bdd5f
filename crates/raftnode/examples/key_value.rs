//! etcd's data model, replicated: three members in one process, over a network and disks in memory. Keys can have
//! leases.
//!
//! Run it with `cargo run -p oarlock-raftnode --example key_value`. The state machine is a `Shared` store of
//! `oarlock-kv`: the node changes it, and any thread reads it. For a real service, use `NodeSetup`, as the README does.
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::error::Error;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use oarlock_kv::pb::{Grant, PutRequest, RangeRequest, command::Op};
use oarlock_kv::{
    Answer, Lessor, Refusal, Renewal, Reply, Shared, SharedImage, Store, check_put, command,
};
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{
    ApplyError, Bytes, Committed, Config, NodeBuilder, NodeHandle, ReadError, RestoreError,
    SnapshotId, SnapshotView, StateMachine,
};

/// How often the members check for expired leases.
const TICK: Duration = Duration::from_millis(100);

/// A refused command is an answer: every member refuses it alike.
type Outcome = Result<Reply, Refusal>;

/// A member's state, for its node and for readers. Clones share it.
#[derive(Clone)]
struct Machine {
    store: Shared,
    /// The deadlines of the leases; `None` until this member leads. A lessor of an earlier term does not count.
    lessor: Arc<Mutex<Option<Lessor>>>,
    /// The lessor's clock.
    begun: Instant,
}

impl Machine {
    fn carry_out(&self, entry: &Committed<'_>, answer: Answer) -> Result<Outcome, ApplyError> {
        let level = self.store.with(Store::level);
        let op = command::decode(entry.data.clone(), level, entry.term)?; // undecodable data ends the node
        Ok(op.and_then(|op| {
            let reply = self.store.apply(&op, answer)?;
            match (&op, &mut *self.lessor()) {
                (Op::Grant(grant), Some(lessor)) => lessor.grant(grant, self.begun.elapsed()),
                (Op::Revoke(revoke), Some(lessor)) => lessor.end(revoke.id),
                _ => {}
            }
            Ok(reply)
        }))
    }

    fn lessor(&self) -> MutexGuard<'_, Option<Lessor>> {
        self.lessor.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `action` with the lessor of `term`, in which this member leads, and with the time. `None` if a later term
    /// has begun.
    fn in_term<R>(&self, term: u64, action: impl FnOnce(&mut Lessor, Duration) -> R) -> Option<R> {
        let mut lessor = self.lessor();
        let now = self.begun.elapsed();
        if lessor.as_ref().is_none_or(|lessor| lessor.term() < term) {
            *lessor = Some(Lessor::new(term, self.store.with(Store::leases), now));
        }

        let lessor = lessor.as_mut().filter(|lessor| lessor.term() == term)?;
        Some(action(lessor, now))
    }
}

impl StateMachine for Machine {
    type Output = Outcome;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Outcome, ApplyError> {
        self.carry_out(entry, Answer::Wanted)
    }

    fn apply_without_output(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.carry_out(entry, Answer::Unwanted).map(drop)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(Image(self.store.image(0))))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        let (store, _) = Store::read_image(content)?;
        self.store.replace(store);
        Ok(())
    }

    fn size(&self) -> u64 {
        let size = self.store.with(Store::size);
        size.live_bytes + size.history_bytes
    }

    fn applied_index(&self) -> u64 {
        0 // the state is in memory, so each start builds it anew
    }
}

struct Image(SharedImage);

impl SnapshotView for Image {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        self.0.write_to(to)
    }
}

/// A member: its node and its state machine.
struct Member {
    node: NodeHandle<Outcome>,
    machine: Machine,
}

impl Member {
    fn start(id: u64, cluster: &Cluster, network: &MemNetwork) -> Result<Self, Box<dyn Error>> {
        let mut log = MemStore::new();
        let snapshots = MemSnapshots::new();
        let recovered = boot(&mut log, &snapshots, &Boot::New { id, cluster: cluster.clone() })?;
        let transport = Arc::new(network.endpoint(recovered.identity()));
        let config = Config::new().heartbeat_interval(Duration::from_millis(10));
        let node = NodeBuilder::new(config, recovered, Box::new(log), Arc::new(snapshots));

        let store = Shared::new(Store::default(), 64 << 20); // for slow readers
        let machine = Machine { store, lessor: Arc::default(), begun: Instant::now() };
        let node = node.start(machine.clone(), |handler| {
            transport.start(handler);
            Ok(transport)
        })?;
        Ok(Self { node, machine })
    }

    /// Replicates a command, and returns the revision after it.
    fn change(&self, op: Op) -> Result<i64, Box<dyn Error>> {
        Ok(self.node.propose(command::encode(op)?).wait()?.output?.revision())
    }

    /// Sets a key, which is deleted when its lease ends; lease 0 is none.
    fn put(&self, key: &str, value: &str, lease: i64) -> Result<i64, Box<dyn Error>> {
        let key = key.to_owned().into();
        let value = value.to_owned().into();
        let put = PutRequest { key, value, lease, ..Default::default() };
        check_put(&put)?; // an invalid request never reaches the log
        self.change(Op::Put(put))
    }

    /// The value of `key` after all writes that were answered before this call.
    fn get(&self, key: &str) -> Result<Option<String>, Box<dyn Error>> {
        self.node.read_index().wait()?;
        let request = RangeRequest { key: key.to_owned().into(), ..Default::default() };
        let found = self.machine.store.range(&request)?.kvs.into_iter().next();
        Ok(found.map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
    }

    /// The term in which this member leads. `None` if another one does.
    fn leads(&self) -> Result<Option<u64>, ReadError> {
        match self.node.confirm_leadership().wait() {
            Err(ReadError::NotLeader { .. }) => Ok(None),
            confirmed => confirmed.map(Some),
        }
    }

    /// Gives a lease its full length again. `None` if another member leads: ask that one (`NodeHandle::ask_leader`).
    fn renew(&self, lease: i64) -> Result<Option<Renewal>, ReadError> {
        let Some(term) = self.leads()? else { return Ok(None) };
        Ok(self.machine.in_term(term, |lessor, now| lessor.renew(lease, now)))
    }

    /// Ends the leases that were not renewed in time, if this member leads. Every member calls this periodically, on
    /// one thread.
    fn end_leases(&self) -> Result<(), ReadError> {
        let Some(term) = self.leads()? else { return Ok(()) };
        while let Some((id, entry)) = self.machine.in_term(term, next_revocation).flatten() {
            let deadline = Instant::now() + Duration::from_secs(1 << 30); // longer than the term lasts
            let outcome = self.node.propose_in_term_by(term, entry, deadline).wait();
            if outcome.is_err_and(|error| error.is_definite()) {
                self.machine.in_term(term, |lessor, now| lessor.put_off(id, now + TICK));
            }
        }
        Ok(())
    }
}

/// A lease that has expired, and the command that revokes it.
fn next_revocation(lessor: &mut Lessor, now: Duration) -> Option<(i64, Bytes)> {
    let id = lessor.next_due(now)?;
    Some((id, lessor.revocation(id)))
}

/// Writes through two members, and reads from the third; then a lease ends.
pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let urls = [("a", ["http://a:2380"]), ("b", ["http://b:2380"]), ("c", ["http://c:2380"])];
    let cluster = Cluster::from_initial("key-values", &urls)?;
    let network = MemNetwork::new(1);
    let members: Vec<Member> = cluster
        .members()
        .map(|member| Member::start(member.id, &cluster, &network))
        .collect::<Result<_, _>>()?;

    assert_eq!(members[0].put("greeting", "hello", 0)?, 2); // the first change makes revision 2, as in etcd
    assert_eq!(members[1].put("greeting", "good evening", 0)?, 3);
    let greeting = members[2].get("greeting")?;
    assert_eq!(greeting.as_deref(), Some("good evening"));
    println!("written through two members, read from the third: {greeting:?}");

    let session = Grant { id: 7, ttl: 1 }; // one second
    members[0].change(Op::Grant(session))?;
    members[0].put("worker", "here", session.id)?;
    let renewed: Vec<_> = members
        .iter()
        .filter_map(|member| member.renew(session.id).transpose())
        .collect::<Result<_, _>>()?;
    assert_eq!(renewed, [Renewal::Renewed(1)], "by the leader alone");

    let begun = Instant::now();
    while members[1].get("worker")?.is_some() {
        members.iter().try_for_each(Member::end_leases)?;
        thread::sleep(TICK);
    }
    println!("the worker's lease was not renewed, and ended after {:?}", begun.elapsed());
    Ok(())
}
