//! Random histories on members that lag, compact and install snapshots, with clients that stall and reconnect.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use fastrand::Rng;
use oarlock_kv::{
    Answer, Level, Shared, Store,
    pb::{
        Event, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
        command::Op, event::EventType, watch_request::RequestUnion,
    },
    watch::{Settings, Stream},
};

use crate::{model::Model, random};

/// The cluster's history.
struct Cluster {
    level: Level,
    /// Each command, with the revision after it.
    commands: Vec<(Op, i64)>,
    model: Model,
    /// Every change ever made, with its predecessor.
    events: Vec<Event>,
}

impl Cluster {
    fn new(level: Level) -> Self {
        Self { level, commands: Vec::new(), model: Model::default(), events: Vec::new() }
    }

    fn command(&mut self, rng: &mut Rng) {
        let before = self.model.revision;
        let op = loop {
            let op = random::command(rng, before);
            // Transactions with `ignore_value` or `ignore_lease` are left out. Their rules for deleted keys do not
            // concern watches.
            let text = format!("{op:?}");
            let keeps = text.contains("ignore_lease: true") || text.contains("ignore_value: true");
            // The model does not know the rules of the lowest level, which differ for transactions and leases.
            let is_known = match &op {
                Op::Txn(_) => !keeps && self.level != Level::NoHistory,
                Op::DeleteRange(_) => true,
                Op::Put(put) => put.lease == 0 || self.level != Level::NoHistory,
                _ => self.level != Level::NoHistory,
            };
            if is_known {
                break op;
            }
        };
        self.model.apply(&op).ok(); // some are refused, by every member alike
        if self.model.revision > before {
            self.events.extend(self.model.changes(self.model.revision).expect("the latest"));
        }
        self.commands.push((op, self.model.revision));
    }

    /// The events of `revisions` that the watch has to get.
    fn wanted(&self, watch: &Watch, revisions: RangeInclusive<i64>) -> Vec<Event> {
        let WatchCreateRequest { key, range_end, filters, prev_kv, .. } = &watch.request;
        let event = |event: &Event| {
            let kv = event.kv.as_ref().expect("every event has one");
            let is_in = match &range_end[..] {
                [] => kv.key == key,
                [0] => kv.key >= key,
                end => kv.key >= key && &kv.key[..] < end,
            };
            let is_creation = kv.create_revision == kv.mod_revision;
            let prev_kv = event.prev_kv.clone().filter(|_| *prev_kv && !is_creation);
            let is_filtered = filters.contains(&event.r#type);
            (revisions.contains(&kv.mod_revision) && is_in && !is_filtered)
                .then(|| Event { prev_kv, ..event.clone() })
        };
        self.events.iter().filter_map(event).collect()
    }
}

/// A member, which may lag behind the cluster.
struct Member {
    shared: Shared,
    applied: usize,
    snapshots: usize,
}

impl Member {
    fn apply(&mut self, cluster: &Cluster) {
        if let Some((op, revision)) = cluster.commands.get(self.applied) {
            self.shared.apply(op, Answer::Unwanted).ok();
            assert_eq!(self.shared.with(Store::revision), *revision, "after {op:?}");
            self.applied += 1;
        }
    }

    /// Installs a snapshot from a member that is as far as the cluster or behind.
    fn install(&mut self, cluster: &Cluster, rng: &mut Rng) {
        self.applied = rng.usize(self.applied..=cluster.commands.len());
        self.snapshots += 1;
        let mut store = Store::new(cluster.level);
        for (op, _) in &cluster.commands[..self.applied] {
            store.apply(op, Answer::Unwanted).ok();
        }
        let mut image = Vec::new();
        store.write_image(0, &mut image).expect("memory");
        let (store, _) = Store::read_image(&mut &image[..]).expect("an image");
        self.shared.replace(store);
    }
}

/// A watch as its client knows it.
#[derive(Clone)]
struct Watch {
    request: WatchCreateRequest,
    /// The client has got everything up to this revision.
    seen: i64,
    /// The start revision after a reconnect.
    resume: i64,
    /// Whether the watch has had neither events nor progress since it was first created.
    is_fresh: bool,
    /// Snapshots of the member when the watch was created there.
    snapshots: usize,
    /// Whether its start was compacted when it was created.
    is_compacted: bool,
    parts: Vec<Event>,
}

struct Client {
    stream: Stream,
    member: usize,
    /// Whether it begins again after the header's revision, as APISIX does, or after the last event, as etcd's own
    /// client does.
    trusts_headers: bool,
    /// Watches that wait for their `created`, in order.
    asked: Vec<Watch>,
    watches: BTreeMap<i64, Watch>,
    now: Duration,
}

impl Client {
    fn new(member: usize, members: &[Member], trusts_headers: bool) -> Self {
        let settings = Settings::default().fragment_bytes(100);
        let stream = members[member].shared.watch(settings, || {});
        let (asked, watches) = (Vec::new(), BTreeMap::new());
        Self { stream, member, trusts_headers, asked, watches, now: Duration::ZERO }
    }

