//! Reads at one revision, in pieces, so that a change never waits for a whole list. Locks and pins are left to
//! `shared`.
//!
//! A read copies packed values until it has gathered a 64th of the store's size, and shares their pages beyond that. A
//! read never holds more keys than its limit.

use bytes::Bytes;

use crate::{
    Level, Refusal, Store,
    pb::{
        KeyValue, RangeRequest, RangeResponse, ResponseHeader,
        range_request::{SortOrder, SortTarget},
    },
    span::{End, Span},
    store::{
        proto_len,
        sorted::{self, Best, Order},
    },
    table::{
        ReadPoint, Table,
        version::{ShortValues, Value, Version},
    },
};

/// The number of keys or changes that a read visits before it releases the store's lock. That takes a fraction of a
/// millisecond.
pub(crate) const PIECE: usize = 1000;

/// The memory of a key in an answer beside its encoded length, in bytes.
const KEY_OVERHEAD: usize = size_of::<KeyValue>();

/// A read under way.
///
/// Three states say what it keeps, how it finds its keys, and how it counts them:
///
/// | request | `gathered` | `finding` | `counting` |
/// |---|---|---|---|
/// | can stop early, by `count_only` or `first_keys` | `Found` or `Best` | `Visiting` | any |
/// | sorted, with a limit, and searchable | `Best` | `Searching`, then `Done` or `Visiting` | any |
/// | any other | `Found` or `Best` | `Visiting` | `Visiting` |
///
/// `counting` either stays `Visiting`, or begins as `Undoing` and ends as `Final`. No key is searched for or visited
/// while it is `Undoing`. A read that only measures has `Measured` in place of `Found` or `Best`.
#[derive(Debug)]
pub(crate) struct Read {
    request: RangeRequest,
    /// The whole range. `span` is the part that is not read yet.
    whole: Span,
    span: Span,
    moment: ReadPoint,
    header: i64,
    gathered: Gathered,
    /// Keys that passed the filters; more than were kept if there is a limit.
    passed: u64,
    /// Keys of the whole range, as far as they are counted.
    count: i64,
    counting: Counting,
    finding: Finding,
    /// Keys and changes that were looked at.
    looked: usize,
}

/// What a read has gathered of the keys that belong to its answer.
#[derive(Debug)]
enum Gathered {
    Found(Found),
    /// For a read with a limit that is not in key order.
    Best(Best),
    /// The keys are measured and not kept. Both lengths are encoded ones: of all keys, and of the longest.
    Measured {
        keys: usize,
        len: usize,
        longest: usize,
    },
}

/// The keys that a read keeps for its answer.
#[derive(Debug, Default)]
struct Found {
    kvs: Vec<KeyValue>,
    /// Bytes of the keys and values in `kvs`.
    bytes: u64,
}

/// How a read finds the keys of its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    /// It visits them in key order.
    Visiting,
    /// It will try to search for this many.
    Searching { limit: usize },
    /// That search has found them all.
    Done,
}

/// How a read counts the keys of its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Counting {
    /// Each key is counted when it is visited.
    Visiting,
    /// The count belongs to a later revision, and `next` is the first event that it no longer includes. Earlier events
    /// are undone one by one, back to the revision of the read.
    Undoing { next: u64 },
    /// All events since the revision of the read are undone, so visits add nothing.
    Final,
}

impl Read {
    /// Begins to answer `request` at `moment`, which is between the store's compacted and latest revisions. `header` is
    /// the revision that the answer names.
    pub(crate) fn new(
        table: &Table,
        request: &RangeRequest,
        moment: ReadPoint,
        header: i64,
    ) -> Self {
        let span = Span::new(&request.key, &request.range_end);
        let mut read = Self {
            request: request.clone(),
            whole: span.clone(),
            span,
            moment,
            header,
            gathered: Gathered::Found(Found::default()),
            passed: 0,
            count: 0,
            counting: Counting::Visiting,
            finding: Finding::Visiting,
            looked: 0,
        };

        // The answer needs the count of the whole range. A read that visits every key anyway counts as it goes, so only
        // one that can stop early gains from counting in another way.
        let mut stops_early = request.count_only || read.first_keys().is_some();
        if let Some(limit) = read.limit().filter(|_| !is_in_key_order(request)) {
            read.gathered = Gathered::Best(Best::new(Order::of(request), limit));
            if !stops_early && sorted::is_searchable(request) {
                read.finding = Finding::Searching { limit };
                stops_early = true;
            }
        }
        if stops_early && read.span.end != End::Here {
            read.count_back(table);
        }
        read
    }

