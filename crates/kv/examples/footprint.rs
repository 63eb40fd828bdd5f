//! Measures the store's memory and the time of its operations: `footprint [KEYS [KEY_BYTES [VALUE_BYTES]]]`.

#![expect(clippy::print_stdout, reason = "an example prints what it measured")]

use std::{error::Error, fs, io, io::Write};

use oarlock_kv::{
    Answer, Store,
    pb::{Compaction, PutRequest, RangeRequest, command::Op},
};

/// Only the figures of an optimized build mean anything.
const KEYS: usize = if cfg!(debug_assertions) { 10_000 } else { 1_000_000 };

/// The CPU time of this process in nanoseconds, from Linux's `/proc`. Other processes do not affect it.
fn processor() -> Result<u64, Box<dyn Error>> {
    let times = fs::read_to_string("/proc/self/schedstat")?;
    Ok(times.split(' ').next().ok_or("no times")?.parse()?)
}

/// The resident memory of this process in MiB, from Linux's `/proc`.
fn resident() -> Result<u64, Box<dyn Error>> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? / 1024)
}

type Outcome = Result<(), Box<dyn Error>>;

/// The number of keys, and the sizes of keys and values.
struct Workload {
    keys: usize,
    key_bytes: usize,
    value_bytes: usize,
}

impl Workload {
    fn from_arguments() -> Result<Self, Box<dyn Error>> {
        let arguments: Vec<usize> =
            std::env::args().skip(1).map(|text| text.parse()).collect::<Result<_, _>>()?;
        Ok(Self {
            keys: arguments.first().copied().unwrap_or(KEYS),
            key_bytes: arguments.get(1).copied().unwrap_or(100),
            value_bytes: arguments.get(2).copied().unwrap_or(256),
        })
    }

    /// Keys have a common prefix, and arrive in no order, as real ones usually do.
    fn key(&self, number: usize) -> Vec<u8> {
        let mut key = vec![b'/'; self.key_bytes];
        let digits = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        for (byte, digit) in key.iter_mut().rev().zip(digits.iter().rev()) {
            *byte = *digit;
        }
        key
    }

    fn put(&self, number: usize) -> Op {
        let value = vec![number as u8; self.value_bytes].into();
        Op::Put(PutRequest { key: self.key(number).into(), value, ..Default::default() })
    }

    fn put_all(&self, store: &mut Store) -> Outcome {
        for number in 0..self.keys {
            store.apply(&self.put(number), Answer::Wanted)?;
        }
        Ok(())
    }

    fn read_all(&self, store: &Store) -> Outcome {
        for number in 0..self.keys {
            let one = RangeRequest { key: self.key(number).into(), ..Default::default() };
            assert_eq!(store.range(&one)?.count, 1);
        }
        Ok(())
    }

    /// Runs `work`, and prints its time for each key and the memory afterwards.
    fn timed(&self, what: &str, work: impl FnOnce() -> Outcome) -> Outcome {
        let start = processor()?;
        work()?;
        let took = processor()? - start;
        println!("{what:<40} {:>8} ns a key {:>6} MiB", took / self.keys as u64, resident()?);
        Ok(())
    }
}

fn list_in_pages(store: &Store) -> Outcome {
    let all = RangeRequest { range_end: vec![0].into(), limit: 500, ..Default::default() };
    let mut from = vec![0];
    loop {
        let page = store.range(&RangeRequest { key: from.into(), ..all.clone() })?;
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        from = [&last.key[..], &[0]].concat();
    }
}

fn main() -> Outcome {
    if !fs::exists("/proc/self/schedstat")? {
        println!("skipped: footprint needs Linux's /proc");
        return Ok(());
    }
    let workload = Workload::from_arguments()?;

    let mut store = Store::default();
    workload.timed("put every key", || workload.put_all(&mut store))?;
    workload.timed("read them one by one", || workload.read_all(&store))?;
    workload.timed("list them in pages of 500", || list_in_pages(&store))?;
    workload.timed("put every key again", || workload.put_all(&mut store))?;

    let path = std::env::temp_dir().join(format!("oarlock-kv-footprint-{}", std::process::id()));
    workload.timed("write it as an image", || {
        let mut to = io::BufWriter::new(fs::File::create(&path)?);
        store.write_image(0, &mut to)?;
        Ok(to.flush()?)
    })?;
    workload.timed("read the image", || {
        store = Store::default(); // what was there is freed first
        store = Store::read_image(&mut fs::File::open(&path)?)?.0;
        Ok(())
    })?;
    fs::remove_file(&path)?;

    let revision = store.revision();
    let mut puts = 0;
    let mut longest = 0;
    workload.timed("compact, and put until the past is freed", || {
        store.apply(&Op::Compaction(Compaction { revision }), Answer::Wanted)?;
        while !store.purge(0) {
            let op = workload.put(puts);
            let start = processor()?;
            store.apply(&op, Answer::Wanted)?;
            longest = longest.max(processor()? - start);
            puts += 1;
        }
        Ok(())
    })?;
    println!("{puts} puts, of which the longest took {} us", longest / 1000);
    Ok(())
}
