//! Checks that filters such as `RUST_LOG=oarlock_raftnode=debug` also show the lines of the crates below.
//!
//! The default target of a line is the path of its module, which begins with the name of its own crate.

use super::Report;
use super::source::{self, Crate, Item, Support, Token};
use std::path::Path;

/// Each beginning of targets, with the crates that have to use it.
const PREFIXES: &[(&str, &[&str])] = &[
    ("oarlock_transport", &["tls"]),
    ("oarlock_raftnode", &["logstore", "wire", "core", "admission", "sessions", "sim"]),
    ("oarlock_server", &["grpc", "etcd-api", "etcd-config"]),
];

pub(super) fn log_targets(root: &Path) -> Report {
    let mut report = Report::default();
    for krate in source::crates(root, Support::Skip, &mut report) {
        let Some((prefix, _)) = PREFIXES.iter().find(|(_, crates)| crates.contains(&&*krate.name))
        else {
            continue;
        };

        for module in &krate.modules {
            // A crate may have a macro of its own that is called `debug`.
            let paths = module.items.iter().flat_map(Item::paths);
            let of_log: Vec<_> =
                paths.filter(|(path, _)| path[0] == "log").map(|(_, name)| name).collect();

            for call in module.all_items().flat_map(|item| item.tokens.windows(3)) {
                if !of_log.contains(&call[0].text)
                    || call[1].text != "!"
                    || call[2].content.is_empty()
                {
                    continue;
                }

                let has_target = matches!(&call[2].content[0].tokens[..], [name, colon, value @ ..]
                    if name.text == "target" && colon.text == ":" && begins_with(&krate, value, prefix));
                if !has_target {
                    let (file, line) = (module.file.display(), call[0].lines.start());
                    report.fault(format!(
                        "{file}:{line}: needs a `target:` that begins with {prefix}"
                    ));
                }
            }
        }
    }
    report
}

/// Whether `value` is a literal that begins with `prefix`, or a name that only such constants of `krate` have.
fn begins_with(krate: &Crate, value: &[Token], prefix: &str) -> bool {
    let fits = |text: &str| text.strip_prefix('"').is_some_and(|text| text.starts_with(prefix));
    let Some(last) = value.iter().map(|token| &*token.text).rfind(|text| *text != ",") else {
        return false;
    };
    let items = krate.modules.iter().flat_map(|module| &module.items);
    let mut constants = items.filter(|item| item.word_after("const") == Some(last)).peekable();
    fits(last)
        || constants.peek().is_some()
            && constants.all(|item| item.word_after("=").is_some_and(fits))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn a_line_without_the_target_of_its_family_is_seen() {
        let source = r#"const GOOD: &str = "oarlock_raftnode::core"; const BAD: &str = "oarlock_core";
            fn a() { log::info!(target: GOOD, "a"); log::warn!(target: "oarlock_raftnode::x", id; "a"); }
            fn b() { log::info!("b"); }
            use log::debug; fn c() { own!("c"); if true { debug!(target: crate::BAD, "c") } }
            fn d() { log::log!(target: "oarlock_server", level, "d"); }
            #[cfg(test)] mod tests { fn e() { log::info!("e"); } }"#;
        let planted = Fixture::empty("log-targets")
            .with_crate("core", &[("lib.rs", source)])
            .with_crate("wal", &[("lib.rs", source)]);
        let fault = |line| {
            format!(
                "crates/core/src/lib.rs:{line}: needs a `target:` that begins with oarlock_raftnode"
            )
        };
        assert_eq!(log_targets(planted.root()).faults, [3, 4, 5].map(fault));
    }
}
