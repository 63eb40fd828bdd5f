//! A Prometheus on 127.0.0.1 with the shipped rules, in which every duration is divided by [`SPEED`].

use super::STEP_TIMEOUT;
use crate::drivers::foreign;
use crate::failure::ensure;
use crate::http::HttpClient;
use crate::wait::retry;
use crate::{Cluster, HttpAnswer, Member, Outcome, Process, free_port};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// How much faster the rules run. A scrape must end within its interval, which limits this on a busy machine.
pub(super) const SPEED: u64 = 30;

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/deploy/prometheus-rules.yml");
const RULE_TESTS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/src/drivers/prometheus/rule-tests.yml");

/// The file that lists the members. Prometheus notices its changes.
const TARGETS: &str = "targets.json";

/// Between scrapes, and between evaluations: the longest that the rules allow.
const INTERVAL: &str = "30s";

/// Has `promtool` check the rules as they are shipped, and run the tests whose time is too long for a real cluster.
pub(super) fn check_rules(dir: &Path) -> Outcome {
    let mut command = foreign::installed("promtool", dir)?;
    command.args(["check", "rules", RULES]);
    foreign::run("promtool", &mut command, &dir.join("promtool.log"), STEP_TIMEOUT)?;
    let mut command = foreign::installed("promtool", dir)?;
    command.args(["test", "rules", RULE_TESTS]);
    foreign::run("promtool", &mut command, &dir.join("promtool-test.log"), STEP_TIMEOUT)
}

/// Tells the Prometheus in `dir` which members to scrape.
pub(super) fn set_targets(dir: &Path, members: &[Member]) -> Outcome {
    let ports = members.iter().map(|member| member.flags.client_port);
    let targets: Vec<_> = ports.map(|port| format!("127.0.0.1:{port}")).collect();
    let draft = dir.join("targets.draft");
    fs::write(&draft, json!([{"targets": targets}]).to_string())?;
    Ok(fs::rename(draft, dir.join(TARGETS))?)
}

/// The process, which is killed on drop, and a client of its API.
#[derive(Debug)]
pub(super) struct Monitor {
    _process: Process,
    http: HttpClient,
}

impl Monitor {
    /// Starts Prometheus with its files in `dir`, and waits until it has scraped every member.
    pub(super) fn start(cluster: &Cluster, dir: &Path) -> Outcome<Self> {
        set_targets(dir, &cluster.members)?;
        let interval = speed_up(INTERVAL);
        let config = json!({
            "global": {"scrape_interval": interval, "evaluation_interval": interval},
            "rule_files": ["rules.yml"],
            "scrape_configs": [{"job_name": "oarlock", "file_sd_configs": [{"files": [TARGETS]}]}],
        });
        fs::write(dir.join("prometheus.yml"), config.to_string())?;
        fs::write(dir.join("rules.yml"), speed_up(&fs::read_to_string(RULES)?))?;

        let (mut command, port) = (foreign::installed("prometheus", dir)?, free_port()?);
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"]);
        command.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        let _process = Process::spawn("prometheus", &mut command, &dir.join("prometheus.log"))?;
        let this = Self { _process, http: HttpClient { port, tls: None, timeout: STEP_TIMEOUT } };
        retry("a scrape of every member", STEP_TIMEOUT, || {
            let up = this.labels("instance", "up == 1")?;
            ensure(up.len() == cluster.members.len(), || format!("{up:?} are up"))
        })?;
        Ok(this)
    }

    /// The values of `label` in the result of `query`.
    pub(super) fn labels(&self, label: &str, query: &str) -> Outcome<BTreeSet<String>> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let data = self.get(&format!("/api/v1/query?query={encoded}"))?;
        let values = each(&data["result"]).filter_map(|series| series["metric"][label].as_str());
        Ok(values.map(str::to_owned).collect())
    }

    /// Fails unless the last evaluation of every rule succeeded. A rule with an error is silent too.
    pub(super) fn check_evaluations(&self) -> Outcome {
        let data = self.get("/api/v1/rules")?;
        let mut rules = each(&data["groups"]).flat_map(|group| each(&group["rules"])).peekable();
        ensure(rules.peek().is_some(), || "Prometheus has no rules".to_owned())?;
        rules
            .try_for_each(|rule| ensure(rule["health"] == "ok", || format!("a rule fails: {rule}")))
    }

    fn get(&self, path: &str) -> Outcome<Value> {
        let HttpAnswer { status, body } = self.http.send("GET", path, &[], "")?.complete()?;
        ensure(status == 200, || format!("Prometheus answers {status} {body}"))?;
        Ok(serde_json::from_str::<Value>(&body)?["data"].take())
    }
}

fn each(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Divides every duration in `text` by [`SPEED`]: words such as `10m`, and `3600`, an hour for functions that take
/// seconds.
fn speed_up(text: &str) -> String {
    let scaled = |word: &str| {
        if word == "3600" {
            return Some((3600 / SPEED).to_string());
        }
        let units = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)];
        let seconds = units.into_iter().find_map(|(unit, seconds)| {
            Some(word.strip_suffix(unit)?.parse::<u64>().ok()? * seconds)
        })?;
        Some(format!("{}ms", seconds * 1000 / SPEED))
    };
    let ends_word = |it: char| !it.is_alphanumeric() && it != '_';
    let pieces = text.split_inclusive(ends_word).map(|piece| {
        let (word, end) = piece.split_at(piece.find(ends_word).unwrap_or(piece.len()));
        scaled(word).map_or_else(|| piece.to_owned(), |word| word + end)
    });
    pieces.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_durations_are_scaled() {
        assert_eq!(
            speed_up("expr: predict_linear(a_5m[4h], 4 * 3600) > 0.15\nfor: 10m"),
            "expr: predict_linear(a_5m[480000ms], 4 * 120) > 0.15\nfor: 20000ms"
        );
    }
}
