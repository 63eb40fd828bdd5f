//! The real `cargo publish` against a stand-in for the registry.

use super::stand_in::{Fault, StandIn, TOKEN, minutes};
use super::*;
use crate::fixture::Fixture;

/// A tagged workspace, and the only registry to which its manifests allow an upload.
struct Release {
    sources: Fixture,
    registry: StandIn,
}

impl Release {
    /// Three crates that can be published in one order only, the reverse of the alphabet's: `apex` depends on `base`,
    /// whose tests depend on `check`. The tests of `check` use `apex` without a version, which cargo leaves out.
    fn of_three(name: &str) -> Self {
        let on = |name| {
            format!("{name} = {{ path = '../{name}', version = '0.1.0', registry = 'stand-in' }}")
        };
        let crates = [
            ("apex", format!("[dependencies]\n{}", on("base"))),
            ("base", format!("[dev-dependencies]\n{}", on("check"))),
            ("check", "[dev-dependencies]\napex.path = '../apex'".to_owned()),
        ];
        Self::new(name, &crates)
    }

    fn of_one(name: &str, fault: Fault) -> Self {
        let release = Self::new(name, &[("base", String::new())]);
        release.registry.state().faults.insert("base", fault);
        release
    }

    fn new(name: &str, crates: &[(&str, String)]) -> Self {
        let registry = StandIn::start();
        let config = format!("[registries.stand-in]\nindex = 'sparse+{}/index/'\n", registry.url);
        let mut sources = Fixture::empty(name)
            .with(".gitignore", "target\n")
            .with(".cargo/config.toml", &config)
            .with("Cargo.toml", "[workspace]\nresolver = '3'\nmembers = ['crates/*']\n");
        for (name, dependencies) in crates {
            let manifest = format!(
                "[package]\nname = '{name}'\nversion = '0.1.0'\nedition = '2024'\npublish = ['stand-in']\n\
                 {dependencies}\n"
            );
            sources = sources
                .with(&format!("crates/{name}/Cargo.toml"), &manifest)
                .with(&format!("crates/{name}/src/lib.rs"), "");
        }
        let release = Self { sources, registry };
        sh::capture(release.cargo().args(["generate-lockfile", "--offline"])).expect("only paths");
        release.commit();
        release.git(&["tag", "--no-sign", "v0.1.0"]);
        release
    }

    /// Cargo, with a home directory of its own and so without the developer's credentials.
    fn cargo(&self) -> Command {
        let target = self.sources.root().join("target");
        let mut cargo = sh::cargo(self.sources.root());
        cargo.env("CARGO_HOME", target.join("cargo")).env("CARGO_TARGET_DIR", target);
        cargo.env("CARGO_REGISTRIES_STAND_IN_TOKEN", TOKEN).env_remove("CARGO_REGISTRY_TOKEN");
        cargo.env("CARGO_REGISTRIES_STAND_IN_CREDENTIAL_PROVIDER", "cargo:token");
        cargo.env("CARGO_NET_OFFLINE", "false").env("no_proxy", "127.0.0.1");
        cargo
    }

    fn git(&self, args: &[&str]) {
        let mut git = Command::new("git");
        git.args(["-c", "user.name=test", "-c", "user.email=test@example.com"]);
        sh::capture(git.current_dir(self.sources.root()).args(args)).expect("git");
    }

    fn commit(&self) {
        self.git(&["add", "--all"]);
        self.git(&["commit", "--no-gpg-sign", "--no-verify", "--message=sources"]);
    }

    fn publish(&self) -> Result<(), String> {
        let registry = Registry { name: "stand-in", cargo: &|| self.cargo() };
        workspace(self.sources.root(), &registry, &self.registry)
    }

    /// The uploads since the last call.
    fn uploads(&self) -> Vec<String> {
        std::mem::take(&mut self.registry.state().uploads)
    }
}

#[test]
fn a_release_stops_at_a_failure_and_resumes_there_in_the_order_of_dependencies() {
    let release = Release::of_three("publish-resume");
    release.registry.state().faults.insert("base", Fault::Refuse);
    let error = release.publish().expect_err("the second upload is refused");
    assert!(error.starts_with("the release stopped at base 0.1.0"), "{error}");
    assert_eq!(release.uploads(), ["check 200", "base 503"]);

    release.registry.state().faults.clear();
    release.publish().expect("the registry is back");
    assert_eq!(release.uploads(), ["base 200", "apex 200"]);

    release.publish().expect("nothing is left to do");
    assert_eq!(release.uploads(), [""; 0]);
    assert_eq!(release.registry.state().elapsed, Duration::ZERO);
}