    /// Makes the read measure its keys instead of keeping them.
    pub(crate) fn measuring(self) -> Self {
        Self { gathered: Gathered::Measured { keys: 0, len: 0, longest: 0 }, ..self }
    }

    /// The memory that the measured keys take in the answer, in bytes. For a sorted read with a limit it is an upper
    /// bound.
    pub(crate) fn memory(&self) -> usize {
        let Gathered::Measured { keys, len, longest } = self.gathered else { return 0 };
        let all = len + keys * KEY_OVERHEAD;
        let Some(limit) = self.limit() else { return all };
        all.min(limit.saturating_mul(longest + KEY_OVERHEAD))
    }

    /// The encoded length of the keys that were measured, in a read [in key order](is_in_key_order).
    pub(crate) fn encoded_len(&self) -> usize {
        match self.gathered {
            Gathered::Measured { len, .. } => len,
            Gathered::Found(_) | Gathered::Best(_) => 0,
        }
    }

    /// Begins to count the range from its present size, by undoing the changes since the revision of the read. Does
    /// nothing if visiting the range is cheaper, so changes outside it never cost more than that.
    fn count_back(&mut self, table: &Table) {
        let (from, to) = table.positions(&self.span);
        let changes = table.count_since(self.moment.revision.saturating_add(1));
        if changes == 0 || changes <= table.order.visits_to_count(from, to, self.moment.revision) {
            self.count = table.order.live(from, to, &table.keys) as i64;
            self.counting = Counting::Undoing { next: table.events.next() };
        }
    }

    /// Undoes at most `most` changes in the count, from the event before `next` backwards. Returns whether the count
    /// is final.
    fn undo(&mut self, table: &Table, mut next: u64, most: usize) -> bool {
        for _ in 0..most {
            self.looked += 1;
            let event = next.checked_sub(1);
            let change =
                event.and_then(|event| table.events.get(event)).map(|id| table.versions.get(id));
            let change =
                change.filter(|change| !self.moment.shows((change.modified, change.sub_revision)));
            let Some(change) = change else {
                self.counting = Counting::Final;
                return true;
            };

            // Other changes leave the number of keys as it is.
            if change.version <= 1 && self.whole.contains(&table.keys[change.key].name) {
                self.count -= if change.is_live() { 1 } else { -1 };
            }
            next -= 1;
        }

        self.counting = Counting::Undoing { next };
        false
    }

    /// Visits at most `keys` keys or changes. Returns whether the read is complete.
    pub(crate) fn step(&mut self, table: &Table, keys: usize) -> bool {
        if let Counting::Undoing { next } = self.counting
            && !self.undo(table, next, keys)
        {
            return false;
        }
        let is_counted = self.counting == Counting::Final;
        if is_counted && self.request.count_only {
            return true;
        }
        if let Finding::Searching { limit } = self.finding {
            self.search(table, limit);
        }

        let (mut at, end) = table.positions(&self.span);
        for visited in 0..keys {
            let enough = is_counted && self.has_enough();
            let Some(id) = table.order.get(at).filter(|_| at < end && !enough) else { return true };
            self.looked += 1;

            let only_counts = self.request.count_only || self.has_enough();
            if only_counts && let Some(next) = table.order.skip_same_keys(at, self.moment.revision)
            {
                self.count += table.order.live(at, next.min(end), &table.keys) as i64;
                at = next;
                continue;
            }

            table.prefetch_keys(at, end, visited);
            if let Some(version) = table.at_moment(id, self.moment) {
                self.count += i64::from(!is_counted);
                self.take(table, version);
            }
            at = table.order.after_deleted(at, end, self.moment.revision);
        }

        let Some(next) = table.order.get(at).filter(|_| at < end) else { return true };
        // The store may change before the next step, so the read resumes at a key, and not at a position.
        self.span.from = table.keys[next].name.to_bytes();
        false
    }

