//! Chains of certificates that `Authority` does not make: limits of issuers (C8, C9), and revocations (C7).

use std::assert_matches;

use oarlock_tls::Role;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, date_time_ymd,
};

use super::*;

const UNFIT: Result<(), &str> = Err("certificate_unfit_ca");
const REVOKED: Result<(), &str> = Err("certificate_revoked");

/// A certificate for `localhost`, with its key.
struct Cert {
    params: CertificateParams,
    key: KeyPair,
    pem: String,
}

type Change = fn(&mut CertificateParams);

fn leaf(name: &str, issuer: Option<&Cert>, change: impl FnOnce(&mut CertificateParams)) -> Cert {
    let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a host");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(fastrand::u64(1..).into());
    change(&mut params);
    let key = KeyPair::generate().expect("made");
    let signed = match issuer {
        Some(issuer) => params.signed_by(&key, &Issuer::from_params(&issuer.params, &issuer.key)),
        None => params.self_signed(&key),
    };
    Cert { pem: signed.expect("signed").pem(), params, key }
}

fn ca(name: &str, issuer: Option<&Cert>, change: impl FnOnce(&mut CertificateParams)) -> Cert {
    leaf(name, issuer, |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(params);
    })
}

fn plain(_: &mut CertificateParams) {}

fn expired(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2001, 1, 1);
}

fn only_signs_data(params: &mut CertificateParams) {
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
}

fn only_serves(params: &mut CertificateParams) {
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
}

impl Cert {
    /// A revocation list, whose issuer is written as `change` leaves it.
    fn list(&self, revoked: &[&Self], change: Change) -> String {
        let mut params = self.params.clone();
        change(&mut params);
        let entry = |cert: &&Self| RevokedCertParams {
            serial_number: cert.params.serial_number.clone().expect("it has one"),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2020, 2, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = list.signed_by(&Issuer::from_params(&params, &self.key));
        signed.and_then(|list| list.pem()).expect("signed")
    }
}

impl Setup {
    fn file(&self, text: &str) -> PathBuf {
        let path = self.path(&fastrand::u64(..).to_string());
        fs::write(&path, text).expect("written");
        path
    }

    fn bundle(&self, all: &[&Cert]) -> PathBuf {
        self.file(&all.iter().map(|cert| &*cert.pem).collect::<String>())
    }

    fn showing(&self, chain: &[&Cert]) -> TlsOptions {
        TlsOptions::new(self.bundle(chain), self.file(&chain[0].key.serialize_pem()))
    }

    fn trusting(&self, trusted: &[&Cert]) -> TlsOptions {
        self.showing(&[&leaf("judge", None, plain)]).trusted_ca(self.bundle(trusted))
    }

    /// The label with which `judge` refuses the chain. It is the same on accepted and on dialled connections.
    #[track_caller]
    fn verdict(&self, judge: &TlsOptions, chain: &[&Cert]) -> Result<(), &'static str> {
        let (accepted, dialled) = self.verdicts(judge, chain);
        assert_eq!(accepted, dialled);
        accepted.map_err(|fault| fault.label())
    }

    fn verdicts(
        &self,
        judge: &TlsOptions,
        chain: &[&Cert],
    ) -> (Result<(), HandshakeFault>, Result<(), HandshakeFault>) {
        let (judge, other) = (load(judge.clone()), load(self.showing(chain).trust_anybody()));
        (connect(&judge, &other, "localhost").0.map(drop), connect(&other, &judge, "localhost").1)
    }
}

#[test]
fn more_cas_can_be_trusted_than_a_handshake_can_name() {
    let setup = Setup::new();
    let cas = Vec::from_iter((0..400).map(|number| ca(&format!("{number:0200}"), None, plain)));
    let judge = setup.trusting(&Vec::from_iter(&cas));

    assert_eq!(setup.verdict(&judge, &[&leaf("client", cas.last(), plain)]), Ok(()));
    let foreign = ca("foreign", None, plain);
    assert!(setup.verdict(&judge, &[&leaf("client", Some(&foreign), plain)]).is_err());
}