#[test]
fn a_readme_that_says_to_use_a_clone_stops_the_release_before_any_upload() {
    let release = Release::of_three("publish-readme");
    let readme = release.sources.root().join("crates/apex/README.md");
    let publish_with = |text: &str| {
        fs::write(&readme, text).expect("a directory of the test");
        release.commit();
        release.git(&["tag", "--no-sign", "--force", "v0.1.0"]);
        release.publish()
    };

    let error =
        publish_with(&format!("# apex\n\n{CLONE_LINE}, take a clone.\n")).expect_err("the line");
    assert!(error.contains("crates/apex/README.md still says"), "{error}");
    assert_eq!(release.uploads(), [""; 0]);

    publish_with("# apex\n").expect("the line is gone");
    assert_eq!(release.uploads(), ["check 200", "base 200", "apex 200"]);
}

#[test]
fn a_rate_limit_is_waited_out_until_the_time_that_the_registry_names() {
    let release = Release::of_three("publish-limit");
    release.registry.state().faults.extend([
        ("base", Fault::RateLimitUntil { minute: 10 }),
        ("apex", Fault::RateLimitUntil { minute: 20 }),
    ]);
    release.publish().expect("both limits end");
    assert_eq!(release.uploads(), ["check 200", "base 429", "base 200", "apex 429", "apex 200"]);
    assert_eq!(release.registry.state().elapsed, minutes(20) + MARGIN);
}

#[test]
fn another_crate_of_the_same_name_and_version_is_not_taken_for_ours() {
    let mut release = Release::new("publish-foreign", &[("base", String::new())]);
    release.publish().expect("somebody else is first");
    release.sources = release.sources.with("crates/base/src/lib.rs", "// ours\n");
    release.commit();
    release.git(&["tag", "--no-sign", "--force", "v0.1.0"]);
    let error = release.publish().expect_err("the tarballs differ");
    assert!(error.contains("cargo owner --list base"), "{error}");
    assert_eq!(release.uploads(), ["base 200"]);
}

#[test]
fn a_rate_limit_without_a_date_is_named_as_the_cause() {
    let release = Release::of_one("publish-daily", Fault::DailyLimit);
    let error = release.publish().expect_err("it does not end");
    assert!(error.contains("rate limit"), "{error}");
}

#[test]
fn a_rate_limit_of_hours_ends_the_run() {
    let release = Release::of_one("publish-hours", Fault::RateLimitUntil { minute: 180 });
    let error = release.publish().expect_err("too long to wait");
    assert!(error.contains("another 180 minutes"), "{error}");
    assert_eq!(release.registry.state().elapsed, Duration::ZERO);
}

#[test]
fn an_upload_whose_answer_was_lost_counts_once_the_index_shows_it() {
    let release = Release::of_one("publish-lost", Fault::LoseAnswerAndIndexAt { minute: 1 });
    release.publish().expect_err("the answer is lost");
    release.publish().expect("the index catches up");
    assert_eq!(release.uploads(), ["base 502", "base 400"]);
    assert_eq!(release.registry.state().elapsed, DEFAULT_WAIT);
}

#[test]
fn only_the_sources_of_the_tag_are_published() {
    let mut release = Release::of_three("publish-tag");
    release.sources = release.sources.with("crates/apex/src/lib.rs", "// changed\n");
    let error = release.publish().expect_err("a change is not committed");
    assert!(error.contains("crates/apex/src/lib.rs"), "{error}");
    release.commit();
    let error = release.publish().expect_err("the tag is on the commit before");
    assert!(error.contains("lacks the tag v0.1.0"), "{error}");
    assert_eq!(release.uploads(), [""; 0]);
}

/// The stand-in provokes neither: the first takes cargo a minute, and the second comes from a proxy.
#[test]
fn a_slow_index_and_a_rate_limit_without_a_time_are_retried() {
    let slow = "warning: timed out waiting for base v0.1.0 to be available in registry `crates-io`";
    assert_eq!(outcome(true, slow), Outcome::NotIndexed);
    let bare = "failed to get a 200 OK response, got 429";
    assert_eq!(outcome(false, bare), Outcome::RateLimited { until: None });
}

#[test]
fn a_date_is_parsed_at_the_start_of_a_text() {
    for (text, seconds) in [
        ("Thu, 01 Jan 1970 00:00:00 GMT", Some(0)),
        ("Thu, 12 Dec 2024 14:24:53 GMT or email us", Some(1_734_013_493)),
        ("Fri, 01 Jan 2100 00:00:00 GMT", Some(4_102_444_800)),
        ("a while", None),
    ] {
        let expected = seconds.map(|seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(parse_http_date(text), expected, "{text}");
    }
}
