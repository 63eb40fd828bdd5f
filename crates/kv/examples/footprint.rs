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

fn main() -> Outcome {
    if !fs::exists("/proc/self/schedstat")? {
        println!("skipped: footprint needs Linux's /proc");
        return Ok(());
    }
    let arguments: Vec<usize> =
        std::env::args().skip(1).map(|text| text.parse()).collect::<Result<_, _>>()?;
    let argument = |at: usize, default| arguments.get(at).copied().unwrap_or(default);
    let (keys, key_bytes, value_bytes) = (argument(0, KEYS), argument(1, 100), argument(2, 256));
    // Keys have a common prefix, and arrive in no order, as real ones usually do.
    let key = |number: usize| {
        let mut key = vec![b'/'; key_bytes];
        let digits = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        for (byte, digit) in key.iter_mut().rev().zip(digits.iter().rev()) {
            *byte = *digit;
        }
        key
    };
    let put = |number: usize| {
        let value = vec![number as u8; value_bytes].into();
        Op::Put(PutRequest { key: key(number).into(), value, ..Default::default() })
    };
    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };

    let path = std::env::temp_dir().join(format!("oarlock-kv-footprint-{}", std::process::id()));
    let mut store = Store::default();
    let timed = |what: &str, store: &mut Store, work: &mut dyn FnMut(&mut Store) -> Outcome| {
        let start = processor()?;
        work(store)?;
        let took = processor()? - start;
        println!("{what:<40} {:>8} ns a key {:>6} MiB", took / keys as u64, resident()?);
        Ok::<_, Box<dyn Error>>(())
    };
    let mut write_all = |store: &mut Store| {
        for number in 0..keys {
            store.apply(&put(number), Answer::Wanted)?;
        }
        Ok(())
    };
    timed("put every key", &mut store, &mut write_all)?;
    timed("read them one by one", &mut store, &mut |store| {
        for number in 0..keys {
            let one = RangeRequest { key: key(number).into(), ..Default::default() };
            assert_eq!(store.range(&one)?.count, 1);
        }
        Ok(())
    })?;
    timed("list them in pages of 500", &mut store, &mut |store| {
        let mut from = vec![0];
        loop {
            let page =
                store.range(&RangeRequest { key: from.into(), limit: 500, ..all.clone() })?;
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
            from = [&last.key[..], &[0]].concat();
        }
    })?;
    timed("put every key again", &mut store, &mut write_all)?;
    timed("write it as an image", &mut store, &mut |store| {
        let mut to = io::BufWriter::new(fs::File::create(&path)?);
        store.write_image(0, &mut to)?;
        Ok(to.flush()?)
    })?;
    timed("read the image", &mut store, &mut |store| {
        *store = Store::default(); // what was there is freed first
        *store = Store::read_image(&mut fs::File::open(&path)?)?.0;
        Ok(())
    })?;
    fs::remove_file(&path)?;

    let revision = store.revision();
    let (mut puts, mut longest) = (0_usize, 0);
    timed("compact, and put until the past is freed", &mut store, &mut |store| {
        store.apply(&Op::Compaction(Compaction { revision }), Answer::Wanted)?;
        while !store.purge(0) {
            let (op, start) = (put(puts), processor()?);
            store.apply(&op, Answer::Wanted)?;
            longest = longest.max(processor()? - start);
            puts += 1;
        }
        Ok(())
    })?;
    println!("{puts} puts, of which the longest took {} us", longest / 1000);
    Ok(())
}
