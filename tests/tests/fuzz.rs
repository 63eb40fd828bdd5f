//! The corpus of the fuzz targets, replayed, and changed a little at random. `cargo xtask fuzz` does it for long.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

#[path = "../fuzz/src/lib.rs"]
#[expect(unreachable_pub, reason = "a crate of its own beside this one, and only here a module")]
mod targets;

/// The files of a target's corpus, in order.
fn corpus(target: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target);
    let files = fs::read_dir(&dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
    let mut files: Vec<_> = files.map(|file| file.expect("readable").path()).collect();
    files.sort();
    files.into_iter().map(|file| (file.clone(), fs::read(file).expect("readable"))).collect()
}

fn changed(data: &[u8], rng: &mut fastrand::Rng) -> Vec<u8> {
    let mut data = data.to_vec();
    for _ in 0..1 + rng.usize(..4) {
        let at = rng.usize(..=data.len());
        match rng.u8(..4) {
            0 if at < data.len() => data[at] ^= 1 << rng.u8(..8),
            1 if at < data.len() => data[at] = rng.u8(..),
            2 => data.truncate(at),
            _ => drop(
                data.splice(at..at, (0..rng.usize(..9)).map(|_| rng.u8(..)).collect::<Vec<_>>()),
            ),
        }
    }
    data
}

/// Whether any thread has panicked since the first call. A server or a node would survive that.
fn has_panicked() -> bool {
    static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.store(true, SeqCst);
            print(panic);
        }));
    });
    HAS_PANICKED.load(SeqCst)
}

fn replay(name: &str, target: fn(&[u8])) {
    assert!(!has_panicked());
    let seed = oarlock_tests::seeds::first().unwrap_or(0);
    let mutations = std::env::var("OARLOCK_MUTATIONS").ok().and_then(|text| text.parse().ok());
    let mutations: u64 = mutations.unwrap_or(20);
    let corpus = corpus(name);
    assert!(corpus.len() > 3, "hardly a corpus");
    for (path, data) in corpus {
        let run = |what: &str, data: &[u8]| {
            let done = std::panic::catch_unwind(|| target(data));
            assert!(done.is_ok() && !has_panicked(), "{}, {what}: {data:?}", path.display());
        };
        run("as it is", &data);
        for seed in seed..seed + mutations {
            run(&format!("seed {seed}"), &changed(&data, &mut fastrand::Rng::with_seed(seed)));
        }
    }
}

#[test]
fn opening_takes_any_bytes() {
    replay("open", targets::open);
}

#[test]
fn frames_may_hold_anything() {
    replay("frame", targets::frame);
}

#[test]
fn operations_and_crashes_agree_with_the_model() {
    replay("operations", targets::operations);
}

#[test]
fn a_snapshot_file_may_be_anything() {
    replay("snapshot", targets::snapshot);
}

#[test]
fn entries_of_the_data_model_may_be_anything() {
    replay("kv_entries", targets::kv_entries);
}

#[test]
fn an_image_of_the_data_model_may_be_anything() {
    replay("kv_image", targets::kv_image);
}

#[test]
fn a_backup_may_be_anything() {
    replay("kv_backup", targets::kv_backup);
}

#[test]
fn a_json_request_or_a_token_may_be_anything() {
    replay("json", targets::json);
}

#[test]
fn frames_from_a_client_may_hold_anything() {
    replay("grpc", targets::grpc);
}

#[test]
fn a_certificate_or_a_revocation_list_may_hold_anything() {
    replay("certificates", targets::certificates);
}

#[test]
fn frames_from_a_peer_may_hold_anything() {
    replay("peer", targets::peer);
}

#[test]
fn a_record_may_be_anything() {
    replay("records", targets::records);
}

#[test]
fn messages_between_hosts_may_hold_anything() {
    replay("hosts", targets::hosts);
}

#[test]
fn the_log_of_a_store_may_hold_anything() {
    replay("stored", targets::stored);
}

#[test]
fn the_backup_of_a_service_may_hold_anything() {
    replay("service", targets::service);
}

#[test]
fn settings_may_be_anything() {
    replay("settings", targets::settings);
}
