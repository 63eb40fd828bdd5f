//! Members inside this process.

use std::{
    net::TcpListener,
    time::{Duration, Instant},
};

use oarlock_server::{
    ErrorKind, Member, MemberConfig,
    pb::etcdserverpb::{PutRequest, WatchRequest, kv_client::KvClient, watch_client::WatchClient},
};
use oarlock_tests::{Client, Flags, Outcome, scenario};
use tonic::codegen::tokio_stream;

const BOUND: Duration = Duration::from_secs(20);

fn client(member: &Member) -> Outcome<Client> {
    Client::new(&member.endpoints()[0], BOUND)
}

#[test]
fn twenty_run_side_by_side_and_leave_nothing_behind() {
    scenario("twenty embedded", |_| {
        let members = (0..20).map(|_| MemberConfig::new().start());
        let members = members.collect::<Result<Vec<_>, _>>()?;
        for (number, member) in members.iter().enumerate() {
            assert_eq!(client(member)?.put("k", &number.to_string())?, 2, "a store of its own");
        }

        for (number, member) in members.into_iter().enumerate() {
            assert!(member.wait_ready(BOUND));
            assert!(member.wait_ready(Duration::ZERO));
            let client = client(&member)?;
            assert_eq!(client.get("k")?.expect("written").value, number.to_string());
            let listed = &client.members()?[0];
            assert_eq!(listed.client_urls, member.endpoints());
            assert_eq!(listed.peer_urls, member.peer_urls());

            let dir = member.data_dir().to_owned();
            drop(member);
            assert!(!dir.exists());
        }
        Ok(())
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_stopped_member_is_freed() {
    oarlock_tests::in_own_process("embedded::a_stopped_member_is_freed", || {
        // tokio opens its pipe for signals once for the process.
        drop(tokio::runtime::Runtime::new().expect("a runtime"));
        for flags in [&[][..], &["--self-repair"]] {
            oarlock_tests::assert_nothing_remains(|| {
                let member =
                    MemberConfig::new().flags(flags.iter().copied()).start().expect("started");
                assert!(member.wait_ready(BOUND));
            });
        }
    });
}

#[test]
fn a_stop_frees_ports_and_directory_for_the_next_member() {
    scenario("embedded again", |scratch| {
        let flags = Flags::new(scratch.path(), "m1")?;
        let config = MemberConfig::new().data_dir(&flags.data_dir);
        let fixed = config.clone().flags([
            format!("--listen-client-urls={}", flags.client_url()),
            format!("--advertise-client-urls={}", flags.client_url()),
        ]);
        for revision in 2..12 {
            let member = fixed.start()?;
            let client = client(&member)?;
            assert_eq!(client.put("k", "v")?, revision);
            assert_eq!(config.start().expect_err("locked").kind(), ErrorKind::InUse);
            member.stop()?;
            TcpListener::bind(("127.0.0.1", flags.client_port))?;
        }
        Ok(())
    });
}

/// The test's only thread stops the member, and so cannot close the clients.
#[tokio::test]
async fn a_stop_does_not_wait_for_clients_on_the_same_thread() {
    let member = MemberConfig::new().start().expect("starts");
    let url = member.endpoints()[0].clone();
    let mut kv = KvClient::connect(url.clone()).await.expect("listens");
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    kv.put(put.clone()).await.expect("serves");
    let mut watches = WatchClient::connect(url).await.expect("listens");
    let _open = watches.watch(tokio_stream::pending::<WatchRequest>()).await.expect("serves");
    member.stop().expect("it ran");
    kv.put(put).await.expect_err("stopped");
}

#[test]
fn a_member_without_a_majority_starts_and_is_not_ready() {
    scenario("embedded cluster", |scratch| {
        let all = [Flags::new(scratch.path(), "a")?, Flags::new(scratch.path(), "b")?];
        let start = |flags: &Flags| {
            let words = [
                format!("--name={}", flags.name),
                format!("--listen-peer-urls={}", flags.peer_url()),
                format!("--initial-advertise-peer-urls={}", flags.peer_url()),
                format!("--initial-cluster={},{}", all[0].as_initial(), all[1].as_initial()),
            ];
            MemberConfig::new().flags(words).start()
        };

        let first = start(&all[0])?;
        let (begun, wait) = (Instant::now(), Duration::from_millis(300));
        assert!(!first.wait_ready(wait));
        let waited = begun.elapsed();
        assert!(waited >= wait, "{waited:?}");

        let second = start(&all[1])?;
        assert!(first.wait_ready(BOUND));
        assert!(second.wait_ready(BOUND));
        client(&first)?.put("k", "v")?;
        assert!(client(&second)?.get("k")?.is_some());
        Ok(())
    });
}

#[test]
fn wrong_flags_are_errors_and_end_no_process() {
    for (flags, text) in [
        (&["--no-such"][..], "--no-such"),
        (&["--help"], "etcd v3 clients"),
        (&["--election-timeout=1"], "at least 5 times"),
        (&["wal", "dump"], "no tool"),
        (&["--force-new-cluster", "--dry-run"], "dry run"),
        (&["--listen-peer-urls=unix://peers:1"], "only by TCP"),
    ] {
        let error = MemberConfig::new().flags(flags.iter().copied()).start().expect_err(text);
        assert_eq!(error.kind(), ErrorKind::Usage, "{error}");
        assert!(error.to_string().contains(text), "{error}");
    }
}

/// The program that embeds a member may choose its own cryptography, logger and limits afterwards.
#[test]
fn a_member_with_tls_and_jwts_installs_nothing_for_the_process() {
    scenario("embedded leaves the process alone", |scratch| {
        let key = scratch.path().join("jwt.key");
        std::fs::write(&key, "a secret of thirty-two bytes, or more")?;
        let tokens = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
        let urls = ["--listen-client-urls", "--advertise-client-urls"];
        let urls = urls.map(|flag| format!("{flag}=https://127.0.0.1:0"));
        let member =
            MemberConfig::new().flags([tokens, "--auto-tls".into()]).flags(urls).start()?;
        assert!(member.wait_ready(BOUND));
        assert!(rustls::crypto::CryptoProvider::get_default().is_none());
        assert_eq!(log::max_level(), log::LevelFilter::Off);
        Ok(())
    });
}
