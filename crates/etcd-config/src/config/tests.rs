//! Defaults, and the flags that are refused.

use super::*;
use crate::{ErrorKind, cli};

fn config(line: &str) -> Result<Config, ConfigError> {
    let args = std::iter::once("oarlock").chain(line.split_whitespace()).map(String::from);
    Config::new(&cli::parse(args, []).expect(line).cli.serve)
}

#[test]
fn an_advertised_url_without_tls_is_warned_of_if_no_port_serves_it() {
    for (scheme, count) in [("http", 1), ("https", 0)] {
        let listen = "--auto-tls --listen-client-urls https://127.0.0.1:1";
        let line = format!("{listen} --advertise-client-urls {scheme}://127.0.0.1:1");
        assert_eq!(config(&line).expect("allowed").warnings().len(), count, "{scheme}");
    }
}

#[test]
fn defaults_are_etcds() {
    let config = config("").expect("defaults");
    assert_eq!(config.data_dir, PathBuf::from("default.oarlock"));
    assert_eq!(config.listen_client[0].tcp(), "127.0.0.1:2379".parse().ok());
    assert_eq!(config.advertise_peer, ["http://localhost:2380"]);
    assert_eq!(
        config.initial_cluster,
        [("default".to_owned(), vec!["http://localhost:2380".to_owned()])]
    );
    assert_eq!((config.heartbeat, config.election_ticks), (Duration::from_millis(100), 10));
    assert_eq!((config.snapshot_count, config.snapshot_catchup), (10_000, 5_000));
    assert_eq!(config.quota_bytes, Some(2 << 30));
    assert!(config.has_default_client_url(), "{:?}", config.listen_client);
    assert!(config.pre_vote);
    assert!(config.force_new.is_none(), "{:?}", config.force_new);
    config.with_listed_urls().expect("alone");
}

#[test]
fn an_empty_list_allows_all_host_names_and_no_origin() {
    let lists = |line| config(line).map(|it| (it.host_whitelist, it.cors_origins)).expect("valid");
    assert_eq!(lists(""), (vec!["*".to_owned()], Vec::new()), "S10");
    assert_eq!(lists("--cors= --host-whitelist="), lists(""));

    let (hosts, origins) = lists("--host-whitelist db,::1 --cors https://a.example/,*");
    assert_eq!(hosts, ["db", "::1"]);
    assert_eq!(origins, ["https://a.example", "*"]);
}

#[test]
fn an_empty_value_means_the_default_where_it_does_in_etcd() {
    let defaults = format!("{:?}", config("").expect("defaults"));
    for line in [
        "--wal-dir=",
        "--wal-dir=earlier --wal-dir=",
        "--auto-compaction-mode= --auto-compaction-retention=",
        "--metrics=",
        "--listen-peer-urls= --initial-advertise-peer-urls=",
        "--listen-client-urls=",
        "--listen-client-urls=http://localhost:2379 --advertise-client-urls=",
    ] {
        assert_eq!(format!("{:?}", config(line).expect(line)), defaults, "{line}");
    }
}

#[test]
fn an_empty_list_of_members_bootstraps_no_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let line = format!("--initial-cluster= --data-dir {}", dir.path().display());
    config(&line).expect_err("each machine would run alone");

    std::fs::create_dir(dir.path().join("member")).expect("created");
    oarlock_wal::Options::new().create(dir.path().join("member/wal"), b"").expect("a log");
    config(&line).expect("a member with data needs no list");
}

#[test]
fn defaults_follow_other_flags() {
    let config = config("--name n --snapshot-count 1000 --quota-backend-bytes=-1").expect("valid");
    assert_eq!(config.data_dir, PathBuf::from("n.oarlock"));
    assert_eq!((config.snapshot_catchup, config.quota_bytes), (1_000, None));
}

#[test]
fn retention_is_a_time_or_a_number_of_revisions() {
    let minutes = |minutes: u64| Retention::Time(Duration::from_secs(60 * minutes));
    for (line, expected) in [
        ("", Retention::WithinQuota(2 << 30)),
        ("--quota-backend-bytes=1000", Retention::WithinQuota(1000)),
        ("--auto-compaction-retention=0", Retention::All),
        ("--auto-compaction-retention=0s", Retention::All),
        ("--auto-compaction-retention=2", minutes(120)),
        ("--auto-compaction-retention=5m", minutes(5)),
        ("--auto-compaction-mode=revision --auto-compaction-retention=0", Retention::All),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=1000",
            Retention::Revisions(1000),
        ),
    ] {
        assert_eq!(config(line).expect(line).retention, expected, "{line}");
    }
}

