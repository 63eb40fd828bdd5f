//! Questions to the service of the leader (O33).

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::error::AskError;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::requests::{Question, Reply};
use oarlock_raftnode::status::Role;
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{Identity, MemNetwork, TcpOptions, TcpTransport};
use oarlock_raftnode::{NodeBuilder, NodeHandle};
use parking_lot::Mutex;

use crate::support::{Campaigns, Journal, config, wait_for};

/// The default of `max_request_bytes`, which also limits questions and answers.
const MAX_BYTES: usize = 8 << 20;

type Answer = dyn Fn(u64, Question) + Send + Sync;

/// Three members whose services answer questions.
struct Group {
    network: MemNetwork,
    nodes: BTreeMap<u64, NodeHandle<usize>>,
}

/// The length of the member's id, with which each answer begins.
const ID_LEN: usize = size_of::<u64>();

/// Answers with the member's id and the question.
fn echo(id: u64, question: Question) {
    let Question { data, reply, .. } = question;
    reply.answer([&id.to_be_bytes()[..], &data].concat());
}

fn answer_of(id: u64, data: &[u8]) -> Result<Bytes, AskError> {
    Ok([&id.to_be_bytes()[..], data].concat().into())
}

fn builder(id: u64, cluster: &Cluster, answer: Option<Arc<Answer>>) -> (Identity, NodeBuilder) {
    let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
    let how = Boot::New { id, cluster: cluster.clone() };
    let recovered = boot(&mut log, &snapshots, &how).expect("it boots");
    let identity = recovered.identity();
    let builder = NodeBuilder::new(config(), recovered, Box::new(log), Arc::new(snapshots));
    let builder = match answer {
        Some(answer) => builder.answer_questions(move |question| answer(id, question)),
        None => builder,
    };
    (identity, builder)
}

fn founders(ports: [u16; 3]) -> Cluster {
    let urls = ports.map(|port| [format!("http://127.0.0.1:{port}")]);
    let list: Vec<_> = ["a", "b", "c"].into_iter().zip(urls).collect();
    Cluster::from_initial("questions", &list).expect("a valid list")
}

impl Group {
    fn new(answer: Option<Arc<Answer>>) -> Self {
        let (network, cluster) = (MemNetwork::new(7), founders([1, 2, 3]));
        let nodes = cluster.members().map(|member| {
            let (identity, builder) = builder(member.id, &cluster, answer.clone());
            let transport = Arc::new(network.endpoint(identity));
            let connect = |handler| {
                transport.start(handler);
                Ok(transport)
            };
            (member.id, builder.start(Journal::default(), connect).expect("it starts"))
        });
        let nodes = nodes.collect();
        Self { network, nodes }
    }

    fn leads(&self, id: u64) -> bool {
        self.nodes[&id].vitals().role == Role::Leader
    }

    /// Makes a member lead, and waits until all others know it.
    fn elect(&self, id: u64) {
        let mut campaigns = Campaigns::new();
        wait_for("the member to lead", || {
            let known = self.nodes.values().find(|node| self.leads(node.id()));
            match known {
                Some(leader) if leader.id() != id => drop(leader.transfer_leader(id).wait()),
                Some(_) => {}
                None => campaigns.start_if_due(&self.nodes[&id]),
            }
            let all = self.nodes.values().all(|node| node.leader() == id);
            std::thread::sleep(Duration::from_millis(20));
            (self.leads(id) && all).then_some(())
        });
    }

    fn ids(&self) -> [u64; 3] {
        let mut ids = self.nodes.keys().copied();
        std::array::from_fn(|_| ids.next().expect("three members"))
    }
}

#[test]
fn the_service_of_the_leader_answers_whoever_asks() {
    let group = Group::new(Some(Arc::new(echo)));
    let early = group.nodes.values().map(|node| node.ask_leader("early")); // there is no leader yet
    let early: Vec<_> = early.collect();
    let leader = group.ids()[1];
    for asked in early {
        let answer = asked.wait().expect("it waits for a leader");
        assert_eq!(answer[ID_LEN..], b"early"[..]);
    }
    group.elect(leader);
    for (id, node) in &group.nodes {
        let answer = node.ask_leader(format!("from {id}")).wait();
        assert_eq!(answer, answer_of(leader, format!("from {id}").as_bytes()));
    }
}