    /// Gathers the whole answer at once, if [`sorted::search`] finds it. Visits then only count.
    fn search(&mut self, table: &Table, limit: usize) {
        let Self { request, span, moment, looked, .. } = self;
        let Some(found) = sorted::search(table, request, span, *moment, limit, looked) else {
            self.finding = Finding::Visiting;
            return;
        };

        let moment = self.moment;
        for version in found.ids.into_iter().filter_map(|id| table.at_moment(id, moment)) {
            self.take(table, version);
        }
        self.passed = found.passed;
        self.finding = Finding::Done;
    }

    /// The answer, once [`Read::step`] has said that it is complete.
    pub(crate) fn finish(self) -> RangeResponse {
        let limit = self.limit().unwrap_or(usize::MAX);
        let mut kvs = match self.gathered {
            Gathered::Found(found) => found.kvs,
            Gathered::Best(best) => best.into_keys(),
            Gathered::Measured { .. } => Vec::new(),
        };

        if !is_in_key_order(&self.request) {
            let order = Order::of(&self.request);
            kvs.sort_unstable_by(|a, b| order.compare(a, b));
        }
        if self.request.keys_only {
            for kv in &mut kvs {
                kv.value = Bytes::new();
            }
        }

        RangeResponse {
            header: Some(ResponseHeader { revision: self.header, ..Default::default() }),
            kvs,
            more: self.passed > limit as u64,
            count: self.count,
        }
    }

    fn take(&mut self, table: &Table, mut version: Version<'_>) {
        if self.request.count_only || self.has_enough() || !passes(&self.request, &version) {
            return;
        }

        self.passed += 1;
        if self.request.keys_only && self.request.sort_target() != SortTarget::Value {
            version.value = Value::default();
        }
        let is_beyond = self.limit().is_some_and(|limit| self.passed > limit as u64);
        if is_beyond && is_in_key_order(&self.request) {
            return;
        }

        let key = &table.keys[version.key].name;
        let short = table.short_values(self.bytes());
        match &mut self.gathered {
            Gathered::Measured { keys, len, longest } => {
                let more = proto_len::encoded_len(key, &version);
                *len += more;
                *keys += 1;
                *longest = more.max(*longest);
            }
            Gathered::Found(found) => {
                let kv = version.to_key_value_with(key.to_bytes(), short);
                found.bytes += size(&kv);
                found.kvs.push(kv);
            }
            Gathered::Best(best) => {
                let is_by_value = self.request.sort_target() == SortTarget::Value;
                let value = if is_by_value { version.value } else { Value::default() };
                let outline = Version { value, ..version };
                let outline = outline.to_key_value_with(key.to_bytes(), ShortValues::Shared);
                best.offer(&outline, || version.to_key_value_with(outline.key.clone(), short));
            }
        }
    }

    /// Whether further keys are only counted.
    fn has_enough(&self) -> bool {
        self.finding == Finding::Done
            || self.first_keys().is_some_and(|keys| self.passed >= keys as u64)
    }

    /// How many keys [`Read::step`] has looked at.
    pub(crate) fn looked(&self) -> usize {
        self.looked
    }

    /// The revision that is read.
    pub(crate) fn revision(&self) -> i64 {
        self.moment.revision
    }

    /// Builds the whole answer in one call, without releasing the table between steps.
    pub(crate) fn run(mut self, table: &Table) -> RangeResponse {
        while !self.step(table, PIECE) {}
        self.finish()
    }

    /// Bytes of the keys and values found so far.
    pub(crate) fn bytes(&self) -> u64 {
        match &self.gathered {
            Gathered::Found(found) => found.bytes,
            Gathered::Best(best) => best.bytes,
            Gathered::Measured { .. } => 0,
        }
    }

    fn limit(&self) -> Option<usize> {
        usize::try_from(self.request.limit).ok().filter(|limit| *limit > 0)
    }

    /// The number of leading keys that suffice for the answer: the limit plus one. As in etcd, a read with a sort
    /// target but no order sorts only these keys.
    fn first_keys(&self) -> Option<usize> {
        let request = &self.request;
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let in_key_order = match request.sort_order() {
            SortOrder::None => true,
            SortOrder::Ascend => request.sort_target() == SortTarget::Key,
            SortOrder::Descend => false,
        };
        if !in_key_order || filters.iter().any(|bound| *bound != 0) {
            return None;
        }
        self.limit().map(|limit| limit.saturating_add(1))
    }
}

