//! Users that their certificates name.

use oarlock_tests::ClientTls;
use serde_json::json;

use super::*;
use crate::users::{
    BAD_TOKEN, CHEAP_HASHES, DENIED, NO_USER, assert_refused, await_level,
    client::{Client, Via},
    enable,
};

/// A member with users enabled, whose own certificate has the name `root`. Returns it with a client of root.
fn start(scratch: &Scratch, files: &Certificates, flags: &[&str]) -> Outcome<(Served, Client)> {
    let own = files.issue("server", &local().common_name("root"))?;
    let (mut member_flags, port) = (Flags::new(scratch.path(), "m1")?, free_port()?);
    member_flags.client_tls = Some(ClientTls { cert: own.cert, key: own.key, port });
    member_flags.extra = arg("--trusted-ca-file", &files.ca()).into();
    member_flags.extra.extend(flags.iter().chain(&[CHEAP_HASHES]).map(|flag| (*flag).to_owned()));
    let mut served = Served { member: Member::new(scratch, member_flags)?, port };
    served.member.start()?;
    await_level(&served.member)?;
    let root = enable(&served.member)?;
    Ok((served, root))
}

fn named(files: &Certificates, name: &str) -> Outcome<Pair> {
    files.issue(name, &Request::new(["client.example"]).common_name(name))
}

fn connect(served: &Served, files: &Certificates, own: &Pair) -> Outcome<Client> {
    Client::with_tls(served.port, &*files.client(Some(own))?)
}

#[test]
fn a_certificate_names_its_user_unless_there_is_a_token() {
    scenario("names from certificates", |scratch| {
        let files = Certificates::new(scratch)?;
        let (served, root) = start(scratch, &files, &["--client-cert-auth"])?;
        root.add_user("ann", &[("READWRITE", "a", "")])?;
        let bob = root.add_user("bob", &[("READWRITE", "b", "")])?;
        let ann = connect(&served, &files, &named(&files, "ann")?)?;
        let stranger = connect(&served, &files, &named(&files, "stranger")?)?;
        for via in [Via::Grpc, Via::Gzip] {
            let ann = ann.via(via);
            assert_eq!((ann.put("a"), ann.has("a")), (Ok(()), Ok(true)));
            assert_refused(ann.put("b"), DENIED);
            assert_refused(stranger.via(via).has("a"), DENIED);

            let as_bob = ann.with_token(Some(bob.token()));
            assert_eq!((as_bob.put("b"), as_bob.put("a")), (Ok(()), Err(DENIED.to_owned())));
            assert_refused(ann.with_token(Some("AAAAAAAAAAAAAAAA.1")).put("a"), BAD_TOKEN);
        }

        // The connection stays, and counts for whoever has the name now.
        root.must("UserDelete", json!({"name": "ann"}))?;
        assert_refused(ann.put("a"), DENIED);
        root.must("UserAdd", json!({"name": "ann", "options": {"no_password": true}}))?;
        root.must("UserGrantRole", json!({"user": "ann", "role": "bob"}))?;
        assert_eq!((ann.put("b"), ann.put("a")), (Ok(()), Err(DENIED.to_owned())));
        Ok(())
    });
}

#[test]
fn a_certificate_names_nobody_without_client_cert_auth() {
    scenario("no names from certificates", |scratch| {
        let files = Certificates::new(scratch)?;
        let (served, _) = start(scratch, &files, &[])?;
        assert_refused(connect(&served, &files, &named(&files, "root")?)?.put("k"), NO_USER);
        Ok(())
    });
}

/// CVE-2018-16886.
#[test]
fn the_servers_own_certificate_names_no_caller_of_the_json_api() {
    scenario("names over JSON", |scratch| {
        let files = Certificates::new(scratch)?;
        let (served, root) = start(scratch, &files, &["--client-cert-auth"])?;
        root.add_user("ann", &[("READWRITE", "a", "")])?;
        assert_refused(root.with_token(None).via(Via::Json).put("a"), NO_USER);
        let ann = files.client(Some(&named(&files, "ann")?))?;
        let put = |key: &str| served.ask(&ann, "POST /v3/kv/put", &json!({"key": key}).to_string());
        let (own, other) = (put("YQ==")?, put("Yg==")?);
        assert!(own.starts_with("HTTP/1.1 200"), "{own}");
        assert!(
            other.starts_with("HTTP/1.1 403") && other.contains("permission denied"),
            "{other}"
        );
        Ok(())
    });
}

/// GHSA-3wh4-j44w-pg92: etcd once asked the list only for HTTP.
#[test]
fn a_revoked_certificate_is_refused_in_grpc_too() {
    scenario("a revoked user", |scratch| {
        let files = Certificates::new(scratch)?;
        let revoked = named(&files, "root")?;
        let list = scratch.path().join("revoked.list");
        fs::write(&list, files.authority.revoke(&[&revoked.issued])?)?;
        let flags = ["--client-cert-auth", &format!("--client-crl-file={}", list.display())];
        let (served, _) = start(scratch, &files, &flags)?;
        let put = |own: &Pair| connect(&served, &files, own)?.put("k").map_err(Failure::new);
        put(&revoked).expect_err("revoked");
        put(&named(&files, "root")?)?;
        let is_counted = || served.refused("certificate_revoked").is_ok_and(|count| count == 1);
        eventually("the reason", BOUND, || is_counted().then_some(()))
    });
}
