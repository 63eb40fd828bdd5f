//! What a member says at its start about certificates that will not work.

use super::*;

#[test]
fn a_start_names_unfit_issuers_foreign_lists_and_its_own_faults() {
    scenario("tls warnings", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("server", &local())?;
        let pinned = files.write("pinned", local().common_name("pinned").self_signed()?)?;
        let (trusted, list) =
            (scratch.path().join("trusted.pem"), scratch.path().join("foreign.crl"));
        fs::write(&trusted, [files.authority.pem(), pinned.issued.cert()].concat())?;
        fs::write(&list, Authority::new("another CA")?.revoke(&[])?)?;

        let peer = files.issue("peer", &Request::new(["elsewhere"]).only_accepts())?;
        let peer_url = format!("https://127.0.0.1:{}", free_port()?);
        let extra = [
            arg("--trusted-ca-file", &trusted),
            arg("--client-crl-file", &list),
            arg("--peer-cert-file", &peer.cert),
            arg("--peer-key-file", &peer.key),
            arg("--peer-trusted-ca-file", &files.ca()),
            ["--initial-cluster".into(), format!("m1={peer_url}")],
            ["--initial-advertise-peer-urls".into(), peer_url.clone()],
            ["--listen-peer-urls".into(), peer_url],
        ];

        let served = Served::start(scratch, &own, &extra)?;
        for client in [&own, &pinned] {
            assert!(
                served
                    .ask(&files.client(Some(client))?, "GET /version", "")?
                    .contains("etcdserver")
            );
        }

        let log = served.member.log_text();
        for (file, words) in [
            ("trusted.pem", "\"CN=pinned\" is not a CA"),
            ("foreign.crl", "\"CN=another CA\" fits no trusted CA"),
            ("peer.pem", "is not valid for 127.0.0.1, but for elsewhere"),
            ("peer.pem", "needs clientAuth"),
        ] {
            let lines = log.lines().filter(|line| line.contains(file) && line.contains(words));
            assert_eq!(lines.count(), 1, "{words}: {log}");
        }
        assert!(!log.contains("CN=a CA"), "{log}");
        Ok(())
    });
}

#[test]
fn a_certificate_near_its_end_is_reported_until_its_file_is_replaced() {
    scenario("near its end", |scratch| {
        let certificates = Certificates::new(scratch)?;
        let issue = |until: SystemTime| {
            certificates.issue("own", &Request::new(["127.0.0.1"]).valid(until - 24 * HOUR, until))
        };
        let seconds = |time: SystemTime| {
            time.duration_since(SystemTime::UNIX_EPOCH).expect("later").as_secs()
        };
        let soon = SystemTime::now() + HOUR;
        let mut served = Served::start(scratch, &issue(soon)?, &[])?;
        let port = served.member.flags.client_port;
        let reports = |end| {
            let page = oarlock_tests::http_get(port, "/metrics").ok()?.body;
            let mut ends =
                page.lines().filter(|line| line.starts_with("oarlock_certificate_not_after"));
            ends.any(|line| line.ends_with(&format!(" {}", seconds(end)))).then_some(())
        };

        served.member.process()?.wait_for_log("a certificate expires soon", BOUND)?;
        assert_eq!(reports(soon), Some(()), "C13");

        let later = soon + 20 * HOUR;
        issue(later)?;
        eventually("C13: the new end, without a handshake", BOUND, || reports(later))?;
        assert_eq!(served.member.log_text().matches("expires soon").count(), 1);
        Ok(())
    });
}
