//! Questions over a narrow link, in virtual time: when they are repeated (O54), and which lane they take (O55).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use oarlock_raftnode::error::AskError;
use oarlock_raftnode::requests::{Question, Reply};
use oarlock_raftnode::transport::{Envelope, Lane};
use oarlock_raftnode::wire::{self, AnswerFrame, Inbound, Unanswered};
use oarlock_raftnode::{Config, NodeHandle, Pending};

use crate::virtual_time::{VirtualCluster, answer};

const LEADER: u64 = 1;
const ASKER: u64 = 3;

const STEP_MILLIS: usize = 20;
/// The bytes that the asker's link carries in a second, in each direction: about 0.5 Mbit/s.
const RATE: usize = 60_000;
/// The timeout without a backoff, a round trip, and the precision of the timers.
const ONE_RETRY_MILLIS: usize = 700;

type Call = Pending<Bytes, AskError>;

/// One direction between two members. Each lane holds envelopes, with the number of their bytes that are not sent yet.
#[derive(Default)]
struct Link([VecDeque<(usize, Envelope)>; 2]);

impl Link {
    /// Sends `bytes`, of which each lane may claim half. Returns the envelopes that arrive.
    fn carry(&mut self, bytes: usize) -> Vec<Envelope> {
        let (mut arrived, mut left) = (Vec::new(), 0);
        for (lane, share) in [(0, bytes / 2), (1, bytes / 2), (0, 0)] {
            left += share;
            while let Some((unsent, envelope)) = self.0[lane].pop_front() {
                if unsent > left {
                    self.0[lane].push_front((unsent - std::mem::take(&mut left), envelope));
                    break;
                }
                left -= unsent;
                arrived.push(envelope);
            }
        }
        arrived
    }
}

/// A cluster whose third member asks over a narrow link. A question is the size of its answer, or `slow`.
struct World {
    cluster: VirtualCluster,
    links: BTreeMap<(u64, u64), Link>,
    /// Whether the asker's link keeps everything queued.
    is_stalled: bool,
    /// Whether questions are lost without notice.
    loses_questions: bool,
    /// Every copy of a question that the asker has sent.
    copies: Vec<Envelope>,
    slow_replies: Vec<Reply>,
}

impl World {
    fn new() -> Self {
        let cluster = VirtualCluster::new(&Config::default());
        cluster.intercepted.replace(Some(Vec::new()));
        let (links, copies, slow_replies) = Default::default();
        Self { cluster, links, is_stalled: false, loses_questions: false, copies, slow_replies }
    }

    const fn node(&self, id: u64) -> &NodeHandle<usize> {
        &self.cluster.members[id as usize - 1].node
    }

    fn ask(&self, answer_bytes: usize) -> Call {
        self.node(ASKER).ask_leader(answer_bytes.to_string())
    }

    fn ask_and_lose(&mut self) -> Call {
        let call = self.ask(1);
        self.loses_questions = true;
        self.run(STEP_MILLIS);
        self.loses_questions = false;
        call
    }

    /// Asks a question that the handler keeps, and waits until the timeout has reached its limit.
    fn back_off(&mut self) -> Call {
        let deadline = self.cluster.now() + Duration::from_hours(1);
        let call = self.node(ASKER).ask_leader_by("slow", deadline);
        self.run(8000);
        call
    }

    fn run(&mut self, millis: usize) {
        for _ in 0..millis / STEP_MILLIS {
            self.cluster.advance(Duration::from_millis(STEP_MILLIS as u64));
            self.answer_questions();
            self.carry();
        }
    }

    fn answer_questions(&mut self) {
        for member in &self.cluster.members {
            for Question { data, reply, .. } in member.questions.try_iter() {
                match String::from_utf8_lossy(&data).trim().parse() {
                    Ok(bytes) => reply.answer(vec![0; bytes]),
                    Err(_) => self.slow_replies.push(reply),
                }
            }
        }
    }

    fn carry(&mut self) {
        let sent = self.cluster.intercepted.replace(Some(Vec::new()));
        for (from, envelope) in sent.into_iter().flatten() {
            if envelope.label == "question" {
                self.copies.push(envelope.clone());
                if self.loses_questions {
                    continue;
                }
            }
            let link = self.links.entry((from, envelope.to)).or_default();
            link.0[envelope.lane as usize].push_back((envelope.content_len(), envelope));
        }
        let narrow = if self.is_stalled { 0 } else { RATE * STEP_MILLIS / 1000 };
        for (&(from, to), link) in &mut self.links {
            let bytes = if from == ASKER || to == ASKER { narrow } else { usize::MAX };
            for envelope in link.carry(bytes) {
                self.cluster.deliver(from, envelope);
            }
        }
    }

    /// Asks ten times a second for 70 s, with a stall of 2 s after the first 4 s. `answer_bytes` gets the number of the
    /// question.
    fn assert_recovers(mut self, answer_bytes: impl Fn(usize) -> usize) {
        let mut calls = Vec::new();
        for number in 0..700 {
            self.is_stalled = (40..60).contains(&number);
            calls.push(self.ask(answer_bytes(number)));
            self.run(100);
        }
        self.run(8000);
        let failed = calls.into_iter().skip(360).filter_map(|call| answer(call).err()).count();
        let size = |copy: &Envelope| String::from_utf8_lossy(&copy.payloads[0]).parse::<usize>();
        let sent: usize = self.copies.iter().flat_map(size).sum();
        let copies = sent as f64 / (0..700).map(answer_bytes).sum::<usize>() as f64;
        assert!(
            failed == 0 && copies <= 1.5,
            "{failed} of the last 340 questions failed, and each byte was sent {copies:.2} times (O54)"
        );
    }