#[test]
fn what_cannot_work_is_refused_by_name() {
    let cases = [
        ("--heartbeat-interval 0", "--heartbeat-interval must be more than 0 ms"),
        (
            "--election-timeout 400",
            "should be at least 5 times as long as --heartbeat-interval[100ms]",
        ),
        ("--election-timeout 50001", "is too long"),
        ("--initial-cluster-state old", "unexpected --initial-cluster-state \"old\""),
        ("--initial-cluster a", "--initial-cluster: \"a\""),
        ("--listen-peer-urls http://example.com:1", "expected an IP address or localhost"),
        ("--listen-peer-urls https://127.0.0.1:1", "--peer-key-file) must be provided"),
        ("--listen-peer-urls http://127.0.0.1", "--listen-peer-urls: the URL"),
        ("--listen-client-urls http://127.0.0.1:1", "--advertise-client-urls is required"),
        (
            "--uncommitted-tail keep",
            "--uncommitted-tail has a meaning only together with --force-new-cluster",
        ),
        ("--moved-members a", "--moved-members: \"a\" is not of the form"),
        ("--moved-members a=http://h", "--moved-members: the URL"),
        ("--moved-members a=https://h:1", "https needs --peer-cert-file"),
        ("--dry-run", "--dry-run has a meaning only"),
        ("--snapshot-count 0", "--snapshot-count"),
        ("--auto-compaction-mode never", "unexpected --auto-compaction-mode"),
        ("--auto-compaction-retention 5x", "--auto-compaction-retention=5x: a time is expected"),
        (
            "--auto-compaction-mode revision --auto-compaction-retention 5m",
            "a number of revisions is expected",
        ),
        ("--max-request-bytes 0", "--max-request-bytes"),
        ("--listen-metrics-urls https://127.0.0.1:1", "must be provided for https://127.0.0.1:1"),
        ("--cors https://a.example,b.example", "--cors: \"b.example\" is not an origin"),
    ];

    for (line, text) in cases {
        let failure = config(line).expect_err(line);
        assert_eq!(failure.kind, ErrorKind::Invalid, "{line}");
        assert!(failure.message.contains(text), "{line}: {}", failure.message);
    }
}

#[test]
fn a_founder_has_to_be_in_its_own_list() {
    let cases = [
        ("--initial-cluster other=http://localhost:2380", "could not find the local name"),
        (
            "--initial-cluster default=http://localhost:9",
            "--initial-advertise-peer-urls is http://localhost:2380",
        ),
    ];
    for (line, text) in cases {
        let failure = config(line).expect("in itself valid").with_listed_urls().expect_err(line);
        assert!(failure.message.contains(text), "{}", failure.message);
    }
    let spelled = "--initial-cluster default=http://[::1]:2380 --initial-advertise-peer-urls http://[0:0::1]:2380";
    config(spelled).expect("in itself valid").with_listed_urls().expect("one address");

    let secure = "--initial-cluster default=http://localhost:2380,b=https://localhost:9";
    let secure = config(secure).expect("in itself valid");
    secure.with_listed_urls().expect("a restore dials nobody");
    let failure = secure.check_can_dial().expect_err("it has no certificate");
    assert!(failure.message.contains("without --peer-cert-file"), "{}", failure.message);
}

#[test]
fn a_url_that_is_listed_twice_counts_once() {
    let twice = "http://127.0.0.2:1,http://127.0.0.1:1,http://127.0.0.2:1";
    let line = format!("--listen-client-urls {twice} --advertise-client-urls {twice}");
    let config = config(&line).expect("valid");
    assert_eq!(config.listen_client.len(), 2, "{:?}", config.listen_client);
    assert_eq!(config.advertise_client, ["http://127.0.0.2:1", "http://127.0.0.1:1"]);
    assert_eq!(config.published_client_urls(), ["http://127.0.0.1:1", "http://127.0.0.2:1"]);
}

#[test]
fn etcds_default_list_counts_as_not_given_unless_it_describes_the_member() {
    for (line, name, url) in [
        ("", "default", "http://localhost:2380"),
        ("--name m", "m", "http://localhost:2380"),
        ("--initial-advertise-peer-urls http://10.0.0.1:1", "default", "http://10.0.0.1:1"),
    ] {
        let config = config(&format!("--initial-cluster {DEFAULT_CLUSTER} {line}")).expect(line);
        assert_eq!(config.initial_cluster, [(name.to_owned(), vec![url.to_owned()])]);
        config.with_listed_urls().expect(line);
    }
}

#[test]
fn listeners_are_refused_only_if_they_cannot_both_be_opened() {
    let is_linux = cfg!(target_os = "linux");

    for (client, metrics, is_refused) in [
        ("http://127.0.0.1:1", "http://127.0.0.1:1", true),
        ("http://127.0.0.1:1", "http://localhost:1", true),
        ("http://127.0.0.1:2380", "", true),
        ("unix://socket", "unix://socket", true),
        ("http://0.0.0.0:1", "http://127.0.0.1:1", is_linux),
        ("http://127.0.0.1:1", "http://[::]:1", is_linux),
        ("http://0.0.0.0:1,http://127.0.0.1:1", "", is_linux),
        ("http://127.0.0.1:1,http://localhost:1", "", false),
        ("http://0.0.0.0:1,http://[::]:1", "", false),
        ("http://0.0.0.0:1", "http://[::1]:1", false),
        ("http://127.0.0.1:1", "http://127.0.0.2:1", false),
        ("http://127.0.0.1:0", "http://127.0.0.1:0", false),
    ] {
        let line = format!(
            "--listen-client-urls {client} --advertise-client-urls http://a:1 --listen-metrics-urls={metrics}"
        );
        let error = config(&line).err().map(|error| error.message).unwrap_or_default();

        assert_eq!(error.contains("only one of them"), is_refused, "{line}: {error}");
    }
}

#[test]
fn forcing_keeps_the_tail_unless_told_otherwise() {
    let force = config("--force-new-cluster").expect("valid").force_new.expect("set");
    assert_eq!(
        force,
        ForceNew {
            tail: TailChoice::Keep,
            keep_cluster_id: false,
            bump_revision: 1_000_000_000,
            dry_run: false
        }
    );

    let line = "--force-new-cluster --uncommitted-tail=discard --keep-cluster-id --bump-revision=0 --dry-run";
    let force = config(line).expect("valid").force_new.expect("set");
    assert_eq!(
        force,
        ForceNew {
            tail: TailChoice::Discard,
            keep_cluster_id: true,
            bump_revision: 0,
            dry_run: true
        }
    );
}
