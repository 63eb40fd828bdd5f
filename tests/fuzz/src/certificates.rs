//! Certificates and revocation lists with any content and a right signature, in files and in handshakes.

use std::fs;
use std::sync::{Arc, LazyLock};

use oarlock_transport::tls::{Certificate, Tls, TlsOptions};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SigningKey};
use rustls::client::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConnection, Connection, RootCertStore, ServerConnection};
use x509_cert::der::{Encode, Tag, asn1::AnyRef};

use super::input::Bytes;

/// The identifier of ECDSA with SHA-256.
const ALGORITHM: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";

/// A CA, and one certificate of it that serves both sides.
struct Keys {
    ca: rcgen::Certificate,
    ca_key: KeyPair,
    own: rcgen::Certificate,
    own_key: KeyPair,
}

static KEYS: LazyLock<Keys> = LazyLock::new(|| {
    let [ca_key, own_key] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "fuzz CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

    let mut own = CertificateParams::new(["localhost".to_owned()]).expect("a host");
    own.serial_number = Some(7.into());
    let own = own.signed_by(&own_key, &Issuer::from_params(&params, &ca_key)).expect("signed");
    Keys { ca: params.self_signed(&ca_key).expect("signed"), ca_key, own, own_key }
});

/// The first byte says whether the rest is the signed part of a client's certificate, of a trusted one, or of a
/// revocation list.
pub fn certificates(data: &[u8]) {
    let mut data = Bytes(data);
    let role = data.byte() % 3;
    let der = signed(data.0);

    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str, content: &[u8]| {
        fs::write(dir.path().join(name), content).expect("written");
        dir.path().join(name)
    };
    let own_key = file("key", KEYS.own_key.serialize_pem().as_bytes());
    let options = TlsOptions::new(file("own", KEYS.own.pem().as_bytes()), own_key);
    let mut trusted = KEYS.ca.pem();
    if role == 1 {
        trusted += &pem::encode(&pem::Pem::new("CERTIFICATE", &*der));
    }
    let options = options.trusted_ca(file("trusted", trusted.as_bytes()));

    match role {
        0 => {
            let shown = Certificate::of_peer(Some(std::slice::from_ref(&der))).expect("one");
            let _ = (shown.to_string(), shown.common_name(), shown.hosts(), shown.is_for_host("a"));
            let judge = Tls::load(options.allowed_hosts(["localhost"])).expect("good files");
            is_accepted(&judge, vec![der.clone(), der]);
        }
        1 => {
            let judge = Tls::load(options).expect("one CA can be read");
            assert!(judge.validities().iter().all(|life| !life.to_string().is_empty()));
            assert!(is_accepted(&judge, vec![KEYS.own.der().clone()]), "one CA spoils another");
        }
        _ => {
            if let Ok(judge) = Tls::load(options.revoked(file("revoked", &der))) {
                is_accepted(&judge, vec![KEYS.own.der().clone()]);
            }
        }
    }
}

fn signed(content: &[u8]) -> CertificateDer<'static> {
    let tagged = |tag, bytes: &[u8]| AnyRef::new(tag, bytes).and_then(|any| any.to_der());
    let content = tagged(Tag::Sequence, content).expect("short enough");
    let signature = [vec![0], KEYS.ca_key.sign(&content).expect("signs")].concat();
    let signature = tagged(Tag::BitString, &signature).expect("short");
    tagged(Tag::Sequence, &[&content, ALGORITHM, &signature].concat()).expect("short enough").into()
}

/// Whether a handshake with `judge` succeeds for a client that shows `chain`.
fn is_accepted(judge: &Tls, chain: Vec<CertificateDer<'static>>) -> bool {
    let provider = Arc::clone(judge.acceptor().crypto_provider());
    let key = PrivatePkcs8KeyDer::from(KEYS.own_key.serialize_der());
    let key = provider.key_provider.load_private_key(key.into()).expect("a key");
    let mut roots = RootCertStore::empty();
    roots.add(KEYS.ca.der().clone()).expect("a CA");
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("supported")
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))));

    let host = "localhost".try_into().expect("a host");
    let client = ClientConnection::new(Arc::new(config), host).expect("usable");
    let server = ServerConnection::new(judge.acceptor()).expect("usable");
    let [mut from, mut to] = [Connection::from(client), Connection::from(server)];
    while from.wants_write() {
        let mut bytes = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).expect("memory");
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            to.read_tls(&mut rest).expect("it has room");
            if to.process_new_packets().is_err() {
                return false;
            }
        }
        std::mem::swap(&mut from, &mut to);
    }
    !from.is_handshaking() && !to.is_handshaking()
}
