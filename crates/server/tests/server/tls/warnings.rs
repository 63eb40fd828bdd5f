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
