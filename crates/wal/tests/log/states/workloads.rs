//! The workloads that are crashed. Each exercises one function of the log, with sizes drawn from the seed.

use super::player::Player;
use crate::util::SEGMENT_SIZE;

/// A name, and the workload.
pub(crate) type Workload = (&'static str, fn(&mut Player));

/// The size of a workload's first segment.
pub(crate) fn first_segment(workload: &str) -> u64 {
    if workload == "vectored" { 4 * SEGMENT_SIZE } else { SEGMENT_SIZE }
}

pub(crate) const ALL: [Workload; 20] = [
    ("append", append),
    ("frames", frames),
    ("vectored", vectored),
    ("roll", roll),
    ("roll-unprepared", roll_unprepared),
    ("overwrite", overwrite),
    ("overwrite-across", overwrite_across),
    ("truncate", truncate),
    ("truncate-across", truncate_across),
    ("release", release),
    ("recycle", recycle),
    ("compact", compact),
    ("install", install),
    ("snapshot", snapshot),
    ("seal", seal),
    ("idle", idle),
    ("reopen", reopen),
    ("kill", kill),
    ("full", full),
    ("second-life", second_life),
];

/// About a segment's worth of entries.
const SEGMENT: (u64, usize) = (11, 1600);

fn fill_segment(player: &mut Player) {
    let (count, len) = SEGMENT;
    let extra = player.rng.usize(..100);
    player.append_entries(count, len + extra);
}

fn append(player: &mut Player) {
    for _ in 0..6 {
        let (count, len) = (player.rng.u64(1..5), [0, 7, 30, 600][player.rng.usize(..4)]);
        player.append_entries(count, len);
        if player.rng.u8(..3) > 0 {
            player.sync();
        }
    }
    player.sync();
    player.append_hard_state();
    player.sync();
}

fn frames(player: &mut Player) {
    for _ in 0..4 {
        let (count, len) = (player.rng.u64(1..4), player.rng.usize(..400));
        player.append_every_kind(count, len);
        if player.rng.bool() {
            player.sync();
        }
    }
    player.install(3, 2, "conf");
    player.sync();
    player.append_every_kind(2, 100);
}

/// Batches so large that payloads are written without a copy.
fn vectored(player: &mut Player) {
    let extra = player.rng.usize(..900);
    player.append_entries(20, 3300 + extra);
    if player.rng.bool() {
        player.sync();
    }
    player.overwrite(2, 1);
    player.sync();
    player.append_entries(1, 20);
}

fn roll(player: &mut Player) {
    player.prepare();
    for _ in 0..3 {
        fill_segment(player);
        if player.rng.bool() {
            player.sync();
        }
        player.append_entries(1, 40);
        if player.rng.bool() {
            player.sync();
            player.prepare();
            player.finish();
        }
    }
    player.sync();
}

fn roll_unprepared(player: &mut Player) {
    for _ in 0..2 {
        fill_segment(player);
        player.append_entries(2, 900);
        if player.rng.bool() {
            player.sync();
        }
    }
    player.sync();
    player.finish();
    player.idle();
}

fn overwrite(player: &mut Player) {
    player.append_entries(5, 60);
    player.sync();
    for _ in 0..4 {
        let (back, count) = (player.rng.u64(..5), player.rng.u64(1..4));
        player.overwrite(back, count);
        if player.rng.bool() {
            player.sync();
        }
        player.append_entries(2, 50);
    }
    player.sync();
}

fn overwrite_across(player: &mut Player) {
    player.prepare();
    fill_segment(player);
    player.sync();
    fill_segment(player);
    // The overwritten entries may be in a footer by then, or be about to go into one.
    if player.rng.u8(..4) > 0 {
        player.sync();
    }
    if player.rng.bool() {
        player.finish();
    }
    let back = player.rng.u64(8..20);
    player.overwrite(back, 3);
    if player.rng.bool() {
        player.sync();
    }
    player.finish();
    fill_segment(player);
    fill_segment(player);
    player.sync();
    player.finish();
    player.idle();
}

fn truncate(player: &mut Player) {
    player.append_entries(6, 60);
    player.sync();
    for _ in 0..4 {
        let (back, count) = (player.rng.u64(..7), player.rng.u64(..3));
        player.truncate(back);
        if player.rng.bool() {
            player.sync();
        }
        player.append_entries(count, 50);
    }
    player.truncate(1);
    player.reopen();
}

/// Truncations into sealed segments. Those are then released, so that the oldest segment removes entries that no file
/// holds, and may hold none itself.
fn truncate_across(player: &mut Player) {
    player.prepare();
    fill_segment(player);
    fill_segment(player);
    player.sync();
    if player.rng.bool() {
        player.finish();
    }
    let back = player.rng.u64(8..20);
    player.truncate(back);
    if player.rng.bool() {
        player.roll_without_entries();
    }
    if player.rng.bool() {
        player.sync();
        player.finish();
    }
    fill_segment(player);
    let back = player.rng.u64(..12);
    player.truncate(back);
    player.compact(0, "conf");
    player.release(player.covered() + 1);
    player.finish();
    player.append_entries(2, 30);
    player.truncate(2);
    player.reopen();
}

fn release(player: &mut Player) {
    player.prepare();
    for _ in 0..3 {
        fill_segment(player);
        player.sync();
    }
    player.finish();
    let back = player.rng.u64(..12);
    player.compact(back, "conf");
    if player.rng.bool() {
        player.append_entries(1, 10);
    }
    player.release(player.covered() + 1);
    player.append_entries(2, 30);
    player.sync();
    player.compact(0, "conf");
    player.release(player.covered() + 1);
}

/// Released segments become new ones, again and again.
fn recycle(player: &mut Player) {
    for _ in 0..5 {
        player.prepare();
        fill_segment(player);
        if player.rng.bool() {
            player.append_entries(3, 200);
        }
        player.sync();
        player.compact(1, "conf");
        player.release(player.covered());
        player.finish();
        if player.rng.u8(..4) == 0 {
            player.idle();
        }
    }
    player.overwrite(1, 2);
    player.sync();
    assert!(player.recycled() > 1, "nothing was recycled");
    if player.rng.bool() {
        player.append_entries(4, 300);
        player.kill(); // a torn tail over old frames, or what looks like one
        player.append_entries(3, 500);
    }
    player.prepare();
    fill_segment(player);
    player.append_entries(2, 700);
    player.finish();
}

fn compact(player: &mut Player) {
    let (count, len) = (player.rng.u64(5..20), player.rng.usize(..500));
    player.append_entries(count, len);
    player.compact(4, "one");
    player.sync();
    player.append_entries(2, len / 2);
    player.compact(1, "two");
    player.overwrite(1, 2);
    player.sync();
    player.compact(0, "three");
}

fn install(player: &mut Player) {
    player.append_entries(6, 80);
    player.sync();
    let ahead = player.rng.i64(-4..4);
    player.install(ahead, 0, "conf");
    if player.rng.bool() {
        player.sync();
    }
    player.append_entries(2, 40);
    fill_segment(player);
    player.sync();
    let ahead = player.rng.i64(-9..9);
    let count = player.rng.u64(..3);
    player.install(ahead, count, "conf");
    player.append_entries(1, 10);
    player.sync();
    player.release(player.covered() + 1);
    player.finish();
    player.append_entries(1, 10);
}

/// Snapshots with their files.
fn snapshot(player: &mut Player) {
    fill_segment(player);
    player.sync();
    player.append_entries(2, 30);
    let back = player.rng.u64(..3);
    player.snapshot(back);
    fill_segment(player);
    player.snapshot(1);
    player.receive(5, 1);
    player.append_entries(2, 60);
    if player.rng.bool() {
        player.sync();
    }
    player.snapshot(0);
    player.kill();
    player.append_entries(1, 20);
    player.snapshot(0);
}

/// Finished segments get their footers, one after the other, and are read by them.
fn seal(player: &mut Player) {
    for _ in 0..3 {
        fill_segment(player);
        if player.rng.u8(..4) == 0 {
            let count = player.rng.u64(..3);
            player.install(2, count, "conf");
        }
        if player.rng.bool() {
            player.sync();
        }
    }
    player.append_entries(1, 10);
    player.sync();
    player.finish();
    let back = player.rng.u64(..25);
    player.overwrite(back, 2);
    if player.rng.bool() {
        player.reopen();
    }
    fill_segment(player);
    fill_segment(player);
    player.sync();
    player.finish();
    if player.rng.bool() {
        player.kill();
    } else {
        player.close();
    }
}

fn idle(player: &mut Player) {
    for _ in 0..5 {
        let count = player.rng.u64(1..4);
        player.append_entries(count, 100);
        if player.rng.u8(..4) > 0 {
            player.sync();
        }
        player.idle();
    }
    player.prepare();
    fill_segment(player);
    player.idle();
    player.sync();
    player.idle();
    player.finish();
    player.prepare();
}

/// Clean closes, with appends in between.
fn reopen(player: &mut Player) {
    for _ in 0..4 {
        let count = player.rng.u64(1..6);
        player.append_entries(count, 300);
        if player.rng.bool() {
            player.sync();
        }
        if player.rng.u8(..3) == 0 {
            fill_segment(player);
        }
        player.reopen();
    }
    player.reopen();
    player.overwrite(2, 1);
    player.close();
}

/// Processes that die with bytes in the page cache.
fn kill(player: &mut Player) {
    for _ in 0..4 {
        let count = player.rng.u64(1..6);
        player.append_entries(count, 200);
        if player.rng.bool() {
            player.sync();
        }
        if player.rng.u8(..3) == 0 {
            player.prepare();
            fill_segment(player);
        }
        player.kill();
        if player.rng.bool() {
            player.append_entries(1, 10);
        }
    }
    player.sync();
}

fn full(player: &mut Player) {
    player.append_entries(3, 100);
    player.sync();
    if player.rng.bool() {
        player.prepare();
    }
    player.limit_capacity();
    let mut refused = 0;
    while refused < 2 {
        let len = player.rng.usize(..1500);
        let batch = player.next_batch(6, len);
        if player.try_append(batch) {
            player.sync();
        } else {
            refused += 1;
        }
    }
    player.idle();
    player.finish();
    player.lift_capacity();
    fill_segment(player);
    player.sync();
}

/// A crash, and then every operation again, so that files written by a recovery are crashed, too.
fn second_life(player: &mut Player) {
    player.prepare();
    fill_segment(player);
    player.sync();
    player.append_entries(4, 700);
    if player.rng.bool() {
        fill_segment(player);
    }
    player.overwrite(3, 2);
    let seed = player.rng.u64(..);
    player.power_cut(seed);
    player.append_entries(2, 300);
    player.sync();
    fill_segment(player);
    player.compact(2, "conf");
    if player.rng.bool() {
        player.release(player.covered());
    }
    player.finish();
    player.append_entries(1, 10);
    player.reopen();
    player.append_entries(1, 10);
}