/// Question and answer have a mebibyte each.
#[test]
fn questions_travel_over_tcp() {
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let ports = listeners.each_ref().map(|listener| listener.local_addr().expect("bound").port());
    let cluster = founders(ports);
    let mut listeners: BTreeMap<_, _> = ["a", "b", "c"].into_iter().zip(listeners).collect();
    let nodes = cluster.members().map(|member| {
        let (identity, builder) = builder(member.id, &cluster, Some(Arc::new(echo)));
        let listener = listeners.remove(&*member.name).expect("a founder");
        let connect = |handler| {
            let transport = TcpTransport::new(identity, vec![listener], TcpOptions::new())?;
            transport.start(handler)?;
            Ok(Arc::new(transport))
        };
        builder.start(Journal::default(), connect).expect("it starts")
    });
    let nodes: Vec<_> = nodes.collect();
    let question = vec![7; 1 << 20];

    for node in &nodes {
        let answer = node.ask_leader(question.clone()).wait().expect("it is answered");
        assert_eq!(answer[ID_LEN..], question);
    }
}

/// The next leader is asked, whether or not the old one has received the question.
#[test]
fn a_question_that_the_leader_does_not_answer_goes_to_the_next() {
    let group = Group::new(Some(Arc::new(echo)));
    let [first, next, asker] = group.ids();
    group.elect(first);
    group.network.isolate(first);
    let asked = group.nodes[&asker].ask_leader("?");
    let asked = asked.wait_timeout(Duration::from_millis(50)).expect_err("nobody can answer");
    let mut campaigns = Campaigns::new();
    wait_for("another leader", || {
        campaigns.start_if_due(&group.nodes[&next]);
        (group.leads(next) || group.leads(asker)).then_some(())
    });
    let answer = asked.wait().expect("the next leader answers");
    assert_ne!(answer[..ID_LEN], first.to_be_bytes());
}

/// The answer takes longer than the pause after which a question is sent again.
#[test]
fn an_answer_may_come_later_and_from_another_thread() {
    let open: Arc<Mutex<Vec<Reply>>> = Arc::default();
    let keep = Arc::clone(&open);
    let group = Group::new(Some(Arc::new(move |_, question: Question| {
        keep.lock().push(question.reply);
    })));
    let [leader, _, asker] = group.ids();
    group.elect(leader);
    let asked = group.nodes[&asker].ask_leader("?");
    let asked = asked.wait_timeout(config().election_timeout()).expect_err("nobody has answered");
    let mut replies = std::mem::take(&mut *open.lock());
    assert_eq!(replies.len(), 1, "repeated, and given to the service again");
    replies.pop().expect("the only one").answer("!");
    assert_eq!(asked.wait(), Ok("!".into()));
}

#[test]
fn whoever_gets_no_answer_is_told_why() {
    let group = Group::new(None);
    let [leader, _, asker] = group.ids();
    group.elect(leader);
    let unanswered = Err(AskError::Unanswered { leader });
    for id in [leader, asker] {
        assert_eq!(group.nodes[&id].ask_leader("?").wait(), unanswered, "no service answers");
    }

    let group = Group::new(Some(Arc::new(|_, question: Question| {
        assert_ne!(question.data, "panic", "asked to panic");
        if question.data == "too much" {
            question.reply.answer(vec![0; MAX_BYTES + 1]);
        }
    })));
    group.elect(leader);
    for data in ["what is this", "panic", "and this"] {
        assert_eq!(group.nodes[&asker].ask_leader(data).wait(), unanswered, "{data}");
    }
    let answer = group.nodes[&asker].ask_leader("too much").wait();
    assert_eq!(answer, Err(AskError::TooLargeForLeader));
    let (bytes, max) = (MAX_BYTES + 1, MAX_BYTES);
    let too_large = group.nodes[&asker].ask_leader(vec![0; bytes]).wait();
    assert_eq!(too_large, Err(AskError::TooLarge { bytes, max }));

    let soon = Instant::now() + Duration::from_millis(100);
    group.network.isolate(asker);
    let lost = group.nodes[&asker].ask_leader_by("lost", soon).wait();
    assert_eq!(lost, Err(AskError::TimedOut));
    let waits = group.nodes[&asker].ask_leader("?");
    group.nodes[&asker].shutdown();
    assert_eq!(waits.wait(), Err(AskError::Stopped));
    assert_eq!(group.nodes[&asker].ask_leader("?").wait(), Err(AskError::Stopped));
}
