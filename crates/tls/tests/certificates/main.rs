//! Which certificates are accepted, and which reason is given for the others.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use oarlock_tls::{
    Authority, Certificate, HandshakeFault, Issued, Request, Tls, TlsError, TlsOptions, TlsVersion,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConnection, Connection, ServerConnection};

mod forms;
mod issuers;

/// A little more than the second after which changed files are read.
const AFTER_RELOAD_INTERVAL: Duration = Duration::from_millis(1050);
/// More round trips than any handshake needs.
const MAX_ROUND_TRIPS: usize = 10;

/// A CA, and files for several sides.
struct Setup {
    dir: tempfile::TempDir,
    authority: Authority,
}

impl Setup {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let authority = Authority::new("one CA").expect("made");
        authority.write_ca(dir.path().join("ca.pem")).expect("written");
        Self { dir, authority }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, issued: &Issued) -> TlsOptions {
        let (cert, key) = (self.path(&format!("{name}.pem")), self.path(&format!("{name}.key")));
        issued.write(&cert, &key).expect("written");
        TlsOptions::new(cert, key).trusted_ca(self.path("ca.pem"))
    }

    fn issue(&self, name: &str, request: &Request) -> TlsOptions {
        self.write(name, &self.authority.issue(request).expect("issued"))
    }

    /// Options for a side that is valid for `localhost` and 127.0.0.1.
    fn local(&self, name: &str) -> TlsOptions {
        self.issue(name, &Request::new(["localhost", "127.0.0.1"]).common_name(name))
    }
}

fn load(options: TlsOptions) -> Tls {
    Tls::load(options).expect("the files are good")
}

/// The result of a handshake for the acceptor, with the dialler's certificate, and for the dialler.
type Outcome = (Result<Option<Certificate>, HandshakeFault>, Result<(), HandshakeFault>);

/// Connects both sides in memory; `dialler` expects a certificate for `host`.
fn connect(acceptor: &Tls, dialler: &Tls, host: &'static str) -> Outcome {
    let name = ServerName::try_from(host).expect("a host");
    let config = dialler.dialler().expect("it says whom to trust");
    let mut client = Connection::Client(ClientConnection::new(config, name).expect("usable"));
    let mut server =
        Connection::Server(ServerConnection::new(acceptor.acceptor()).expect("usable"));
    let (mut of_server, mut of_client) = (Ok(()), Ok(()));
    for _ in 0..MAX_ROUND_TRIPS {
        pass(&mut client, &mut server, &mut of_server);
        pass(&mut server, &mut client, &mut of_client);
    }
    let chain = Certificate::of_peer(server.peer_certificates());
    let of_server = of_server.map(|()| chain);
    assert!(of_server.is_err() || of_client.is_err() || !client.is_handshaking());
    (of_server, of_client)
}

/// Gives the bytes of one side to the other.
fn pass(from: &mut Connection, to: &mut Connection, result: &mut Result<(), HandshakeFault>) {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).expect("memory has room");
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).expect("it has room");
        if let Err(error) = to.process_new_packets() {
            if result.is_ok() {
                *result = Err((&error).into());
            }
            return;
        }
    }
}

#[test]
fn two_sides_with_certificates_of_one_ca_connect() {
    let setup = Setup::new();
    let (one, two) = (load(setup.local("one")), load(setup.local("two")));
    for host in ["localhost", "127.0.0.1"] {
        let (seen, dialled) = connect(&one, &two, host);
        assert_eq!(dialled, Ok(()));
        let seen = seen.expect("let in").expect("it was demanded");
        assert_eq!(seen.common_name().as_deref(), Some("two"));
        assert_eq!(seen.hosts(), ["localhost", "127.0.0.1"]);
        assert!(seen.is_for_host("LOCALHOST"));
        assert!(seen.is_for_host("127.0.0.1"));
        assert!(!seen.is_for_host("127.0.0.2"));
        assert!(!seen.is_for_host("no host at all"));
    }
}