    fn create(&mut self, mut watch: Watch, members: &[Member]) {
        let member = &members[self.member];
        watch.request.start_revision = watch.resume;
        watch.seen = watch.resume - 1;
        watch.snapshots = member.snapshots;
        watch.parts.clear();
        watch.is_compacted =
            member.shared.with(|store| watch.resume != 0 && watch.resume < store.first_change());
        self.stream.receive(&RequestUnion::CreateRequest(watch.request.clone()).into());
        self.asked.push(watch);
    }

    fn begin(&mut self, rng: &mut Rng, members: &[Member], latest: i64) {
        let range = random::range(rng, latest);
        let request = WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            progress_notify: rng.bool(),
            filters: (0..2).filter(|_| rng.u8(..5) == 0).collect(),
            prev_kv: rng.bool(),
            fragment: rng.bool(),
            ..Default::default()
        };
        let resume = if rng.bool() { 0 } else { rng.i64(1..latest + 3) };
        let watch = Watch {
            request,
            seen: 0,
            resume,
            is_fresh: true,
            snapshots: 0,
            is_compacted: false,
            parts: Vec::new(),
        };
        self.create(watch, members);
    }

    /// Begins all watches again on another connection, perhaps to another member.
    fn reconnect(&mut self, member: usize, members: &[Member], cluster: &Cluster) {
        let mut next = Self::new(member, members, self.trusts_headers);
        for watch in self.watches.values().chain(&self.asked) {
            assert!(watch.resume <= watch.seen + 1, "E2: a change would be skipped");
            let twice = cluster.wanted(watch, watch.resume..=watch.seen);
            assert!(watch.is_fresh || twice.is_empty(), "E2: changes would come twice: {twice:?}");
            next.create(watch.clone(), members);
        }
        *self = next;
    }

    /// Takes a response, and checks it against the cluster's history. Returns whether there was a response.
    fn read(&mut self, members: &[Member], cluster: &Cluster) -> bool {
        let Some(response) = self.stream.next(self.now) else { return false };
        let WatchResponse { watch_id: id, events, .. } = response;
        let revision = response.header.expect("every response has one").revision;

        if response.created {
            let mut watch = self.asked.remove(0);
            if response.canceled {
                let WatchCreateRequest { key, range_end, .. } = &watch.request;
                assert!(range_end > &[0][..] && range_end <= key, "{}", response.cancel_reason);
                return true;
            }
            if watch.resume == 0 {
                watch.seen = revision;
                watch.resume = revision + i64::from(self.trusts_headers);
            }
            assert!(self.watches.insert(id, watch).is_none());
        } else if response.compact_revision > 0 {
            let mut watch = self.watches.remove(&id).expect("created");
            let is_restored = watch.snapshots < members[self.member].snapshots;
            assert!(watch.is_compacted || is_restored, "E5: what it needs was kept");
            assert!(response.compact_revision > watch.seen + 1);
            watch.resume = response.compact_revision;
            watch.is_fresh = true;
            self.create(watch, members);
        } else if response.canceled {
            assert!(self.watches.remove(&id).is_some());
        } else if events.is_empty() {
            for (other, watch) in &mut self.watches {
                if id == -1 || id == *other {
                    assert!(watch.seen <= revision, "progress goes back");
                    let missing = cluster.wanted(watch, watch.seen + 1..=revision);
                    assert_eq!(missing, [], "E4: overtaken by progress");
                    (watch.seen, watch.resume, watch.is_fresh) = (revision, revision + 1, false);
                }
            }
        } else {
            let watch = self.watches.get_mut(&id).expect("created");
            watch.parts.extend(events);
            if !response.fragment {
                let events = std::mem::take(&mut watch.parts);
                let wanted = cluster.wanted(watch, watch.seen + 1..=revision);
                assert_eq!(events, wanted, "E2: up to revision {revision}");
                let last = events.last().and_then(|event| event.kv.as_ref()).expect("one");
                let seen = if self.trusts_headers { revision } else { last.mod_revision };
                (watch.seen, watch.resume, watch.is_fresh) = (revision, seen + 1, false);
            }
        }
        true
    }
}