    #[track_caller]
    fn assert_answered_within(&mut self, millis: usize, call: Call) {
        self.run(millis);
        assert!(call.is_ready(), "the question has no answer after {millis} ms");
        answer(call).expect("it is answered");
    }
}

#[test]
fn questions_recover_from_a_stall_while_their_load_goes_on() {
    World::new().assert_recovers(|_| RATE / 15);
}

/// The small answers overtake the large ones. With the longest period, they also come while no large one is awaited.
#[test]
fn small_answers_do_not_end_the_backoff_of_large_ones() {
    for period in [5, 10, 30] {
        let large = period * RATE * 6 / 100;
        World::new().assert_recovers(|number| if number % period == 0 { large } else { 1 });
    }
}

#[test]
fn an_answer_does_not_end_the_backoff_of_an_earlier_question() {
    let mut world = World::new();
    let _slow = world.back_off();
    world.copies.clear();
    for _ in 0..20 {
        world.assert_answered_within(200, world.ask(1));
    }
    assert_eq!(world.copies.len(), 20, "the slow question was repeated (O54)");
}

#[test]
fn a_question_that_is_lost_beside_a_slow_handler_is_repeated_before_its_deadline() {
    for delay in [0, 400, 1400, 3400, 4800] {
        let mut world = World::new();
        let _slow = world.node(ASKER).ask_leader("slow");
        world.run(delay);
        let lost = world.ask_and_lose();
        world.assert_answered_within(4200, lost);
    }
}

#[test]
fn a_reconnection_repeats_a_question_once_despite_a_backoff() {
    let mut world = World::new();
    let _slow = world.back_off();
    let lost = world.ask_and_lose();
    world.copies.clear();
    world.cluster.shake_hands();
    world.run(100);
    world.cluster.shake_hands(); // for the other lane
    world.assert_answered_within(ONE_RETRY_MILLIS, lost);
    world.run(5000);
    assert_eq!(world.copies.len(), 2, "one copy of each question (O54)");
}

#[test]
fn a_question_that_was_refused_as_not_leader_is_repeated_despite_a_backoff() {
    let mut world = World::new();
    let _slow = world.back_off();
    let refused = world.ask_and_lose();
    let Envelope { head, payloads, .. } = world.copies.pop().expect("it was sent");
    let Ok(Inbound::Question(question)) = wire::decode(head, payloads) else {
        panic!("the envelope holds no question")
    };
    let refusal = AnswerFrame::new(question.id, Err(Unanswered::NotLeader));
    world.cluster.deliver(LEADER, wire::encode_answer(ASKER, &refusal).expect("it is small"));
    world.assert_answered_within(ONE_RETRY_MILLIS, refused);
}

#[test]
fn a_quick_answer_an_idle_time_or_a_new_leader_ends_the_backoff_of_questions() {
    let endings: [fn(&mut World); 3] = [
        |world| world.assert_answered_within(100, world.ask(1)),
        |world| world.run(8000),
        |world| {
            let _transfer = world.node(LEADER).transfer_leader(2);
            world.run(500);
        },
    ];
    for end_backoff in endings {
        let mut world = World::new();
        drop(world.back_off());
        world.run(100);
        end_backoff(&mut world);
        let lost = world.ask_and_lose();
        world.assert_answered_within(ONE_RETRY_MILLIS, lost);
    }
}

/// The append lanes are full in both directions, and the questions add up to several times the allowance.
#[test]
fn small_questions_and_answers_overtake_appends() {
    let mut world = World::new();
    let _writes = [LEADER, ASKER].map(|id| world.node(id).propose(vec![0; 30 * RATE]));
    world.run(100);
    for _ in 0..50 {
        let call = world.node(ASKER).ask_leader(format!("{:2000}", 2000));
        world.assert_answered_within(300, call);
    }
}

/// Questions and answers of 4 KB offer ten times the rate of the link.
#[test]
fn a_flood_of_questions_delays_neither_heartbeats_nor_a_renewal() {
    for question in ["4000".to_owned(), format!("{:4000}", 1)] {
        let (mut world, mut flood) = (World::new(), Vec::new());
        for _ in 0..10 {
            flood.extend((0..150).map(|_| world.node(ASKER).ask_leader(question.clone())));
            let (renewal, read) = (world.ask(1), world.node(ASKER).read_index());
            world.run(1000);
            assert!(read.is_ready(), "Raft's messages wait behind questions (O55)");
            assert_eq!(world.node(ASKER).leader(), LEADER);
            world.assert_answered_within(0, renewal);
        }
    }
}

#[test]
fn the_allowance_does_not_refill_while_the_peer_is_silent() {
    let mut world = World::new();
    let _calls: Vec<_> = (0..100).map(|_| world.node(ASKER).ask_leader("slow")).collect();
    world.run(200);
    world.is_stalled = true;
    while let Some(reply) = world.slow_replies.pop() {
        reply.answer(vec![0; 1000]);
        world.run(100);
    }
    let queued = &world.links[&(LEADER, ASKER)].0[Lane::Message as usize];
    let answers = queued.iter().filter(|(_, envelope)| envelope.label == "answer").count();
    assert!((1..=16).contains(&answers), "{answers} answers wait in the message lane (O55)");
}
