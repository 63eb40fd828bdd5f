//! A store and one watch stream, driven by a line of text.
//!
//! Steps are separated by `;`, and their words by spaces:
//!
//! | step | does |
//! |---|---|
//! | `put KEY VALUE …` | writes the keys in one revision |
//! | `del KEY [END]` | deletes |
//! | `compact REVISION` | compacts |
//! | `watch KEY [END] [from=N] [id=N] [prev] [noput] [nodelete] [notify] [fragment]` | begins a watch |
//! | `cancel ID`, `progress`, `nothing` | the other requests; the last has no content |
//! | `wait SECONDS` | lets time pass |
//! | `read` | takes all responses |
//!
//! In `watch` and `del`, `-` is the empty key, and `0` a zero byte.

use std::time::Duration;

use bytes::Bytes;
use oarlock_kv::{
    Answer, Shared, Store,
    pb::{
        Compaction, DeleteRangeRequest, Event, PutRequest, RequestOp, TxnRequest,
        WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        command::Op, event::EventType, request_op::Request, watch_create_request::FilterType,
        watch_request::RequestUnion,
    },
    watch::{Settings, Stream},
};

pub(crate) fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

pub(crate) fn apply(shared: &Shared, op: &Op) {
    shared.apply(op, Answer::Unwanted).unwrap_or_else(|refusal| panic!("{op:?}: {refusal}"));
}

pub(crate) struct Script {
    pub(crate) shared: Shared,
    pub(crate) stream: Stream,
    pub(crate) now: Duration,
}

impl Script {
    /// An empty store, which keeps `allowance` bytes for slow watches.
    pub(crate) fn new(allowance: u64, settings: Settings) -> Self {
        let shared = Shared::new(Store::default(), allowance);
        Self { stream: shared.watch(settings, || {}), shared, now: Duration::ZERO }
    }

    /// Carries out the steps, and returns the responses as text.
    pub(crate) fn run(&mut self, steps: &str) -> String {
        let mut responses = Vec::new();
        for step in steps.split(';') {
            let words: Vec<&str> = step.split_whitespace().collect();
            match words[..] {
                ["put", ref pairs @ ..] => {
                    let put = |pair: &[&str]| put(pair[0].to_owned(), pair[1].to_owned());
                    let ops = pairs.chunks(2).map(|pair| Request::RequestPut(put(pair)));
                    let success = ops.map(|put| RequestOp { request: Some(put) }).collect();
                    apply(&self.shared, &Op::Txn(TxnRequest { success, ..Default::default() }));
                }
                ["del", from, ref end @ ..] => {
                    let range_end = end.first().map_or(Bytes::new(), |end| key(end));
                    let delete = DeleteRangeRequest { key: key(from), range_end, prev_kv: false };
                    apply(&self.shared, &Op::DeleteRange(delete));
                }
                ["compact", revision] => {
                    let revision = revision.parse().expect("a revision");
                    apply(&self.shared, &Op::Compaction(Compaction { revision }));
                }
                ["watch", from, ref options @ ..] => {
                    self.ask(RequestUnion::CreateRequest(create(from, options)));
                }
                ["cancel", id] => {
                    let watch_id = id.parse().expect("an id");
                    self.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
                }
                ["progress"] => self.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})),
                ["nothing"] => self.stream.receive(&WatchRequest::default()),
                ["wait", seconds] => {
                    self.now += Duration::from_secs(seconds.parse().expect("seconds"));
                }
                ["read"] => {
                    responses.extend(std::iter::from_fn(|| self.stream.next(self.now)).map(show));
                }
                _ => panic!("unknown step: {step}"),
            }
        }

        responses.join(" | ")
    }

    fn ask(&mut self, request: RequestUnion) {
        self.stream.receive(&request.into());
    }
}

fn key(word: &str) -> Bytes {
    match word {
        "-" => Bytes::new(),
        "0" => Bytes::from_static(&[0]),
        _ => word.to_owned().into(),
    }
}

fn create(from: &str, options: &[&str]) -> WatchCreateRequest {
    let mut create = WatchCreateRequest { key: key(from), ..Default::default() };
    for option in options {
        match option.split_once('=') {
            Some(("from", revision)) => create.start_revision = revision.parse().expect("a number"),
            Some(("id", id)) => create.watch_id = id.parse().expect("a number"),
            _ => match *option {
                "prev" => create.prev_kv = true,
                "noput" => create.filters.push(FilterType::Noput.into()),
                "nodelete" => create.filters.push(FilterType::Nodelete.into()),
                "notify" => create.progress_notify = true,
                "fragment" => create.fragment = true,
                end => create.range_end = key(end),
            },
        }
    }
    create
}

/// `ID what happened @REVISION events`.
fn show(response: WatchResponse) -> String {
    let mut text = response.watch_id.to_string();
    for (is_so, word) in [
        (response.created, " created"),
        (response.canceled, " canceled"),
        (response.fragment, " fragment"),
    ] {
        text += if is_so { word } else { "" };
    }
    if response.compact_revision != 0 {
        text += &format!(" compacted {}", response.compact_revision);
    }
    if !response.cancel_reason.is_empty() {
        text += &format!(" ({})", response.cancel_reason);
    }
    text += &format!(" @{}", response.header.expect("every response has one").revision);
    for event in response.events.iter() {
        text += &show_event(event);
    }
    text
}

fn show_event(event: &Event) -> String {
    let kv = event.kv.as_ref().expect("every event has one");
    let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
    let change = match event.r#type() {
        EventType::Put => format!(" {key}={value}"),
        EventType::Delete => format!(" -{key}"),
    };
    let was = event.prev_kv.as_ref().map(|kv| format!(" (was {})", kv.value.escape_ascii()));
    change + &was.unwrap_or_default()
}