/// Whether the answer has its keys in ascending order, as the store has them.
pub(crate) fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend
}

/// Whether the request's bounds on revisions let a version through.
pub(crate) fn passes(request: &RangeRequest, version: &Version<'_>) -> bool {
    is_within(version.modified, request.min_mod_revision, request.max_mod_revision)
        && is_within(version.created, request.min_create_revision, request.max_create_revision)
}

/// Whether `revision` is from `min` to `max`. A bound of 0 is no bound.
fn is_within(revision: i64, min: i64, max: i64) -> bool {
    (min == 0 || revision >= min) && (max == 0 || revision <= max)
}

/// The size of a part of an answer: see [`Store::measure`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Part {
    /// The number of keys.
    pub keys: usize,
    /// The bytes of these keys, and of their values if those are asked for.
    pub bytes: usize,
    /// Where the next part begins; `None` at the end.
    pub next: Option<Bytes>,
}

pub(super) fn size(kv: &KeyValue) -> u64 {
    (kv.key.len() + kv.value.len()) as u64
}

impl Store {
    /// Answers `request`, from the latest revision or the one that it names. The header holds the revision alone.
    ///
    /// # Errors
    /// [`Refusal::Compacted`] or [`Refusal::FutureRevision`] if the revision that it names cannot be read.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Refusal> {
        Ok(self.begin_read(request)?.run(&self.table))
    }

    /// Begins a read that goes on in pieces.
    pub(crate) fn begin_read(&self, request: &RangeRequest) -> Result<Read, Refusal> {
        let revision = self.revision_of(request)?;
        Ok(Read::new(&self.table, request, ReadPoint::at(revision), self.revision))
    }

    /// Measures the first part of the answer to `request`, up to its limit, without building the answer or its count.
    /// Visits at most `keys` keys, including those that are not in the answer.
    ///
    /// # Errors
    /// A revision that cannot be read.
    pub fn measure(&self, request: &RangeRequest, keys: usize) -> Result<Part, Refusal> {
        let revision = self.revision_of(request)?;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);

        let (mut at, end) = self.table.positions(&Span::new(&request.key, &request.range_end));
        let mut part = Part::default();
        for _ in 0..keys {
            let is_full = limit.is_some_and(|limit| part.keys >= limit);
            let Some(id) = self.table.order.get(at).filter(|_| at < end && !is_full) else {
                return Ok(part);
            };
            let version = self.table.at(id, revision);
            if let Some(version) = version.filter(|version| passes(request, version)) {
                part.keys += 1;
                let value = if request.keys_only { 0 } else { version.value.len() };
                part.bytes += self.table.keys[id].name.len() + value;
            }
            at = self.table.order.after_deleted(at, end, revision);
        }

        let next = self.table.order.get(at).filter(|_| at < end);
        part.next = next.map(|id| self.table.keys[id].name.to_bytes());
        Ok(part)
    }

    /// The revision that `request` reads.
    fn revision_of(&self, request: &RangeRequest) -> Result<i64, Refusal> {
        let revision = if request.revision > 0 { request.revision } else { self.revision };
        self.check_revision(revision)?;
        Ok(revision)
    }

    /// Whether the state at `revision` can be read.
    pub(crate) fn check_revision(&self, revision: i64) -> Result<(), Refusal> {
        self.revisions().check(revision)
    }

    pub(crate) fn revisions(&self) -> Revisions {
        Revisions { level: self.level, compacted: self.compacted, latest: self.revision }
    }
}

/// The revisions that a store could read at one moment, and its level.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Revisions {
    pub(crate) level: Level,
    compacted: i64,
    pub(crate) latest: i64,
}

impl Revisions {
    pub(crate) fn check(self, revision: i64) -> Result<(), Refusal> {
        if revision > self.latest {
            Err(Refusal::FutureRevision)
        } else if revision < self.compacted {
            Err(Refusal::Compacted)
        } else {
            Ok(())
        }
    }
}
