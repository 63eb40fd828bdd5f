//! Measures the memory of watches, and the time that they add to a put: `watches [WATCHES]`.

#![expect(clippy::print_stdout, reason = "an example prints what it measured")]

use std::{error::Error, fs, time::Duration};

use oarlock_kv::{
    Answer, Shared, Store,
    pb::{Compaction, PutRequest, WatchCreateRequest, command::Op, watch_request::RequestUnion},
    watch::{Settings, Stream},
};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Only the figures of an optimized build mean anything.
const PUTS: usize = if cfg!(debug_assertions) { 2_000 } else { 200_000 };

/// The CPU time of this process in nanoseconds, from Linux's `/proc`. Other processes do not affect it.
fn processor() -> Outcome<u64> {
    let times = fs::read_to_string("/proc/self/schedstat")?;
    Ok(times.split(' ').next().ok_or("no times")?.parse()?)
}

/// The resident memory of this process in KiB, from Linux's `/proc`.
fn resident() -> Outcome<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

/// Begins a watch of `key`, or of everything that begins with it.
fn watch(stream: &mut Stream, key: String, is_prefix: bool) {
    let mut range_end = if is_prefix { key.clone().into_bytes() } else { Vec::new() };
    if let Some(last) = range_end.iter_mut().next_back() {
        *last += 1;
    }
    let (key, range_end) = (key.into(), range_end.into());
    let create = WatchCreateRequest { key, range_end, ..Default::default() };
    stream.receive(&RequestUnion::CreateRequest(create).into());
    stream.next(Duration::ZERO);
}

/// Nanoseconds for each of many puts, each followed by `between`.
fn put(shared: &Shared, mut between: impl FnMut()) -> Outcome<u64> {
    let start = processor()?;
    for number in 0..PUTS {
        let key = format!("/registry/pods/{:08}", number % 10_000).into();
        let put = PutRequest { key, value: vec![0; 256].into(), ..Default::default() };
        shared.apply(&Op::Put(put), Answer::Unwanted)?;
        between();
    }
    let took = processor()? - start;
    let revision = shared.with(Store::revision);
    shared.apply(&Op::Compaction(Compaction { revision }), Answer::Unwanted)?;
    while !shared.purge(10_000) {}
    Ok(took / PUTS as u64)
}

fn main() -> Outcome<()> {
    let watches = std::env::args().nth(1).map_or(Ok(10_000), |count| count.parse())?;
    let shared = Shared::new(Store::default(), 1 << 30);
    let open = || shared.watch(Settings::default(), || {});
    // Memory is measured first, because later allocations would reuse freed memory.
    let fill = |streams: usize| {
        let before = resident()?;
        let mut all: Vec<Stream> = (0..streams).map(|_| open()).collect();
        for number in 0..watches {
            watch(&mut all[number % streams], format!("/registry/leases/{number:08}"), false);
        }
        Outcome::Ok((all, (resident()? - before) * 1024 / watches as u64))
    };
    let on_their_own = fill(watches)?;
    let on_one = fill(1)?;
    drop(on_their_own.0);
    let report = |what: &str, took: u64| println!("{what:<56} {took:>6} ns a put");
    println!("{:<56} {:>6} bytes a watch", "watches on one stream", on_one.1);
    println!("{:<56} {:>6} bytes a watch", "watches on streams of their own", on_their_own.1);

    put(&shared, || {})?;
    report(&format!("{watches} watches of other keys"), put(&shared, || {})?);
    drop(on_one.0);
    report("no watch", put(&shared, || {})?);
    let mut stream = open();
    watch(&mut stream, "/registry/pods/".to_owned(), true);
    report("a watch of all these keys that never reads", put(&shared, || {})?);
    while stream.next(Duration::ZERO).is_some() {}
    let mut events = 0;
    let read = || {
        let responses = std::iter::from_fn(|| stream.next(Duration::ZERO));
        events += responses.map(|response| response.events.len()).sum::<usize>();
    };
    report("the same, and reads each change at once", put(&shared, read)?);
    assert_eq!(events, PUTS);
    Ok(())
}