/// Counts that show how much a random history exercised.
#[derive(Default)]
struct Seen {
    deletions: usize,
    responses: usize,
}

/// A random history of some commands, on three members. Each client begins with some watches.
fn run(seed: u64, level: Level, commands: usize, clients: usize, watches: usize) -> Seen {
    println!("seed {seed}, {level:?}, {clients} clients");
    let mut rng = Rng::with_seed(seed);
    let mut cluster = Cluster::new(level);
    let member =
        |_| Member { shared: Shared::new(Store::new(level), u64::MAX), applied: 0, snapshots: 0 };
    let mut members: Vec<Member> = (0..3).map(member).collect();
    let mut clients: Vec<Client> =
        (0..clients).map(|number| Client::new(number % 3, &members, number % 3 == 0)).collect();
    for client in &mut clients {
        for _ in 0..watches {
            client.begin(&mut rng, &members, 1);
        }
    }

    let mut responses = 0;
    while cluster.commands.len() < commands {
        let member = rng.usize(..3);
        match rng.u8(..25) {
            0..12 => cluster.command(&mut rng),
            12..23 => members[member].apply(&cluster),
            23 => members[member].install(&cluster, &mut rng),
            _ => _ = members[member].shared.purge(rng.usize(..50)),
        }

        for _ in 0..clients.len().div_ceil(3) {
            let number = rng.usize(..clients.len());
            let client = &mut clients[number];
            match rng.u8(..20) {
                0 => client.begin(&mut rng, &members, cluster.model.revision),
                1 => client.reconnect(member, &members, &cluster),
                2 => {
                    let id = rng.i64(..3);
                    let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id });
                    client.stream.receive(&cancel.into());
                }
                3 => {
                    let ask = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    client.stream.receive(&ask.into());
                }
                4 => client.now += Duration::from_mins(10),
                _ => responses += usize::from(client.read(&members, &cluster)),
            }
        }
    }

    for member in &mut members {
        for _ in 0..commands {
            member.apply(&cluster);
        }
    }
    for client in &mut clients {
        while client.read(&members, &cluster) {
            responses += 1;
        }
        for watch in client.watches.values() {
            let missing = cluster.wanted(watch, watch.seen + 1..=cluster.model.revision);
            assert_eq!(missing, [], "E2: never sent");
        }
    }

    drop(clients);
    for member in &members {
        while !member.shared.purge(1000) {}
        assert_eq!(
            member.shared.with(Store::size).pinned_bytes,
            0,
            "kept for clients that are gone"
        );
    }

    let deletions = cluster.events.iter().filter(|event| event.r#type() == EventType::Delete);
    Seen { deletions: deletions.count(), responses }
}

#[test]
fn every_client_sees_the_history_once_whatever_happens() {
    let count =
        std::env::var("OARLOCK_HISTORIES").map_or(200, |count| count.parse().expect("a number"));
    for level in [Level::NoHistory, Level::History] {
        let deletions: usize = (0..count).map(|seed| run(seed, level, 100, 3, 0).deletions).sum();
        assert!(deletions as u64 > count, "{deletions} deletions");
    }
}

#[test]
fn a_thousand_watches_see_the_history_once() {
    for level in [Level::NoHistory, Level::History] {
        let responses = run(0, level, 150, 100, 10).responses;
        assert!(responses > 2000, "{responses} responses");
    }
}
