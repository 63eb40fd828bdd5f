use super::*;
use crate::users::tokens::unix_time;

const TTL: Duration = Duration::from_mins(5);

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/jwt").join(name)
}

/// An empty name stands for no file.
pub(crate) fn load(method: &str, private: &str, public: &str) -> Result<Jwt, JwtError> {
    let [private, public] = [private, public].map(|name| (!name.is_empty()).then(|| golden(name)));
    Jwt::load(method, private.as_deref(), public.as_deref(), TTL)
}

fn user_of(jwt: &Jwt, token: &str) -> Option<Identity> {
    jwt.verify(token.as_bytes(), unix_time()).ok().map(|session| session.identity)
}

fn ada() -> Identity {
    Identity::from_parts("ada", 7)
}

fn valid_claims() -> Value {
    json!({ "username": "ada", "revision": 7, "exp": unix_time().as_secs() + 300 })
}

fn signed(method: &str, key: &SigningKey, claims: &Value) -> String {
    encode(&json!({ "alg": method }), claims, key).expect("random numbers")
}

#[test]
fn the_tokens_of_etcd_are_accepted_with_each_method() {
    let lines = fs::read_to_string(golden("etcd-tokens.txt")).expect("checked in");
    assert_eq!(lines.lines().count(), 11);
    for line in lines.lines() {
        let [method, key, token] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let jwt = load(method, &format!("{key}.key"), "").expect(method);
        assert_eq!(user_of(&jwt, token).expect(method).parts().0, "root");
        let own = jwt.sign(&ada(), unix_time()).expect(method);
        assert_eq!(user_of(&jwt, &own), Some(ada()), "{method}");

        let (own_message, _) = own.rsplit_once('.').expect("three parts");
        let (_, other_signature) = token.rsplit_once('.').expect("three parts");
        let forged = format!("{own_message}.{other_signature}");
        assert_eq!(user_of(&jwt, &forged), None, "{method}: a wrong signature passes");
    }
}

#[test]
fn keys_are_read_in_each_form_and_a_public_one_only_verifies() {
    for (method, private, public) in [
        ("RS256", "rsa.key", "rsa.pub"),
        ("RS256", "rsa-pkcs1.key", "rsa-pkcs1.pub"),
        ("PS512", "rsa.key", "rsa.crt"),
        ("ES256", "p256.key", "p256.pub"),
        ("ES256", "p256-sec1.key", "p256.pub"),
        ("ES384", "p384-sec1.key", "p384.pub"),
        ("EdDSA", "ed25519.key", "ed25519.pub"),
    ] {
        let token = load(method, private, public).expect(private).sign(&ada(), unix_time());
        let verifier = load(method, "", public).expect(public);
        assert_eq!(user_of(&verifier, &token.expect(private)), Some(ada()), "{public}");
        assert_eq!(verifier.sign(&ada(), unix_time()), Err(Error::VerifyOnly));
    }
}

#[test]
fn methods_and_keys_that_cannot_work_are_refused_by_name() {
    for (method, private, public, reason) in [
        ("ES512", "p256.key", "", "\"ES512\" is not served"),
        ("none", "hmac.key", "", "\"none\" is not served"),
        ("RS256", "", "", "priv-key is missing"),
        ("HS256", "", "rsa.pub", "priv-key is missing"),
        ("RS256", "absent.key", "", "cannot read"),
        ("RS256", "hmac.key", "", "hmac.key has no private key"),
        ("RS256", "p256.key", "", "needs RSA with 2048"),
        ("RS256", "rsa-1024.pem", "", "has no private key"),
        ("RS256", "", "rsa-1024.pem", "has no public key"),
        ("RS256", "", "rsa.key", "has no public key"),
        ("RS256", "rsa-1024.pem", "", "2048, 3072 or 4096 bits"),
        ("RS256", "", "rsa-1024.pem", "2048 to 8192 bits"),
        ("RS256", "rsa-exponent-3.key", "", "needs a public exponent from 65537"),
        ("PS256", "rsa-3-primes.key", "", "only two primes"),
        ("RS256", "hmac.key", "", "needs PEM"),
        ("RS256", "", "hmac.key", "needs PEM"),
        ("RS256", "rsa.crt", "", "give this file as pub-key"),
        ("RS256", "", "rsa.key", "give this file as priv-key"),
        ("ES256", "p256-encrypted.key", "", "without a passphrase"),
        ("ES256", "p256-sec1-encrypted.key", "", "without a passphrase"),
        ("ES384", "p256-sec1.key", "", "needs ECDSA with P-384"),
        ("ES256", "", "p384.pub", "needs ECDSA with P-256"),
        ("EdDSA", "", "p256.pub", "needs Ed25519"),
        ("EdDSA", "ed25519.key", "ed25519-other.pub", "not the public half"),
    ] {
        let error = load(method, private, public).expect_err(reason);
        assert!(error.to_string().contains(reason), "{error}");
        assert!(!format!("{error} {error:?}").contains("for tests"), "{error}");
    }

    let shown = format!("{:?}", load("HS256", "hmac.key", "").expect("a secret"));
    assert_eq!(shown, "Jwt { method: \"HS256\", ttl: 300s, .. }");
}

