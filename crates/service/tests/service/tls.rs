//! Members with certificates.

use oarlock_service::Setup;
use oarlock_transport::tls::{Authority, Request};

use crate::support::{Sites, Tally, fails, impatient, started, total};

fn secure_sites(count: usize) -> Sites {
    let mut sites = Sites::new(count);
    for url in &mut sites.urls {
        *url = url.replace("http:", "https:");
    }
    sites
}

/// A member with a certificate from `issuer`, which trusts that and `trusted`.
fn certified(sites: &Sites, site: usize, issuer: &Authority, trusted: &Authority) -> Setup<Tally> {
    let [cert, key, ca] = ["crt", "key", "ca"].map(|kind| sites.dir(site).with_extension(kind));
    let issued = issuer.issue(&Request::new(["127.0.0.1"])).expect("a certificate");
    issued.write(&cert, &key).expect("they are written");
    std::fs::write(&ca, [issuer.pem(), trusted.pem()].concat()).expect("it is written");
    sites.at(site).tls(cert, key, ca)
}

/// Certificates admit a joiner only over TLS (V5).
#[test]
fn only_the_holder_of_a_trusted_certificate_joins_without_an_invitation() {
    let sites = secure_sites(2);
    let [ours, theirs] = ["ours", "theirs"].map(|name| Authority::new(name).expect("a CA"));
    let a = started(certified(&sites, 0, &ours, &ours).found(&sites.urls[..1]));
    a.propose(1).wait().expect("it is applied");

    let stranger = impatient(certified(&sites, 1, &theirs, &ours));
    fails(stranger.join(&sites.urls).wait(), "certificate");
    let plain: Vec<_> = sites.urls.iter().map(|url| url.replace("https:", "http:")).collect();
    let unproven = impatient(oarlock_service::Node::<Tally>::at(sites.dir(1), &plain[1]));
    fails(unproven.join(&plain).wait(), "demands TLS");
    assert_eq!(a.handle().cluster().members().len(), 1, "V5");

    let listening = certified(&sites, 1, &ours, &ours).listen(&sites.urls[1]["https://".len()..]);
    assert_eq!(total(&started(listening.join(&sites.urls))), 1);
}

/// Certificates admit a joiner only over TLS (V5).
#[test]
fn certificates_need_https_urls_and_readable_files() {
    let (sites, ca) = (Sites::new(1), Authority::new("ours").expect("a CA"));
    let started = certified(&sites, 0, &ca, &ca).found(&sites.urls).wait();
    assert!(started.is_err(), "V5: it admits every joiner, without TLS");
    fails(started, "must be https://HOST:PORT");
    let mut sites = secure_sites(1);
    sites.urls[0] = sites.urls[0].replace("127.0.0.1", "localhost");
    fails(certified(&sites, 0, &ca, &ca).found(&sites.urls).wait(), "localhost");
    let missing = sites.at::<Tally>(0).tls("no.crt", "no.key", "no.ca");
    fails(missing.found(&sites.urls).wait(), "no.");
}
