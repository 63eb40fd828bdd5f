//! Watches: clients follow the changes of keys, by etcd's watch protocol.
//!
//! A [`Stream`] is the server's side of one connection's watches. It takes the client's requests and produces the
//! responses. It does nothing by itself, and uses no thread, socket or clock.
//!
//! ```
//! use std::time::Duration;
//! use oarlock_kv::{Answer, Shared, Store, pb::{self, PutRequest, command::Op}, watch::Settings};
//!
//! let shared = Shared::new(Store::default(), 64 << 20);
//! let now = Duration::ZERO; // since any fixed moment
//! let mut stream = shared.watch(Settings::default(), || { /* wake the task that calls `next` */ });
//!
//! let create = pb::WatchCreateRequest { key: "greeting".into(), ..Default::default() };
//! stream.receive(&pb::watch_request::RequestUnion::CreateRequest(create).into());
//! assert!(stream.next(now).expect("the answer").created);
//!
//! let put = PutRequest { key: "greeting".into(), value: "hello".into(), ..Default::default() };
//! shared.apply(&Op::Put(put), Answer::Unwanted)?;
//! let response = stream.next(now).expect("the change");
//! assert_eq!(response.events[0].kv.as_ref().expect("its key").value, "hello");
//! assert_eq!(stream.next(now), None); // until it is woken
//! # Ok::<(), oarlock_kv::Refusal>(())
//! ```
//!
//! # Serving a connection
//! One task for each connection repeats this:
//!
//! 1. Pass the requests that have arrived to [`Stream::receive`], while [`Stream::has_room`]. Do this before each
//!    response, so that a client can cancel a busy watch. To deny a request, call [`Stream::refuse`] instead.
//! 2. When the connection can take a response, call [`Stream::next`] and send what it returns. Fill in the ids and the
//!    term of the header; the revision is already set.
//! 3. If `next` has returned `None`, wait until the stream wakes the task, a request arrives, or
//!    [`Stream::next_progress`] is due.
//!
//! When the client closes its sending side, continue with steps 2 and 3. When the connection ends, drop the stream.
//!
//! A response holds a whole revision, so it can be as large as the store. To bound memory, call [`Stream::next_within`]
//! in step 2, which reports the size of a response before building it.
//!
//! # Slow clients
//! A watch is a position in the history, so nothing is queued for a client that does not read, and no write waits. If a
//! compaction overtakes a watch, the changes that the watch has not read are kept for it, up to the allowance of
//! [`Shared`](crate::Shared). Beyond that the watch is canceled with the first revision that can still be read.
//!
//! A store at [`Level::NoHistory`](crate::Level::NoHistory) is watched in the same way: each change compacts the one
//! before it.

mod cursor;
mod requests;
mod split;
mod stream;
mod walk;

pub use stream::{Next, Settings, Stream};