/// webpki gives up after 100 signatures.
#[test]
fn any_number_of_trusted_cas_can_have_the_same_name() {
    let setup = Setup::new();
    let names_its_key: Change = |it| it.use_authority_key_identifier_extension = true;
    let cas = Vec::from_iter((0..150).map(|_| ca("etcd-ca", None, plain)));
    let last = cas.last();
    let [client, revoked] = [(); 2].map(|()| leaf("client", last, names_its_key));
    let middle = ca("middle", last, names_its_key);
    let below = leaf("client", Some(&middle), names_its_key);

    let list = cas[149].list(&[&revoked], plain);
    let judge = setup.trusting(&Vec::from_iter(&cas)).revoked(setup.file(&list));
    assert_eq!(setup.verdict(&judge, &[&client]), Ok(()));
    assert_eq!(setup.verdict(&judge, &[&below, &middle]), Ok(()));
    assert_eq!(setup.verdict(&judge, &[&revoked]), REVOKED);
}

#[test]
fn a_key_id_neither_proves_nor_denies_an_issuer() {
    let setup = Setup::new();
    let names_its_key: Change = |it| it.use_authority_key_identifier_extension = true;
    let same_id: Change = |it| it.key_identifier_method = KeyIdMethod::PreSpecified(vec![1]);
    let [first, second, foreign] = [(); 3].map(|()| ca("root", None, same_id));
    let mut renumbered = ca("root", None, plain);
    same_id(&mut renumbered.params);
    let revoked = leaf("client", Some(&second), names_its_key);

    let list =
        second.list(&[&revoked], |it| it.distinguished_name.push(DnType::CommonName, "other"));
    let others = [(); 4].map(|()| ca("root", None, plain));
    let trusted = Vec::from_iter(others.iter().chain([&first, &second, &renumbered]));
    let judge = setup.trusting(&trusted).revoked(setup.file(&list));
    let issued_by = |issuer| setup.verdict(&judge, &[&leaf("client", Some(issuer), names_its_key)]);
    assert_eq!([&first, &second, &renumbered].map(issued_by), [Ok(()); 3]);
    assert!(issued_by(&foreign).is_err());
    assert_eq!(setup.verdict(&judge, &[&revoked]), REVOKED);
}

#[test]
fn a_trusted_certificate_issues_only_within_its_limits() {
    let setup = Setup::new();
    let good = ca("good", None, plain);
    let cases: [(&str, Change); 6] = [
        ("expired on 2001-", expired),
        ("is valid only from 4000-", |it| it.not_before = date_time_ymd(4000, 1, 1)),
        ("is not a CA", |it| it.is_ca = IsCa::ExplicitNoCa),
        ("is not a CA", |it| it.is_ca = IsCa::NoCa),
        ("without keyCertSign", only_signs_data),
        ("an extended key usage without", |it| {
            it.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning];
        }),
    ];

    for (cause, change) in cases {
        let issuer = ca("limited", None, change);
        let (judge, issued) =
            (setup.trusting(&[&issuer, &good]), leaf("one", Some(&issuer), plain));
        let (accepted, dialled) = setup.verdicts(&judge, &[&issued]);
        for fault in [accepted, dialled] {
            let text = fault.expect_err("an unfit issuer counts").to_string();
            assert!(text.contains("CN=limited") && text.contains(cause), "{text}");
        }

        assert_eq!(setup.verdict(&judge, &[&leaf("two", Some(&good), plain)]), Ok(()), "{cause}");
        assert_eq!(setup.verdict(&judge.ignore_ca_limits(true), &[&issued]), Ok(()), "{cause}");
    }

    let for_servers = ca("servers", None, only_serves);
    let issued = leaf("one", Some(&for_servers), plain);
    let (accepted, dialled) = setup.verdicts(&setup.trusting(&[&for_servers]), &[&issued]);
    assert_eq!((accepted.map_err(|fault| fault.label()), dialled), (UNFIT, Ok(())));
}

#[test]
fn path_length_and_key_usage_bind_a_chain() {
    let setup = Setup::new();
    let root = ca("root", None, |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)));
    let judge = setup.trusting(&[&root]);
    let first = ca("first", Some(&root), plain);
    assert_eq!(setup.verdict(&judge, &[&leaf("one", Some(&first), plain), &first, &root]), Ok(()));
    let second = ca("second", Some(&first), plain);
    let deep = leaf("deep", Some(&second), plain);
    assert_eq!(setup.verdict(&judge, &[&deep, &second, &first]), UNFIT, "the path is too long");
    let signer = ca("signer", Some(&root), only_signs_data);
    assert_eq!(setup.verdict(&judge, &[&leaf("two", Some(&signer), plain), &signer]), UNFIT);
}

