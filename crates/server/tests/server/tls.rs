//! Clients that are served over TLS, and those that are refused. Each test has a CA of its own.

use std::{
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use oarlock_tests::{
    Client, Failure, Flags, Member, Outcome, Scratch, eventually, free_port, scenario,
};
use oarlock_transport::tls::{Authority, Issued, Request, Tls, TlsOptions, anonymous_dialler};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};

mod cluster;
mod etcdctl;
mod hosts;
mod ports;
mod restore;
mod revocation;
mod users;
mod warnings;

const BOUND: Duration = Duration::from_secs(20);
const HOUR: Duration = Duration::from_hours(1);

/// A CA, and the files of one scenario.
struct Certificates {
    authority: Authority,
    dir: PathBuf,
}

/// A certificate, and its key, in files.
struct Pair {
    issued: Issued,
    cert: PathBuf,
    key: PathBuf,
}

impl Certificates {
    fn new(scratch: &Scratch) -> Outcome<Self> {
        let new = Self { authority: Authority::new("a CA")?, dir: scratch.path().to_owned() };
        new.authority.write_ca(new.ca())?;
        Ok(new)
    }

    fn ca(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    fn issue(&self, name: &str, request: &Request) -> Outcome<Pair> {
        self.write(name, self.authority.issue(request)?)
    }

    fn write(&self, name: &str, issued: Issued) -> Outcome<Pair> {
        let file = |end: &str| self.dir.join(format!("{name}.{end}"));
        let pair = Pair { issued, cert: file("pem"), key: file("key") };
        pair.issued.write(&pair.cert, &pair.key)?;
        Ok(pair)
    }

    /// A client's configuration, with a certificate of its own or without.
    fn client(&self, own: Option<&Pair>) -> Outcome<Arc<ClientConfig>> {
        if let Some(Pair { cert, key, .. }) = own {
            let tls = Tls::load(TlsOptions::new(cert, key).trusted_ca(self.ca()))?;
            return tls.dialler().ok_or_else(|| Failure::new("it has a CA"));
        }
        Ok(anonymous_dialler(Some(&self.ca()))?)
    }
}

fn arg(flag: &str, path: &Path) -> [String; 2] {
    [flag.to_owned(), path.display().to_string()]
}

/// A member that serves HTTP to the test, and HTTPS on another port.
struct Served {
    member: Member,
    port: u16,
}

impl Served {
    fn start(scratch: &Scratch, own: &Pair, extra: &[[String; 2]]) -> Outcome<Self> {
        Self::start_with(scratch, own, extra, None)
    }

    /// As [`start`](Self::start), with another program in place of the server.
    fn start_with(
        scratch: &Scratch,
        own: &Pair,
        extra: &[[String; 2]],
        program: Option<&Path>,
    ) -> Outcome<Self> {
        let mut flags = Flags::new(scratch.path(), "m1")?;
        let port = free_port()?;
        let urls = format!("{},https://127.0.0.1:{port}", flags.client_url());
        flags.extra = ["--listen-client-urls".to_owned(), urls].into();
        flags.extra.extend(arg("--cert-file", &own.cert));
        flags.extra.extend(arg("--key-file", &own.key));
        flags.extra.extend(extra.iter().flatten().cloned());
        let mut member = match program {
            Some(program) => Member::with_binary(scratch.path(), flags, program.to_owned()),
            None => Member::new(scratch, flags)?,
        };
        member.start()?;
        Ok(Self { member, port })
    }

    fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// Sends an HTTP/1.1 request, and returns the whole answer.
    fn ask(&self, config: &Arc<ClientConfig>, request: &str, body: &str) -> Outcome<String> {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        socket.set_read_timeout(Some(BOUND))?;
        let name = ServerName::try_from("127.0.0.1")?;
        let connection = ClientConnection::new(Arc::clone(config), name)?;
        let mut stream = StreamOwned::new(connection, socket);
        let head = format!(
            "{request} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all((head + body).as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }

    /// How many clients were refused for this reason.
    fn refused(&self, reason: &str) -> Outcome<u64> {
        let page = oarlock_tests::http_get(self.member.flags.client_port, "/metrics")?.body;
        let name = format!("oarlock_clients_refused_total{{reason=\"{reason}\"}} ");
        let value = page.lines().find_map(|line| line.strip_prefix(&name));
        Ok(value.map_or(Ok(0), str::parse)?)
    }
}

fn local() -> Request {
    Request::new(["localhost", "127.0.0.1"])
}

#[test]
fn grpc_json_and_probes_are_served_over_tls() {
    scenario("tls", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("server", &local())?;
        let served = Served::start(scratch, &own, &[])?;
        let client = Client::with_tls(&served.url(), BOUND, files.authority.pem(), None)?;
        client.put("k", "over TLS")?;
        assert_eq!(served.member.client()?.get("k")?.expect("one store").value, "over TLS");

        let https = files.client(None)?;
        let health = served.ask(&https, "GET /health", "")?;
        assert!(health.ends_with(r#"{"health":"true","reason":""}"#), "{health}");
        let read = served.ask(&https, "POST /v3/kv/range", r#"{"key":"aw=="}"#)?;
        assert!(read.contains(r#""value":"b3ZlciBUTFM=""#), "{read}");
        let metrics = served.ask(&https, "GET /metrics", "")?;
        assert!(metrics.contains("etcd_server_has_leader 1"), "{metrics}");

        let plain = format!("http://127.0.0.1:{}", served.port);
        Client::new(&plain, BOUND)?.get("k").expect_err("the URL begins with https");
        assert!(served.refused("not_tls")? > 0);
        assert!(served.member.log_text().contains("it does not speak TLS"));
        Ok(())
    });
}

#[test]
fn who_is_refused_is_named_with_the_reason() {
    scenario("tls refused", |scratch| {
        let files = Certificates::new(scratch)?;
        let now = SystemTime::now();
        let own = files.issue("server", &local())?;
        let host = Request::new(["client.example"]).common_name("a client");
        let revoked = files.issue("revoked", &host)?;
        let list = scratch.path().join("revoked.list");
        fs::write(&list, files.authority.revoke(&[&revoked.issued])?)?;
        let extra = [
            arg("--trusted-ca-file", &files.ca()),
            arg("--client-crl-file", &list),
            ["--client-cert-allowed-hostname".into(), "other.example,client.example".into()],
        ];
        let served = Served::start(scratch, &own, &extra)?;
        let ask = |own: Option<&Pair>| served.ask(&files.client(own)?, "GET /version", "");
        let good = files.issue("good", &host)?;
        assert!(ask(Some(&good))?.contains("etcdserver"));

        let expired = files.issue("expired", &host.clone().valid(now - 2 * HOUR, now - HOUR))?;
        let stranger = files.write("stranger", Authority::new("another CA")?.issue(&host)?)?;
        let elsewhere = files.issue("elsewhere", &Request::new(["stranger.example"]))?;
        let server_only = files.issue("server-only", &host.clone().only_accepts())?;
        for (own, reason, text) in [
            (None, "no_certificate", "it showed no certificate"),
            (Some(&expired), "certificate_expired", "its certificate expired on "),
            (Some(&stranger), "certificate_unknown_ca", "from a CA that is not trusted here"),
            (Some(&revoked), "certificate_revoked", "its certificate is revoked"),
            (Some(&elsewhere), "certificate_not_allowed", "valid for stranger.example"),
            (Some(&server_only), "certificate_wrong_purpose", "needs clientAuth"),
        ] {
            for _ in 0..2 {
                ask(own).expect_err(reason);
            }
            eventually(reason, BOUND, || (served.refused(reason).ok()? == 2).then_some(()))?;
            let log = served.member.log_text();
            let line = log.lines().find(|line| line.contains(text)).expect(reason);
            assert!(line.contains("refused the client at 127.0.0.1:"), "{line}");
            assert_eq!(log.matches(text).count(), 1, "once a minute: {reason}");
        }
        assert!(!served.member.log_text().contains("PRIVATE"));
        Ok(())
    });
}

#[test]
fn certificates_are_replaced_while_clients_connect() {
    scenario("tls reload", |scratch| {
        let files = Certificates::new(scratch)?;
        let own = files.issue("server", &local())?;
        let served = Served::start(scratch, &own, &[])?;
        let old = Client::with_tls(&served.url(), BOUND, files.authority.pem(), None)?;
        old.put("k", "before")?;
        let https = files.client(None)?;
        let is_served = || served.ask(&https, "GET /version", "").is_ok();

        for round in 0..3 {
            let next = files.issue("next", &local())?;
            // As some tools do it: one file after the other, and not at once.
            fs::copy(&next.key, &own.key)?;
            let half = std::time::Instant::now();
            while half.elapsed() < Duration::from_millis(1500) {
                assert!(is_served(), "round {round}, with the new key and the old certificate");
            }

            fs::copy(&next.cert, &own.cert)?;
            eventually("the new certificate", BOUND, || {
                assert!(is_served(), "round {round}, while the certificate changes");
                let told = served.member.log_text();
                (told.matches("new connections use the changed certificates").count() > round)
                    .then_some(())
            })?;
        }

        assert!(served.member.log_text().contains("new connections still use the earlier"));
        old.put("k", "after")?;
        Ok(())
    });
}

#[test]
fn a_member_makes_a_certificate_for_itself() {
    scenario("auto tls", |scratch| {
        let mut flags = Flags::new(scratch.path(), "m1")?;
        let secure = format!("https://127.0.0.1:{}", free_port()?);
        flags.extra = [
            "--auto-tls".to_owned(),
            format!("--listen-client-urls={},{secure}", flags.client_url()),
        ]
        .into();
        let mut member = Member::new(scratch, flags)?;
        member.start()?;

        let cert = member.flags.data_dir.join("fixtures/client/cert.pem");
        let made = fs::read_to_string(&cert)?;
        for _ in 0..2 {
            Client::with_tls(&secure, BOUND, &made, None)?.put("k", "v")?;
            member.start()?;
            assert_eq!(fs::read_to_string(&cert)?, made, "it is used again");
        }
        Ok(())
    });
}
