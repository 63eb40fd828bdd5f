//! Configuration files, flags, variables and URLs, as far as they are checked before a start.

use std::io::Write;

use oarlock_etcd_config::parse;
use oarlock_raftnode::membership::{Levels, check_peer_url, parse_initial_cluster, same_url};
use oarlock_transport::check_peer_urls;

use super::input::Bytes;

/// Settings with these words name files that the check would read.
const NAMING_FILES: [&str; 4] = ["config-file", "CONFIG_FILE", "priv-key", "pub-key"];

/// The first byte says what the rest is: a file, a flag on each line, a variable on each line, or a URL.
pub fn settings(data: &[u8]) {
    let mut data = Bytes(data);
    let kind = data.byte() % 4;
    let text = String::from_utf8_lossy(data.0);
    if NAMING_FILES.iter().any(|word| text.contains(word)) {
        return;
    }

    let lines = text.split('\n').map(str::to_owned);
    match kind {
        0 => {
            let mut file = tempfile::NamedTempFile::new().expect("a file");
            file.write_all(data.0).expect("written");
            check(vec![format!("--config-file={}", file.path().display())], Vec::new());
        }
        1 => check(lines.collect(), Vec::new()),
        2 => {
            let pair = |line: String| line.split_once('=').map(|(a, b)| (a.into(), b.into()));
            check(Vec::new(), lines.filter_map(pair).collect());
        }
        _ => url(&text),
    }
}

fn check(flags: Vec<String>, variables: Vec<(String, String)>) {
    let words = ["oarlock".to_owned()].into_iter().chain(flags);
    let message = match parse(words, variables).map(|parsed| parsed.config()) {
        Ok(Ok(config)) => return drop((config.warnings(), config.election_timeout())),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.explain().to_string(),
    };
    assert!(!message.trim().is_empty(), "a refusal without a reason");
}

fn url(text: &str) {
    let _ = parse_initial_cluster(text);
    let _ = check_peer_urls(1, &[text.to_owned()]);
    if check_peer_url(text).is_ok() {
        assert!(same_url(text, text));
    }
    if let Ok(levels) = text.parse::<Levels>() {
        assert_eq!(levels.to_string().parse(), Ok(levels));
    }
}