/// Each bad certificate is refused, with its reason on the side that refuses and a hint on the other.
#[test]
fn whoever_is_refused_is_refused_by_name() {
    let setup = Setup::new();
    let now = SystemTime::now();
    let hour = Duration::from_hours(1);
    let local = || Request::new(["localhost"]);
    let stranger = Authority::new("another CA").expect("made");
    let revoked = setup.authority.issue(&local()).expect("issued");
    let list = setup.path("revoked.pem");
    fs::write(&list, setup.authority.revoke(&[&revoked]).expect("signed")).expect("written");
    let one = load(setup.local("one").revoked(&list));

    let refused = |name: &str, options: TlsOptions| {
        let (accepts, dials) = connect(&one, &load(options), "localhost");
        let fault = accepts.expect_err(name);
        assert!(matches!(dials, Err(HandshakeFault::Refused { .. })), "{name}: {dials:?}");
        (fault.label(), fault.to_string())
    };
    let expired = local().valid(now - 3 * hour, now - hour);
    let (label, text) = refused("expired", setup.issue("expired", &expired));
    assert_eq!(label, "certificate_expired");
    assert!(text.contains("renew"), "{text}");
    let early = local().valid(now + hour, now + 2 * hour);
    assert_eq!(refused("early", setup.issue("early", &early)).0, "certificate_not_yet_valid");
    let foreign = setup.write("foreign", &stranger.issue(&local()).expect("issued"));
    assert_eq!(refused("foreign", foreign).0, "certificate_unknown_ca");
    assert_eq!(refused("revoked", setup.write("revoked", &revoked)).0, "certificate_revoked");
    let one_way = setup.issue("one way", &local().only_accepts());
    assert_eq!(refused("one way", one_way).0, "certificate_wrong_purpose");
}

#[test]
fn whoever_answers_for_another_host_is_not_spoken_with() {
    let setup = Setup::new();
    let one = load(setup.issue("one", &Request::new(["node-1.example", "*.example.org"])));
    let two = load(setup.local("two"));
    let (_, dials) = connect(&one, &two, "node-2.example");
    let fault = dials.expect_err("another host");
    assert_eq!(fault.label(), "certificate_wrong_host");
    let text = fault.to_string();
    assert!(text.contains("node-2.example") && text.contains("*.example.org"), "{text}");
    assert_eq!(connect(&one, &two, "a.example.org").1, Ok(()));
}

#[test]
fn only_allowed_hosts_or_names_are_let_in() {
    let setup = Setup::new();
    let [one, two, three] = ["one", "two", "three"].map(|name| setup.local(name));
    let (two, three) = (load(two), load(three));
    let names = load(one.clone().allowed_names(["one", "two"]));
    assert!(connect(&names, &two, "localhost").0.is_ok());
    let fault = connect(&names, &three, "localhost").0.expect_err("not on the list");
    assert_eq!(fault.label(), "certificate_not_allowed");
    assert!(fault.to_string().contains("\"three\""), "{fault}");
    let hosts = |host: &str| load(one.clone().allowed_hosts([host]));
    assert!(connect(&hosts("localhost"), &three, "localhost").0.is_ok());
    assert!(connect(&hosts("elsewhere"), &three, "localhost").0.is_err());
    // As in etcd, the list also counts for members that are dialled.
    let picky = load(setup.local("four").allowed_names(["two"]));
    assert!(connect(&two, &picky, "localhost").1.is_ok());
    let fault = connect(&three, &picky, "localhost").1.expect_err("not on the list");
    assert_eq!(fault.label(), "certificate_not_allowed");
}

#[test]
fn without_a_ca_nobody_needs_a_certificate() {
    let setup = Setup::new();
    let server = TlsOptions::new(setup.path("one.pem"), setup.path("one.key"));
    let two = load(setup.local("two"));
    setup.local("one");
    let server = load(server);
    assert!(server.dialler().is_none(), "it does not know whom to trust");
    assert_eq!(connect(&server, &two, "localhost"), (Ok(None), Ok(())));
}

#[test]
fn trusting_anybody_takes_certificates_without_a_ca() {
    let setup = Setup::new();
    let own = Request::new(["elsewhere"]).self_signed().expect("made");
    let one = load(setup.write("one", &own).trust_anybody());
    assert_eq!(connect(&one, &one, "localhost"), (Ok(None), Ok(())));
    let strict = load(setup.local("two"));
    assert!(connect(&one, &strict, "localhost").1.is_err());
}

