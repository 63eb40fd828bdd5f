//! Checks that no crate has a dependency that its layer forbids.

use super::{Report, source};
use crate::sh;
use std::path::Path;

/// A crate of `crates/`. It may depend on the layers below it, and on what they may depend on.
struct Layer {
    name: &'static str,
    /// The nearest layers below.
    on: &'static [&'static str],
    /// Packages that only this layer and those above it may have.
    brings: &'static [&'static str],
    /// Further packages that this layer must not have.
    shuns: &'static [&'static str],
}

const fn layer(name: &'static str, on: &'static [&'static str]) -> Layer {
    Layer { name, on, brings: &[], shuns: &[] }
}

const RAFT: &[&str] = &["raft", "raft-proto", "protobuf", "slog"];
const ASYNC: &[&str] = &["tokio", "tonic", "hyper", "h2", "axum", "async-std", "futures-executor"];

const LAYERS: &[Layer] = &[
    Layer { brings: &["memmap2"], shuns: &["rustls"], ..layer("wal", &[]) },
    Layer { brings: RAFT, shuns: &["rustls"], ..layer("raft-storage", &["wal"]) },
    // openraft itself depends on the other three.
    Layer {
        brings: &["openraft", "tokio", "futures-executor", "clap"],
        ..layer("openraft", &["wal"])
    },
    // Pure values: nothing that locks, draws numbers or makes files.
    Layer { shuns: &["parking_lot", "fastrand", "rand", "tempfile"], ..layer("membership", &[]) },
    layer("tls", &[]),
    layer("transport", &["tls"]),
    Layer { shuns: &["parking_lot", "fastrand", "rand", "tempfile"], ..layer("auth", &[]) },
    Layer { shuns: &["fastrand", "rand", "tempfile"], ..layer("kv", &["auth"]) },
    layer("linearizability", &[]),
    Layer { brings: RAFT, ..layer("logstore", &["membership", "wal"]) },
    layer("grouplog", &["logstore"]),
    layer("wire", &["logstore", "transport"]),
    layer("core", &["wire"]),
    layer("admission", &["core"]),
    layer("sessions", &["core"]),
    layer("sim", &["admission", "linearizability"]),
    Layer { brings: &["prometheus"], ..layer("raftnode", &["admission", "sessions", "sim"]) },
    layer("host-core", &["membership"]),
    layer("host", &["raftnode", "grouplog", "host-core"]),
    layer("service", &["raftnode"]),
    Layer { brings: ASYNC, ..layer("etcd-proto", &["kv"]) },
    Layer { brings: ASYNC, ..layer("grpc", &["tls"]) },
    layer("etcd-api", &["raftnode", "etcd-proto", "grpc"]),
    Layer { brings: &["clap"], ..layer("etcd-config", &["membership", "transport", "wal"]) },
    layer("server", &["etcd-api", "etcd-config"]),
];

/// The crates whose users can bring a log of their own, and the arguments that then leave ours out.
const LOG_IS_OPTIONAL: &[&str] =
    &["logstore", "wire", "core", "admission", "sessions", "sim", "raftnode"];
const WITHOUT_LOG: &[&str] = &["--no-default-features", "--features", "protobuf-codec"];

/// The crates that have `prometheus` only if their user asks for it.
const METRICS_ARE_OPTIONAL: &[&str] = &["raftnode", "host", "service"];

pub(super) fn boundaries(root: &Path) -> Report {
    let mut report = Report::default();
    for name in report.check(source::crate_names(root)).unwrap_or_default() {
        if LAYERS.iter().all(|layer| layer.name != name) {
            report.fault(format!(
                "crates/{name}: give it a row in `LAYERS` of xtask/src/lint/boundaries.rs"
            ));
        }
    }

    for layer in LAYERS {
        let package = format!("oarlock-{}", layer.name);
        let mut check = |features, forbidden: &[String]| {
            if let Some(tree) = report.check(tree(root, &package, features)) {
                report.faults.extend(forbidden_dependencies(&package, &tree, forbidden));
            }
        };
        check(&["--all-features"], &layer.forbidden());
        if LOG_IS_OPTIONAL.contains(&layer.name) {
            check(WITHOUT_LOG, &["oarlock-wal".to_owned(), "memmap2".to_owned()]);
        }
        if METRICS_ARE_OPTIONAL.contains(&layer.name) {
            check(&[], &["prometheus".to_owned()]);
        }
    }
    report
}

impl Layer {
    /// The layer's own package, and those that it brings.
    fn packages(&self) -> impl Iterator<Item = String> {
        self.brings.iter().map(|name| (*name).to_owned()).chain([format!("oarlock-{}", self.name)])
    }

    fn allows(&self, package: &str) -> bool {
        let mut below = LAYERS.iter().filter(|layer| self.on.contains(&layer.name));
        self.packages().any(|own| own == package) || below.any(|layer| layer.allows(package))
    }

    fn forbidden(&self) -> Vec<String> {
        let of_others =
            LAYERS.iter().flat_map(Self::packages).filter(|package| !self.allows(package));
        of_others.chain(self.shuns.iter().map(|name| (*name).to_owned())).collect()
    }
}

/// The normal dependencies of `package`, one a line. An unknown package is an error.
fn tree(root: &Path, package: &str, features: &[&str]) -> Result<String, String> {
    let mut command = sh::cargo(root);
    command.args(["tree", "--package", package, "--edges", "normal", "--prefix", "none"]);
    sh::capture(command.args(features))
}

/// The lines of `tree` that name a forbidden package.
fn forbidden_dependencies(package: &str, tree: &str, forbidden: &[String]) -> Vec<String> {
    let mut names: Vec<_> =
        tree.lines().filter_map(|line| line.split_whitespace().next()).collect();
    if names.first() != Some(&package) {
        return vec![format!("{package}: `cargo tree` printed no tree for it")];
    }
    names.sort_unstable();
    names.dedup();
    let found = names.into_iter().filter(|name| forbidden.iter().any(|other| other == name));
    found
        .map(|name| {
            format!("{package} must not depend on {name}: `cargo tree -p {package} -i {name}`")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    /// A package called like the real one, with a dependency called like the forbidden one.
    fn planted(name: &str) -> Fixture {
        Fixture::empty(name)
            .with(
                "Cargo.toml",
                "[package]\nname = \"oarlock-wal\"\nversion = \"0.0.0\"\nedition = \"2024\"\n\
                 [workspace]\n[dependencies]\nraft = { path = \"raft\" }\n",
            )
            .with("src/lib.rs", "")
            .with(
                "raft/Cargo.toml",
                "[package]\nname = \"raft\"\nversion = \"0.0.0\"\nedition = \"2024\"\n",
            )
            .with("raft/src/lib.rs", "")
    }

    fn forbidden(name: &str) -> Vec<String> {
        LAYERS.iter().find(|layer| layer.name == name).expect("a row").forbidden()
    }

    #[test]
    fn a_layer_may_have_what_lies_below_it_and_nothing_else() {
        for (layer, package) in [("core", "oarlock-membership"), ("core", "raft")] {
            let forbidden = forbidden(layer);
            assert!(!forbidden.contains(&package.to_owned()), "{layer}, {package}: {forbidden:?}");
        }

        for (layer, package) in [
            ("sim", "oarlock-raftnode"),
            ("raftnode", "tokio"),
            ("grpc", "oarlock-etcd-proto"),
            ("etcd-api", "clap"),
        ] {
            let forbidden = forbidden(layer);
            assert!(forbidden.contains(&package.to_owned()), "{layer}, {package}: {forbidden:?}");
        }
    }

    #[test]
    fn a_crate_without_a_row_is_seen() {
        let faults = boundaries(planted("boundary-row").with_crate("new", &[]).root()).faults;
        assert!(faults[0].starts_with("crates/new: give it a row"), "{faults:?}");
    }

    #[test]
    fn a_forbidden_dependency_is_seen() {
        let planted = planted("boundary");
        let tree = tree(planted.root(), "oarlock-wal", &[]).expect("a tree");
        let found = forbidden_dependencies("oarlock-wal", &tree, &forbidden("wal"));
        assert_eq!(found.len(), 1, "{tree}");
        assert!(found[0].contains("oarlock-wal must not depend on raft"));
    }

    #[test]
    fn a_package_that_is_not_there_is_an_error() {
        let planted = planted("boundary-missing");
        tree(planted.root(), "oarlock-membership", &[]).expect_err("no such package");
        assert!(!boundaries(planted.root()).faults.is_empty());
    }

    #[test]
    fn an_empty_tree_is_not_a_clean_one() {
        assert_eq!(forbidden_dependencies("oarlock-wal", "", &forbidden("wal")).len(), 1);
    }

    #[test]
    fn a_longer_name_is_not_the_forbidden_one() {
        assert!(
            forbidden_dependencies(
                "oarlock-wal",
                "oarlock-wal v0.1.0\nraft-engine v0.4.2\n",
                &forbidden("wal")
            )
            .is_empty()
        );
    }
}