#[test]
fn a_renewed_certificate_of_a_ca_counts_beside_the_expired_one() {
    let setup = Setup::new();
    let old = ca("root", None, expired);
    let mut params = old.params.clone();
    params.not_after = date_time_ymd(4000, 1, 1);
    let renewed = params.self_signed(&old.key).expect("signed").pem();
    let issued = leaf("one", Some(&old), plain);
    for both in [old.pem.clone() + &renewed, renewed.clone() + &old.pem] {
        let judge = setup.trusting(&[&old]).trusted_ca(setup.file(&both));
        assert_eq!(setup.verdict(&judge, &[&issued]), Ok(()));
    }
}

#[test]
fn a_pinned_certificate_is_accepted_as_itself_within_its_limits() {
    let setup = Setup::new();
    let stranger = ca("stranger", None, plain);
    let (own, for_all) = (leaf("own", None, plain), ca("for all", None, plain));
    let (issued, old) = (leaf("issued", Some(&stranger), plain), ca("old", None, expired));
    let server = leaf("server", None, only_serves);
    let judge = setup.trusting(&[&own, &for_all, &issued, &old, &server]);
    for pinned in [&own, &for_all, &issued] {
        assert_eq!(setup.verdict(&judge, &[pinned]), Ok(()));
    }
    assert_eq!(setup.verdict(&judge, &[&old]), Err("certificate_expired"), "a pin has dates");
    assert_eq!(setup.verdicts(&judge, &[&server]), (Err(HandshakeFault::WrongPurpose), Ok(())));
    let twin = leaf("issued", Some(&stranger), plain);
    assert_eq!(setup.verdict(&judge, &[&twin]), Err("certificate_unknown_ca"));
    let shown = load(setup.showing(&[&own]).trust_anybody());
    let dialled = connect(&shown, &load(judge.clone()), "elsewhere").1;
    assert_eq!(dialled.map_err(|fault| fault.label()), Err("certificate_wrong_host"));

    let lists = stranger.list(&[&issued], plain) + &for_all.list(&[&for_all], plain);
    let judge = judge.revoked(setup.file(&lists));
    assert_eq!(setup.verdict(&judge, &[&issued]), REVOKED);
    assert_eq!(setup.verdict(&judge, &[&for_all]), REVOKED);
}

#[test]
fn any_extended_key_usage_allows_both_directions() {
    let setup = Setup::new();
    let any: Change = |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
    let root = ca("root", None, any);
    assert_eq!(setup.verdict(&setup.trusting(&[&root]), &[&leaf("one", Some(&root), any)]), Ok(()));
}

#[test]
fn a_list_counts_however_it_spells_its_ca() {
    let setup = Setup::new();
    let root = ca("Root", None, |it| it.distinguished_name.push(DnType::OrganizationName, "Org"));
    let middle = ca("Root", Some(&root), plain);
    let spellings: [Change; 3] = [
        plain,
        |it| {
            let name = DnValue::PrintableString("root".try_into().expect("printable"));
            it.distinguished_name.push(DnType::CommonName, name);
        },
        |it| it.distinguished_name.push(DnType::LocalityName, "only in the list"),
    ];

    for issuer in [&root, &middle] {
        let [good, revoked] = ["good", "revoked"].map(|name| leaf(name, Some(issuer), plain));
        for spelling in spellings {
            // An earlier list of the same CA hides nothing.
            let lists = issuer.list(&[], plain) + &issuer.list(&[&revoked], spelling);
            let judge = setup.trusting(&[&root]).revoked(setup.file(&lists));
            assert_eq!(setup.verdict(&judge, &[&revoked, &middle]), REVOKED, "the list is ignored");
            assert_eq!(setup.verdict(&judge, &[&good, &middle]), Ok(()));
        }
    }
}

#[test]
fn a_revoked_ca_issues_nothing_although_it_is_trusted() {
    let setup = Setup::new();
    let root = ca("root", None, plain);
    let first = ca("first", Some(&root), plain);
    let second = ca("second", Some(&first), plain);
    let [of_root, of_first, of_second] =
        [&root, &first, &second].map(|it| leaf("one", Some(it), plain));
    let list = setup.file(&root.list(&[&first], plain));
    let judge = |trusted: &[&Cert]| setup.trusting(trusted).revoked(&list).ignore_ca_limits(true);

    for trusted in [&[&root, &first][..], &[&first], &[&root]] {
        assert_eq!(
            setup.verdict(&judge(trusted), &[&of_first, &first]),
            REVOKED,
            "its CA is revoked"
        );
    }

    let all = judge(&[&of_second, &second, &first, &root]);
    assert_eq!(setup.verdict(&all, &[&leaf("two", Some(&second), plain)]), REVOKED);
    assert_eq!(setup.verdict(&all, &[&of_second]), REVOKED);
    assert_eq!(setup.verdict(&all, &[&of_root]), Ok(()));
}

