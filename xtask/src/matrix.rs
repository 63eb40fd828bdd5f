//! `cargo xtask prove matrix`: all that needs another build than the workspace's tests. These are single features,
//! raft-rs's prost codec, the API documentation, the generators, and the example projects.

use crate::programs::Program;
use crate::steps::Steps;
use crate::{projects, sh};
use std::path::Path;

/// Crates, each with the only features that are switched on. Cargo unifies features among the packages that one command
/// selects, and those of dev-dependencies only when it builds tests. So a library that is selected alone is built as in
/// a user's project.
const ALONE: &[(&str, &str)] = &[
    ("wal", ""),
    ("wal", "testing"),
    ("membership", ""),
    ("auth", ""),
    ("kv", ""),
    ("transport", ""),
    ("transport", "testing"),
    ("transport", "tls"),
    ("transport", "certificates"),
    ("raftnode", "protobuf-codec"),
    ("raftnode", "protobuf-codec,wal"),
    ("raftnode", "protobuf-codec,testing"),
    ("raftnode", "protobuf-codec,tls"),
    ("raftnode", "protobuf-codec,metrics"),
    ("raftnode", "protobuf-codec,failpoints"),
    ("grouplog", "protobuf-codec"),
    ("grouplog", "prost-codec"),
    ("raft-storage", "protobuf-codec"),
    ("raft-storage", "prost-codec"),
    ("openraft", "v0_10"),
    ("openraft", "v0_9"),
    ("host", "protobuf-codec"),
    ("host", "protobuf-codec,tls"),
    ("host", "protobuf-codec,metrics"),
    ("host", "prost-codec"),
    ("service", "protobuf-codec"),
    ("service", "protobuf-codec,metrics"),
    ("service", "protobuf-codec,testing,tls"),
    ("service", "prost-codec"),
    ("server", ""),
];

/// Selects the node and its inner crates with raft-rs's other codec, which needs a protoc.
pub(crate) const PROST: [&str; 6] = [
    "--package=oarlock-raftnode",
    "--package=oarlock-logstore",
    "--package=oarlock-wire",
    "--package=oarlock-core",
    "--no-default-features",
    "--features=prost-codec,wal,testing",
];

/// Selects the crates whose tests clippy also checks with that codec.
const CLIPPY_WITH_PROST: &[&str] = &[
    "--package=oarlock-raftnode",
    "--package=oarlock-logstore",
    "--package=oarlock-wire",
    "--package=oarlock-core",
    "--package=oarlock-admission",
    "--package=oarlock-sessions",
    "--package=oarlock-sim",
    "--all-targets",
    "--no-default-features",
    "--features=prost-codec,wal,testing",
];

pub(crate) fn run(root: &Path, steps: &mut Steps) {
    for (name, features) in ALONE {
        let step = format!("clippy: {name} [{features}]");
        if features.contains("prost-codec") && !sh::has_protoc() {
            steps.skip("protoc", &step);
        } else {
            steps.count(&step, || clippy_alone(root, &format!("oarlock-{name}"), features));
        }
    }
    if sh::has_protoc() {
        steps.count("clippy: prost-codec", || sh::clippy(root, CLIPPY_WITH_PROST));
    } else {
        steps.skip("protoc", "clippy: prost-codec");
    }
    steps.count("rustdoc", || rustdoc(root));
    let generators = ["--package=xtask", "--features=codegen"];
    steps.count("clippy: generators", || sh::clippy(root, &generators));
    steps.count("generated code", || check_generated_code(root));
    steps.count("clippy: example projects", || projects::clippy(root));

    let mut programs = build_with_prost(root, steps);
    programs.extend(projects::build(root, &root.join(projects::DIRECTORY), &["--locked"], steps));
    steps.run_side_by_side(&programs);
}

fn clippy_alone(root: &Path, package: &str, features: &str) -> Result<(), String> {
    sh::clippy(root, &["--package", package, "--no-default-features", "--features", features])
}

fn rustdoc(root: &Path) -> Result<(), String> {
    let mut cargo = sh::cargo(root);
    cargo.env("RUSTDOCFLAGS", "-Dwarnings").args(["doc", "--quiet", "--no-deps", "--workspace"]);
    sh::run(&mut cargo)
}

/// Fails unless the generated code in the tree is what the generator would write today.
fn check_generated_code(root: &Path) -> Result<(), String> {
    let args = ["run", "--quiet", "--package=xtask", "--features=codegen", "--", "codegen"];
    sh::capture(sh::cargo(root).args(args).arg("--check")).map(drop)
}

/// The tests that convert, store and step entries and messages. `cargo xtask prove features` runs those with threads.
pub(crate) fn build_with_prost(root: &Path, steps: &mut Steps) -> Vec<Program> {
    const NAME: &str = "raftnode with prost-codec";
    if !sh::has_protoc() {
        steps.skip("protoc", NAME);
        return Vec::new();
    }
    let tests = ["--no-run", "--lib", "--test=storage", "--test=core", "--test=allocations"];
    let mut programs = steps.build(NAME, sh::cargo(root).arg("test").args(PROST).args(tests));
    for program in &mut programs {
        program.name += " with prost-codec";
    }
    programs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    /// The crate `user` needs a feature of `base`, but only another member and its own tests switch that on.
    #[test]
    fn a_crate_gets_no_features_from_other_members_or_from_its_tests() {
        let package = |name: &str, rest: &str| {
            format!("[package]\nname = \"{name}\"\nedition = \"2024\"\n{rest}")
        };
        let with_extra = "base = { path = \"../base\", features = [\"extra\"] }\n";
        let user = format!(
            "[features]\nextra = [\"base/extra\"]\n[dependencies]\nbase.path = \"../base\"\n\
             [dev-dependencies]\n{with_extra}"
        );
        let fixture = Fixture::empty("alone")
            .with("Cargo.toml", "[workspace]\nresolver = \"3\"\nmembers = [\"user\", \"other\"]\n")
            .with("base/Cargo.toml", &package("base", "[features]\nextra = []\n"))
            .with("base/src/lib.rs", "#[cfg(feature = \"extra\")]\npub struct Extra;\n")
            .with("other/Cargo.toml", &package("other", &format!("[dependencies]\n{with_extra}")))
            .with("other/src/lib.rs", "")
            .with("user/Cargo.toml", &package("user", &user))
            .with("user/src/lib.rs", "pub use base::Extra;\n");

        clippy_alone(fixture.root(), "user", "extra").expect("the feature is passed on");
        clippy_alone(fixture.root(), "user", "").expect_err("nothing switches the feature on");
    }

    #[test]
    fn broken_doc_links_are_seen() {
        rustdoc(Fixture::package("linked", "//! See [`str`].\n").root()).expect("nothing to say");
        rustdoc(Fixture::package("link", "//! See [`Nothing`].\n").root())
            .expect_err("broken link");
    }

    #[test]
    fn a_generator_that_cannot_run_is_a_fault() {
        let planted = Fixture::package("generator", "//! No xtask here.\n");
        check_generated_code(planted.root()).expect_err("there is no generator");
    }
}
