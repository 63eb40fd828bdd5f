//! Checks that pure modules use no threads, files, sockets, clocks, unseeded randomness or hash-map order.
//!
//! A dependency tree cannot show a use of `std`, so this check looks at the paths in the source, outside its tests.

use super::Report;
use super::source::{self, Item, Support};
use std::collections::BTreeSet;
use std::path::Path;

/// Crates that must stay pure.
const PURE: &[&str] =
    &["membership", "auth", "kv", "wire", "core", "admission", "sessions", "host-core"];

/// Files of the pure crates, each with the one forbidden path that it may name, or `None` for all.
const EXCEPTIONS: &[(&str, Option<&str>)] = &[
    // The wrappers through which threads share a value need locks, and one a timeout.
    ("crates/kv/src/shared.rs", None),
    ("crates/kv/src/shared/hub.rs", None),
    ("crates/core/src/report/subscription.rs", None),
    // Caches that readers fill. No outcome depends on them.
    ("crates/auth/src/merged.rs", Some("std::sync::RwLock")),
    ("crates/auth/src/merged.rs", Some("RwLock")),
    ("crates/kv/src/store/judge.rs", Some("parking_lot::Mutex")),
    ("crates/kv/src/store/judge.rs", Some("Mutex")),
    // The shape of a tree decides nothing.
    ("crates/auth/src/tree.rs", Some("std::hash::RandomState")),
    ("crates/auth/src/tree.rs", Some("RandomState")),
    ("crates/auth/src/tree.rs", Some("RandomState::new")),
    // The order in which watches are woken decides nothing.
    ("crates/kv/src/shared/hub/index.rs", None),
    // The id of a new data directory has to differ from that of every earlier one.
    ("crates/core/src/util/ids.rs", None),
    // The real network of a start, and the one marker that a running node writes. A simulator replaces both.
    ("crates/admission/src/ask.rs", Some("std::thread")),
    ("crates/admission/src/tcp.rs", None),
    ("crates/admission/src/markers/mod.rs", None),
    // Only with the feature `failpoints`.
    ("crates/core/src/util/failpoint.rs", Some("std::process::abort")),
];

/// Forbidden beginnings of paths.
const PREFIXES: &[&[&str]] = &[
    &["std", "thread"],
    &["std", "fs"],
    &["std", "net"],
    &["std", "env"],
    &["std", "os"],
    &["std", "process"],
    &["tokio"],
    &["memmap2"],
    &["parking_lot"],
];

/// Exceptions to `PREFIXES`: an address is a plain value, and opens no socket.
const VALUES: &[&[&str]] = &[
    &["std", "net", "IpAddr"],
    &["std", "net", "Ipv4Addr"],
    &["std", "net", "Ipv6Addr"],
    &["std", "net", "SocketAddr"],
];

/// Segments that are forbidden anywhere in a path.
const PIECES: &[&[&str]] = &[
    &["Instant", "now"],
    &["SystemTime"],
    &["elapsed"],
    &["mpsc"],
    &["Mutex"],
    &["RwLock"],
    &["Condvar"],
    &["HashMap"],
    &["HashSet"],
    &["RandomState"],
    &["Rng", "new"],
    &["Rng", "default"],
    &["thread_rng"],
    &["TcpStream"],
    &["TcpListener"],
    &["File", "open"],
    &["File", "create"],
];

pub(super) fn purity(root: &Path) -> Report {
    let mut report = Report::default();
    let crates = source::crates(root, Support::Read, &mut report);
    for name in PURE {
        let Some(krate) = crates.iter().find(|krate| krate.name == *name) else {
            report.fault(format!("crates/{name}: no source found; did it move?"));
            continue;
        };

        for module in &krate.modules {
            let paths =
                module.items.iter().flat_map(Item::paths).filter(|(path, _)| forbidden(path));
            for path in paths.map(|(path, _)| path.join("::")).collect::<BTreeSet<_>>() {
                let mut exceptions =
                    EXCEPTIONS.iter().filter(|(file, _)| module.file == Path::new(file));
                if exceptions.any(|(_, only)| only.is_none_or(|only| only == path)) {
                    continue;
                }

                let file = module.file.display();
                report.fault(format!(
                    "{file}: pure code must not name `{path}`: take it as an argument instead"
                ));
            }
        }
    }
    report
}