#[test]
fn a_revocation_counts_above_a_trusted_certificate_and_for_one_that_only_looks_like_a_root() {
    let setup = Setup::new();
    let root = ca("root", None, plain);
    let (first, rollover) = (ca("first", Some(&root), plain), ca("root", Some(&root), plain));
    let (second, pin) = (ca("second", Some(&first), plain), leaf("pin", None, plain));
    let [of_first, of_second, of_rollover, of_pin] =
        [&first, &second, &rollover, &pin].map(|it| leaf("one", Some(it), plain));
    let list = setup.file(&(root.list(&[&first, &rollover], plain) + &pin.list(&[&pin], plain)));
    for (trusted, chain) in [
        (&[&root, &of_first][..], &[&of_first, &first][..]),
        (&[&root, &second], &[&of_second, &second, &first]),
        (&[&rollover], &[&of_rollover]),
        (&[&pin], &[&of_pin]),
    ] {
        let judge = setup.trusting(trusted).revoked(&list).ignore_ca_limits(true);
        assert_eq!(setup.verdict(&judge, chain), REVOKED);
    }
}

#[test]
fn a_ca_with_a_new_key_keeps_its_clients_and_its_revocations() {
    let setup = Setup::new();
    let (old, new) = (ca("root", None, plain), ca("root", None, plain));
    let [of_old, of_new, revoked] = [&old, &new, &old].map(|it| leaf("one", Some(it), plain));
    let lists = old.list(&[], plain) + &new.list(&[&revoked], plain);
    let judge = setup.trusting(&[&old, &new]).revoked(setup.file(&lists));
    assert_eq!(setup.verdict(&judge, &[&of_old]), Ok(()));
    assert_eq!(setup.verdict(&judge, &[&of_new]), Ok(()));
    assert_eq!(setup.verdict(&judge, &[&revoked]), REVOKED);
}

#[test]
fn a_serial_number_is_revoked_only_for_its_ca() {
    let setup = Setup::new();
    let first: Change = |it| it.serial_number = Some(1.into());
    let (one, two) = (ca("one", None, first), ca("two", None, first));
    let (revoked, other) = (leaf("a", Some(&one), first), leaf("b", Some(&two), first));
    let judge = setup.trusting(&[&one, &two]).revoked(setup.file(&one.list(&[&revoked], plain)));
    assert_eq!(setup.verdict(&judge, &[&revoked]), REVOKED);
    assert_eq!(setup.verdict(&judge, &[&other]), Ok(()));
    assert_eq!(setup.verdict(&judge, &[&leaf("c", Some(&one), plain)]), Ok(()));
    let middle = ca("middle", Some(&two), first);
    let judge = judge.trusted_ca(setup.bundle(&[&middle]));
    let issued = leaf("d", Some(&middle), plain);
    assert_eq!(setup.verdict(&judge, &[&issued]), Ok(()), "the list of a stranger counts");
}

#[test]
fn an_own_chain_that_fails_the_limits_is_refused() {
    let setup = Setup::new();
    let (old, good) = (ca("old", None, expired), ca("good", None, plain));
    let (of_old, of_good) = (leaf("one", Some(&old), plain), leaf("two", Some(&good), plain));
    let member = |own: &Cert| setup.showing(&[own]).trusted_ca(setup.bundle(&[&old, &good]));
    let start = |options: TlsOptions| load(options).check_own(Role::Member { hosts: Vec::new() });
    let error = start(member(&of_old)).expect_err("it starts, and is cut off");
    let text = error.to_string();
    assert!(text.contains("expired on 2001-"), "{text}");
    start(member(&of_old).ignore_ca_limits(true)).expect("as before");

    let (cert, key) = (setup.bundle(&[&of_old]), setup.file(&of_old.key.serialize_pem()));
    let error = start(member(&of_good).dialler(&cert, key)).expect_err("it could not dial");
    assert_matches!(error, TlsError::Refused { path, .. } if path == cert);
    let list = setup.file(&good.list(&[&of_good], plain));
    start(member(&of_good).revoked(list)).expect_err("revoked");
    start(member(&leaf("elsewhere", None, plain))).expect("its peers may trust it");

    load(member(&of_old)).check_own(Role::Server).expect_err("its CA has expired");
    let servers = ca("servers", None, only_serves);
    let server = setup.showing(&[&leaf("one", Some(&servers), plain)]);
    let server = load(server.trusted_ca(setup.bundle(&[&servers])));
    server.check_own(Role::Server).expect("it never dials");
}