/// etcd before 3.5.8 panicked without `username` or `revision`.
#[test]
fn a_token_needs_a_name_a_revision_and_an_end_in_the_future() {
    let jwt = load("HS256", "hmac.key", "").expect("a secret");
    let key = jwt.0.signing.as_ref().expect("it signs");
    let user_with = |claims: &Value| user_of(&jwt, &signed("HS256", key, claims));
    assert_eq!(user_with(&valid_claims()), Some(ada()));

    for claim in ["username", "revision", "exp"] {
        for value in [None, Some(json!(null)), Some(json!(-1)), Some(json!([]))] {
            let mut claims = valid_claims();
            let fields = claims.as_object_mut().expect("an object");
            fields.remove(claim);
            fields.extend(value.map(|value| (claim.to_owned(), value)));
            assert_eq!(user_with(&claims), None, "{claims}");
        }
    }

    let now = unix_time().as_secs();
    for (claim, time) in [("exp", now), ("nbf", now + 100)] {
        let mut claims = valid_claims();
        claims[claim] = time.into();
        assert_eq!(user_with(&claims), None, "{claims}");
    }
    for exp in [now as f64 + 300.5, 1e300] {
        assert_eq!(
            user_with(&json!({ "username": "ada", "revision": 7, "exp": exp })),
            Some(ada()),
            "{exp}"
        );
    }

    let server = json!({ "username": "", "revision": u64::MAX, "exp": now + 300 });
    assert_eq!(user_with(&server), None, "a token names the server");
}

#[test]
fn a_token_cannot_choose_its_method() {
    let jwt = load("RS256", "rsa.key", "").expect("a key");
    let (key, claims) = (jwt.0.signing.as_ref().expect("it signs"), valid_claims());
    assert_eq!(user_of(&jwt, &signed("RS256", key, &claims)), Some(ada()));
    assert_eq!(user_of(&jwt, &signed("RS384", key, &claims)), None);

    let VerifyingKey::Public(public) = &jwt.0.verifying else { panic!("a secret") };
    for secret in [public.as_ref(), &fs::read(golden("rsa.pub")).expect("checked in")] {
        let key = SigningKey::Hmac(ring::hmac::Key::new(ring::hmac::HMAC_SHA256, secret));
        assert_eq!(user_of(&jwt, &signed("HS256", &key, &claims)), None);
        assert_eq!(user_of(&jwt, &signed("RS256", &key, &claims)), None);
    }
    for method in ["none", "None", "RS256"] {
        let parts = [json!({ "alg": method }), claims.clone()];
        let [header, claims] = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        assert_eq!(user_of(&jwt, &format!("{header}.{claims}.")), None, "{method}");
    }
    for garbage in ["", ".", "..", "a.b.c", "é.é.é"] {
        assert_eq!(user_of(&jwt, garbage), None);
    }
}

#[test]
fn a_refused_token_has_its_cause() {
    let [jwt, other] = ["ed25519.key", "hmac.key"].map(|key| load("HS256", key, "").expect(key));
    let (key, now) = (jwt.0.signing.as_ref().expect("it signs"), unix_time());
    let with = |claim: &str, value: Value| {
        let mut claims = valid_claims();
        claims[claim] = value;
        signed("HS256", key, &claims)
    };
    let critical = encode(&json!({ "alg": "HS256", "crit": ["x"] }), &valid_claims(), key);

    for (token, cause) in [
        ("AAAAAAAAAAAAAAAA.1".to_owned(), TokenFault::NoJwt),
        (signed("HS384", key, &valid_claims()), TokenFault::OtherMethod),
        (critical.expect("random numbers"), TokenFault::OtherMethod),
        (other.sign(&ada(), now).expect("it signs"), TokenFault::Signature),
        (with("revision", json!("7")), TokenFault::Claims),
        (with("exp", json!(1)), TokenFault::Expired),
        (with("nbf", json!(now.as_secs() + 100)), TokenFault::NotYetValid),
    ] {
        assert_eq!(jwt.verify(token.as_bytes(), now).err(), Some(cause));
    }
}

#[test]
fn a_secret_that_others_can_know_is_named() {
    let weakness =
        |method, file: &[u8]| keys::weakness(Method::named(method).expect("served"), file);
    let file = |name| fs::read(golden(name)).expect("checked in");
    for (method, secret, words) in [
        ("HS256", vec![b'\n'], "too short"),
        ("HS256", vec![b' '; 40], "too short"),
        ("HS512", vec![7; 63], "take 64"),
        ("HS256", file("rsa.pub"), "public key"),
        ("HS256", file("rsa.crt"), "public key"),
    ] {
        assert!(weakness(method, &secret).is_some_and(|it| it.contains(words)), "{words}");
    }
    for (method, secret) in [("HS256", vec![7; 32]), ("HS256", file("rsa.key")), ("RS256", vec![7])]
    {
        assert_eq!(weakness(method, &secret), None);
    }
}