fn forbidden(path: &[String]) -> bool {
    let starts = |prefix: &&[&str]| {
        path.len() >= prefix.len() && path.iter().zip(*prefix).all(|(a, b)| a == b)
    };
    let holds =
        |piece: &&[&str]| path.windows(piece.len()).any(|window| window.iter().eq(piece.iter()));
    // `fastrand::u64(..)` draws from a global generator that nobody seeded.
    let global =
        path.len() == 2 && path[0] == "fastrand" && path[1].starts_with(char::is_lowercase);
    let starts_impure = PREFIXES.iter().any(starts) && !VALUES.iter().any(starts);
    starts_impure || PIECES.iter().any(holds) || global
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    /// The pure crates, each with this `lib.rs`.
    fn workspace(name: &str, source: &str) -> Fixture {
        PURE.iter()
            .fold(Fixture::empty(name), |all, name| all.with_crate(name, &[("lib.rs", source)]))
    }

    /// The forbidden paths that `source` names. `name` must differ from that of every other test.
    fn impurities(name: &str, source: &str) -> Vec<String> {
        let planted = workspace(name, "").with_crate("wire", &[("lib.rs", source)]);
        let faults = purity(planted.root()).faults;
        faults.iter().map(|fault| fault.split('`').nth(1).unwrap_or(fault).to_owned()).collect()
    }

    #[test]
    fn each_way_to_name_the_outside_is_seen() {
        for (source, path) in [
            ("use std::thread;", "std::thread"),
            ("use std::{fmt, fs::File, sync::Arc};", "std::fs::File"),
            ("use std::{collections::{BTreeMap, HashMap}};", "std::collections::HashMap"),
            ("fn f() { let t = std::time::Instant::now(); }", "std::time::Instant::now"),
            ("fn f(t: Instant) { t.elapsed(); }", "elapsed"),
            ("fn f() { let n = fastrand::u64(..); }", "fastrand::u64"),
            ("fn f() { let r = fastrand::Rng::new(); }", "fastrand::Rng::new"),
            ("use std::net::TcpStream as Wire;", "std::net::TcpStream"),
            ("const C: char = '\"'; use std::env;", "std::env"),
        ] {
            assert_eq!(impurities("purity-seen", source), [path], "{source}");
        }
    }

    #[test]
    fn words_about_the_outside_are_not_the_outside() {
        for source in [
            "/// Starts no std::thread::spawn.\nfn f() {}",
            "/* std::fs /* nested */ std::net */ fn f() {}",
            r##"const S: &str = r#"std::fs"#; const T: &str = "std::net \" std::env";"##,
            "fn f<'a>(thread: &'a str) -> &'a str { thread }",
            "fn f(now: Instant) -> Instant { now }",
            "use std::net::IpAddr;",
            "fn f(r: &mut fastrand::Rng) -> u64 { fastrand::Rng::with_seed(1).u64(..) }",
            "fn g() {}\n#[cfg(test)]\nmod tests { use std::thread; fn f() { std::fs::read(); } }\nfn h() {}",
        ] {
            assert_eq!(impurities("purity-words", source), Vec::<String>::new(), "{source}");
        }
    }

    #[test]
    fn code_after_a_test_module_is_read_again() {
        let source = "#[cfg(test)]\nmod tests { fn f() {} }\nfn g() { std::fs::read(\"x\"); }";
        assert_eq!(impurities("purity-after", source), ["std::fs::read"]);
    }

    #[test]
    fn a_planted_clock_fails_the_check() {
        let planted = workspace("purity", "fn f() { SystemTime::now(); }");
        let faults = purity(planted.root()).faults;
        assert_eq!(faults.len(), PURE.len(), "{faults:?}");
        assert!(faults[0].contains("SystemTime::now"));
    }

    #[test]
    fn only_the_subscription_of_the_core_may_lock() {
        let lock = "use std::sync::Mutex;";
        let files = [
            ("lib.rs", "mod report { mod status; mod subscription; }"),
            ("report/status.rs", lock),
            ("report/subscription.rs", lock),
        ];
        let faults = purity(workspace("purity-lock", "").with_crate("core", &files).root()).faults;
        assert_eq!(faults.len(), 1, "{faults:?}");
        assert!(faults[0].starts_with("crates/core/src/report/status.rs: "));
    }

    #[test]
    fn a_folder_that_moved_fails_the_check() {
        let planted = Fixture::empty("purity-moved").with_crate("other", &[]);
        assert_eq!(purity(planted.root()).faults.len(), PURE.len());
    }
}