#[test]
fn versions_and_suites_are_kept_to() {
    let setup = Setup::new();
    let (old, new) = (TlsVersion::Tls12, TlsVersion::Tls13);
    let one = |options: TlsOptions| load(options);
    let only_old = one(setup.local("one").versions(old, old));
    let only_new = one(setup.local("two").versions(new, new));
    assert!(connect(&only_old, &only_old, "localhost").0.is_ok());
    assert!(connect(&only_new, &only_new, "localhost").0.is_ok());
    let fault = connect(&only_old, &only_new, "localhost").0.expect_err("nothing in common");
    assert_eq!(fault.label(), "tls_incompatible");

    let suites = |names: &[&str]| {
        Tls::load(setup.local("one").versions(old, old).cipher_suites(names.iter().copied()))
    };
    let rsa = suites(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]).expect("supported");
    assert!(connect(&rsa, &only_old, "localhost").0.is_err(), "its key is not RSA");
    assert!(suites(&["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"]).is_ok(), "Go's short name");
    let old_fashioned = "TLS_RSA_WITH_AES_128_CBC_SHA";
    assert!(suites(&[old_fashioned, "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]).is_ok());
    assert!(suites(&[old_fashioned]).is_err(), "none is left");
    let error = suites(&["TLS_WITH_LOVE"]).expect_err("unknown");
    assert_eq!(error.to_string(), "unexpected TLS cipher suite \"TLS_WITH_LOVE\"");
}

/// Files as people save them: each message names the file, and what is in it.
#[test]
fn a_file_that_cannot_be_used_is_named() {
    let setup = Setup::new();
    let good = setup.local("one");
    let (cert, key) = (setup.path("one.pem"), setup.path("one.key"));
    let refuses = |options: TlsOptions, words: &[&str]| {
        let error = Tls::load(options).expect_err(words[0]).to_string();
        assert!(words.iter().all(|word| error.contains(word)), "{words:?}: {error}");
        assert!(!error.contains("MIG"), "a part of a key: {error}");
    };
    refuses(TlsOptions::new(&key, &cert), &["one.key", "no certificate", "a private key"]);
    refuses(TlsOptions::new(&cert, &cert), &["one.pem", "no private key", "a certificate"]);
    refuses(TlsOptions::new(setup.path("nowhere"), &key), &["cannot read", "nowhere"]);
    refuses(TlsOptions::new(setup.dir.path(), &key), &["not a regular file"]);
    setup.local("two");
    let other = setup.path("two.key");
    refuses(TlsOptions::new(&cert, &other), &["two.key", "does not belong", "one.pem"]);
    refuses(good.clone().trusted_ca(&key), &["no certificate", "a private key"]);

    let text = fs::read_to_string(&cert).expect("readable");
    let secret = fs::read_to_string(&key).expect("readable");
    let spoiled = setup.path("spoiled");
    let spoil = |bytes: &[u8]| fs::write(&spoiled, bytes).expect("written");
    let with_cert = || TlsOptions::new(&spoiled, &key);
    spoil(b" \n");
    refuses(with_cert(), &["spoiled", "nothing"]);
    spoil(&text.as_bytes()[..200]);
    refuses(with_cert(), &["ends before its END line"]);
    spoil(text.replacen("MII", "M\u{fffd}I", 1).as_bytes());
    refuses(with_cert(), &["not base64"]);
    let utf16: Vec<u8> =
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    spoil(&utf16);
    refuses(with_cert(), &["UTF-16"]);
    spoil(secret.replace("PRIVATE", "ENCRYPTED PRIVATE").as_bytes());
    refuses(TlsOptions::new(&cert, &spoiled), &["protected by a password", "openssl"]);
    spoil(&secret.as_bytes()[..100]);
    refuses(TlsOptions::new(&cert, &spoiled), &["ends before its END line"]);

    // As Windows, and as tools that put text around it, write them.
    spoil(format!("\u{feff}{}", text.replace('\n', "\r\n")).as_bytes());
    assert!(Tls::load(with_cert()).is_ok());
    spoil(format!("subject=/CN=one\n{secret}\n{text}").as_bytes());
    assert!(Tls::load(TlsOptions::new(&spoiled, &spoiled)).is_ok(), "one file for both");
}

#[test]
fn options_that_exclude_each_other_are_refused() {
    let setup = Setup::new();
    let good = setup.local("one");
    let bare = TlsOptions::new(setup.path("one.pem"), setup.path("one.key"));
    let (old, new) = (TlsVersion::Tls12, TlsVersion::Tls13);
    for options in [
        good.clone().allowed_hosts(["a"]).allowed_names(["b"]),
        good.clone().versions(new, old),
        good.versions(new, new).cipher_suites(["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]),
        bare.clone().allowed_hosts(["a"]),
        bare.revoked(setup.path("ca.pem")),
    ] {
        let error = Tls::load(options).expect_err("no such thing");
        assert!(matches!(error, TlsError::Options { .. }), "{error}");
    }
    assert_eq!("TLS1.3".parse(), Ok(new));
    assert!("1.3".parse::<TlsVersion>().is_err());
}

/// A CA's own certificate, as `openssl req -x509` makes it, identifies a host only where it is pinned.
#[test]
fn the_certificate_of_a_ca_is_refused_with_its_own_reason() {
    let setup = Setup::new();
    let one = load(setup.local("one"));
    let other = CertificateOfCa::write(&setup);
    let fault = connect(&one, &load(other), "localhost").0.expect_err("a CA");
    assert_eq!(fault.label(), "certificate_of_ca");
}

struct CertificateOfCa;

impl CertificateOfCa {
    /// A self-signed CA that is in no trusted file.
    fn write(setup: &Setup) -> TlsOptions {
        let mut params =
            rcgen::CertificateParams::new(vec!["localhost".to_owned()]).expect("valid");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().expect("made");
        let cert = params.self_signed(&key).expect("signed").pem();
        let (cert_path, key_path) = (setup.path("self.pem"), setup.path("self.key"));
        fs::write(&cert_path, cert).expect("written");
        fs::write(&key_path, key.serialize_pem()).expect("written");
        TlsOptions::new(cert_path, key_path).trusted_ca(setup.path("ca.pem"))
    }
}

#[test]
fn changed_files_count_for_new_connections_and_broken_ones_do_not() {
    let setup = Setup::new();
    let (one, two) = (load(setup.local("one")), load(setup.local("two")));
    let name = |tls: &Tls| {
        let seen = connect(&one, tls, "localhost").0.expect("let in").expect("demanded");
        seen.common_name().expect("it has one")
    };
    let wait_and_refresh = || {
        std::thread::sleep(AFTER_RELOAD_INTERVAL);
        two.refresh();
    };
    assert_eq!(name(&two), "two");

    let new = Request::new(["localhost"]).common_name("renewed");
    let new = setup.authority.issue(&new).expect("issued");
    fs::write(setup.path("two.pem"), new.cert()).expect("written");
    wait_and_refresh();
    assert_eq!(name(&two), "two", "its key is not there yet");

    new.write(setup.path("two.pem"), setup.path("two.key")).expect("written");
    two.refresh();
    assert_eq!(name(&two), "two", "the files are read at most once a second");
    wait_and_refresh();
    assert_eq!(name(&two), "renewed");
    fs::remove_file(setup.path("two.key")).expect("removed");
    wait_and_refresh();
    assert_eq!(name(&two), "renewed", "the last good pair stays");
}

/// One connection reads the files. The others must not use the earlier ones meanwhile, which may accept a revoked
/// certificate.
#[test]
fn connections_that_begin_together_all_use_the_changed_files() {
    let setup = Setup::new();
    let tls = load(setup.local("one"));
    let before = tls.acceptor();
    setup.local("one");
    std::thread::sleep(AFTER_RELOAD_INTERVAL);
    let connections = 8;
    let all = std::sync::Barrier::new(connections);
    let is_old = || {
        all.wait();
        tls.refresh();
        std::sync::Arc::ptr_eq(&before, &tls.acceptor())
    };
    let old = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..connections).map(|_| scope.spawn(is_old)).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()).filter(|old| *old).count()
    });
    assert_eq!(old, 0, "connections with the earlier certificates");
}

#[test]
fn no_key_is_shown() {
    let setup = Setup::new();
    let tls = load(setup.local("one"));
    let secret = fs::read_to_string(setup.path("one.key")).expect("readable");
    let line = secret.lines().nth(1).expect("base64");
    let issued = setup.authority.issue(&Request::new(["a"])).expect("issued");
    let shown = format!("{tls:?} {issued:?} {:?} {:?}", setup.authority, tls.acceptor());
    assert!(!shown.contains(line) && !shown.contains("PRIVATE"), "{shown}");
}
