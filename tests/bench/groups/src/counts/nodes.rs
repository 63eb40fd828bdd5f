//! Three nodes without threads, each with a log of its own.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::{Receiver, Sender, channel},
    },
    time::Instant,
};

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_raftnode::status::Role;
use oarlock_raftnode::storage::WalOptions;
use oarlock_raftnode::{
    Config, NodeBuilder,
    bootstrap::{Boot, boot},
    hosted::{Hosted, Job, JobKind, Runtime, Work, random_id},
    membership::Cluster,
    transport::{Handler, PeerInfo},
};

use super::{Answer, Clock, Mailbag, Stepped, output};
use crate::{
    callers::tallies,
    hosts::{Machine, Node},
};

/// The first member leads.
pub(super) struct Nodes(Vec<Member>);

struct Member {
    id: u64,
    node: Node,
    hosted: Hosted,
    wakes: Arc<Wakes>,
    jobs: Receiver<Job>,
    handler: Arc<dyn Handler>,
    sent: Arc<Mailbag>,
}

struct Wakes {
    clock: Clock,
    /// By [`Work`].
    is_due: [AtomicBool; 3],
    jobs: Sender<Job>,
}

impl Runtime for Wakes {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn random(&self) -> u64 {
        random_id()
    }

    fn wake(&self, work: Work) {
        self.is_due[work as usize].store(true, Relaxed);
    }

    fn spawn(&self, _: JobKind, job: Job) -> io::Result<()> {
        self.jobs.send(job).map_err(|_| io::Error::other("the member has stopped"))
    }
}

impl Member {
    fn start(id: u64, dir: &Path, cluster: &Cluster, clock: &Clock) -> Result<Self> {
        let mut log = WalOptions::new(dir.join(format!("{id:x}"))).open_or_create()?;
        let snapshots = log.snapshots();
        let recovered = boot(&mut log, &*snapshots, &Boot::New { id, cluster: cluster.clone() })?;
        let (sender, jobs) = channel();
        let wakes =
            Arc::new(Wakes { clock: clock.clone(), is_due: Default::default(), jobs: sender });
        let (sent, mut handler) = (Arc::new(Mailbag::new()), None);
        let machine = Machine { tallies: tallies(1), at: 0 };
        let (node, hosted) = NodeBuilder::new(Config::new(), recovered, Box::new(log), snapshots)
            .start_hosted(machine, Arc::clone(&wakes) as _, |given| {
            handler = Some(given);
            Ok(Arc::clone(&sent))
        })?;
        Ok(Self { id, node, hosted, wakes, jobs, handler: handler.ok_or("no handler")?, sent })
    }

    fn take(&self, work: Work) -> bool {
        let is_due = &self.wakes.is_due[work as usize];
        is_due.load(Relaxed) && {
            is_due.store(false, Relaxed);
            true
        }
    }

    /// Returns whether there was work.
    fn step(&self) -> bool {
        let has_passed = self.take(Work::Pass) && self.hosted.pass().is_some();
        let has_applied = self.take(Work::Apply).then(|| self.hosted.apply()).is_some();
        let has_written = self.take(Work::Write);
        if has_written {
            self.hosted.write();
            self.hosted.sync();
        }
        has_passed || has_applied || has_written
    }
}

impl Nodes {
    /// Also runs the jobs, such as the first read of the log. The counted writes need none.
    fn settle_with_jobs(&mut self) -> Result<()> {
        self.settle()?;
        while let Some(job) = self.0.iter().find_map(|member| member.jobs.try_recv().ok()) {
            job();
            self.settle()?;
        }
        Ok(())
    }
}

impl Stepped for Nodes {
    type Answer = Answer;

    fn start(dir: &Path, _: u64) -> Result<Self> {
        let listed = [("a", ["http://a:1"]), ("b", ["http://b:1"]), ("c", ["http://c:1"])];
        let (cluster, clock) = (Cluster::from_initial("bench", &listed)?, Clock::new());
        let members = cluster.members().map(|it| Member::start(it.id, dir, &cluster, &clock));
        let mut this = Self(members.collect::<Result<_>>()?);
        for dialler in &this.0 {
            for acceptor in this.0.iter().filter(|it| it.id != dialler.id) {
                let mut peer = PeerInfo::new(dialler.id, cluster.id());
                peer.hello = dialler.handler.hello(acceptor.id);
                acceptor.handler.admit(&peer)?;
            }
        }
        this.settle_with_jobs()?;
        this.0[0].node.campaign();
        // The members publish their attributes, and raise the levels.
        for _ in 0..500 {
            this.0.iter().for_each(|member| member.wakes.wake(Work::Pass));
            this.settle_with_jobs()?;
            clock.advance();
        }
        if this.0[0].node.vitals().role == Role::Leader {
            Ok(this)
        } else {
            Err("no leader".into())
        }
    }

    fn propose(&mut self, _: u64, data: Bytes) -> Answer {
        self.0[0].node.propose(data)
    }

    fn settle(&mut self) -> Result<()> {
        let handler = |to| &*self.0.iter().find(|it| it.id == to).unwrap_or(&self.0[0]).handler;
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            for member in &self.0 {
                is_busy |= member.step() | member.sent.deliver(member.id, handler)?;
            }
        }
        Ok(())
    }

    fn output(answer: Answer) -> Option<u64> {
        output(answer)
    }
}
