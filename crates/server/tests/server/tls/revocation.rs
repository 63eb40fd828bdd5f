//! A revoked certificate loses its connections, and an expired one keeps them (C12).

use super::*;

type Connection = StreamOwned<ClientConnection, TcpStream>;

fn connect(served: &Served, files: &Certificates, own: &Pair) -> Outcome<Connection> {
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, served.port))?;
    socket.set_read_timeout(Some(BOUND))?;
    let connection =
        ClientConnection::new(files.client(Some(own))?, ServerName::try_from("127.0.0.1")?)?;
    let mut connection = StreamOwned::new(connection, socket);
    assert!(is_served(&mut connection));
    Ok(connection)
}

fn is_served(connection: &mut Connection) -> bool {
    let mut answer = [0; 4096];
    let asked = connection.write_all(b"HEAD /version HTTP/1.1\r\nHost: h\r\n\r\n");
    asked.and_then(|()| connection.read(&mut answer)).is_ok() && answer.starts_with(b"HTTP/1.1 200")
}

#[test]
fn a_client_loses_its_connection_when_it_is_revoked_and_not_when_it_expires() {
    scenario("revoked client", |scratch| {
        let files = Certificates::new(scratch)?;
        let list = scratch.path().join("revoked.list");
        fs::write(&list, files.authority.revoke(&[])?)?;
        let extra = [arg("--trusted-ca-file", &files.ca()), arg("--client-crl-file", &list)];
        let served = Served::start(scratch, &files.issue("server", &local())?, &extra)?;

        let now = SystemTime::now();
        let expiry = now + Duration::from_secs(5);
        let brief = Request::new(["client.example"]).valid(now - HOUR, expiry);
        let [revoked, expired] = [files.issue("revoked", &brief)?, files.issue("expired", &brief)?];
        let mut of_revoked = connect(&served, &files, &revoked)?;
        let mut of_expired = connect(&served, &files, &expired)?;
        let is_expired = || SystemTime::now() > expiry + Duration::from_secs(1);
        eventually("the expiry", BOUND, || is_expired().then_some(()))?;

        // No further handshake makes the server read the list.
        fs::write(&list, files.authority.revoke(&[&revoked.issued])?)?;
        eventually("C12: the end of the connection", BOUND, || {
            (!is_served(&mut of_revoked)).then_some(())
        })?;
        assert!(is_served(&mut of_expired), "C12: an expiry has closed a connection");
        Ok(())
    });
}

#[test]
fn a_member_loses_its_peers_when_it_is_revoked() {
    scenario("revoked member", |scratch| {
        let files = Certificates::new(scratch)?;
        let [good, gone] = [files.issue("good", &local())?, files.issue("gone", &local())?];
        let list = scratch.path().join("revoked.list");
        fs::write(&list, files.authority.revoke(&[])?)?;
        let extra = |flags: &Flags| match &*flags.name {
            "m3" => {
                [arg("--peer-cert-file", &gone.cert), arg("--peer-key-file", &gone.key)].concat()
            }
            _ => arg("--peer-crl-file", &list).into(),
        };
        let (members, _) = cluster::bootstrap(scratch, &files, &good, extra)?;

        fs::write(&list, files.authority.revoke(&[&gone.issued])?)?;
        eventually("C12: the loss of its leader", BOUND, || {
            (members[2].metric("etcd_server_has_leader").ok()? == 0.0).then_some(())
        })?;
        eventually("a put", BOUND, || members[0].client().ok()?.put("secret", "v").ok())?;
        assert_eq!(members[2].metric("oarlock_keys")?, 0.0, "C12");
        Ok(())
    });
}
