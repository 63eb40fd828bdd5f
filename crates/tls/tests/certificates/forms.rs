//! Certificates, keys and lists in the forms that OpenSSL writes. `golden/certificates/make.sh` has made them.

use super::*;

fn golden(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests/golden/certificates", name].iter().collect()
}

fn options(cert: &str, key: &str) -> TlsOptions {
    TlsOptions::new(golden(cert), golden(key)).trusted_ca(golden("trusted.pem"))
}

fn connect_to_itself(options: TlsOptions) -> Result<(), HandshakeFault> {
    let tls = load(options);
    let (accepted, dialled) = connect(&tls, &tls, "localhost");
    dialled.and(accepted.map(drop))
}

#[test]
fn sha_512_roots_of_version_1_and_keys_without_their_public_half_are_accepted() {
    for (cert, key) in [
        ("sha512-p256.pem", "p256.key"),
        ("sha512-p384.pem", "p256-bare-sec1.key"),
        ("sha512-p256.pem", "p256-bare-pkcs8.key"),
        ("of-v1-root.pem", "p384.key"),
        ("of-v1-root.pem", "p384-bare-sec1.key"),
        ("of-v1-root.pem", "p384-bare-pkcs8.key"),
    ] {
        assert_eq!(connect_to_itself(options(cert, key)), Ok(()), "{cert}, {key}");
    }
    let error =
        Tls::load(options("of-v1-root.pem", "p256-bare-sec1.key")).expect_err("another key");
    assert!(matches!(error, TlsError::Mismatch { .. }), "{error}");
}

#[test]
fn a_wrong_signature_with_sha_512_is_refused() {
    let setup = Setup::new();
    for name in ["sha512-p256.pem", "sha512-p384.pem"] {
        let mut pem = fs::read(golden(name)).expect("readable");
        let in_signature = pem.len() - "-----END CERTIFICATE-----\n".len() - 12;
        let at = in_signature - usize::from(pem[in_signature] == b'\n');
        pem[at] = if pem[at] == b'A' { b'B' } else { b'A' };
        fs::write(setup.path(name), pem).expect("written");
        let forged = TlsOptions::new(setup.path(name), golden("p256.key"));
        let verdict = connect_to_itself(forged.trusted_ca(golden("trusted.pem")));
        assert_eq!(verdict, Err(HandshakeFault::UnknownIssuer), "{name}");
    }
}

#[test]
fn a_list_of_version_1_counts_and_a_delta_is_refused() {
    let with = |cert, list| options(cert, "p256.key").revoked(golden(list));
    assert_eq!(connect_to_itself(with("sha512-p256.pem", "v1.crl")), Err(HandshakeFault::Revoked));
    assert_eq!(connect_to_itself(with("sha512-p384.pem", "v1.crl")), Ok(()));
    let error = Tls::load(with("sha512-p384.pem", "delta.crl")).expect_err("a part").to_string();
    assert!(error.contains("delta.crl: ") && error.contains("a complete list"), "{error}");

    // A certificate as DER has the outer form of a list.
    let setup = Setup::new();
    let der = CertificateDer::from_pem_file(golden("v1.pem")).expect("a certificate");
    fs::write(setup.path("list"), der).expect("written");
    let error = Tls::load(setup.local("one").revoked(setup.path("list"))).expect_err("no list");
    assert!(error.to_string().contains("openssl crl"), "{error}");
}

#[test]
fn what_cannot_be_checked_is_refused_with_cause_and_remedy() {
    for (cert, words) in [
        ("sha1.pem", "sign it with SHA-256"),
        ("sha512-p521.pem", "a CA whose key is not supported"),
        ("policies.pem", "without the mark `critical`"),
        ("v1.pem", "not of X.509 version 3"),
    ] {
        let text = match Tls::load(options(cert, "p256.key")) {
            Ok(tls) => connect(&tls, &tls, "localhost").1.expect_err(cert).to_string(),
            Err(error) => error.to_string(),
        };
        assert!(text.contains(words) && text.len() < 400, "{cert}: {text}");
    }
    let setup = Setup::new();
    let wildcard = load(setup.issue("wildcard", &Request::new(["*.etcd"])));
    let fault = connect(&wildcard, &wildcard, "m1.etcd").1.expect_err("one label");
    assert!(fault.to_string().contains("a wildcard needs two labels"), "{fault}");
}
