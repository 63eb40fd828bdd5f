//! One member for all inputs of a process, and its clients' requests over HTTP/1.
//!
//! Users are enabled, and requests come from one without root. So no input can make the member dial anybody.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::LazyLock;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use oarlock_server::{Member, MemberConfig};
use ring::hmac;
use serde_json::{Value, json};

/// How long to wait for an answer that has to come.
pub(crate) const BOUND: Duration = Duration::from_secs(15);
const SECRET: &[u8] = b"the secret with which the tokens of the fuzz targets are signed";

pub(crate) struct Served {
    address: String,
    /// Of a user that may read and write all keys.
    pub(crate) token: String,
    _member: Member,
}

pub(crate) static SERVED: LazyLock<Served> = LazyLock::new(Served::start);

impl Served {
    fn start() -> Self {
        let mut key = tempfile::NamedTempFile::new().expect("a file");
        key.write_all(SECRET).expect("written");
        let tokens = format!(
            "--auth-token=jwt,sign-method=HS256,ttl=1000h,priv-key={}",
            key.path().display()
        );
        let flags =
            [&tokens, "--unsafe-no-fsync", "--bcrypt-cost=4", "--quota-backend-bytes=50000000"];
        let member = MemberConfig::new().flags(flags).start().expect("starts");
        assert!(member.wait_ready(BOUND));

        let address = member.endpoints()[0].trim_start_matches("http://").to_owned();
        let mut served = Self { address, token: String::new(), _member: member };
        let all_keys = json!({ "permType": "READWRITE", "key": "AA==", "range_end": "AA==" });
        for (path, body) in [
            ("auth/user/add", json!({ "name": "root", "password": "of root" })),
            ("auth/user/grant", json!({ "user": "root", "role": "root" })),
            ("auth/role/add", json!({ "name": "keys" })),
            ("auth/role/grant", json!({ "name": "keys", "perm": all_keys })),
            ("auth/user/add", json!({ "name": "ann", "password": "apple" })),
            ("auth/user/grant", json!({ "user": "ann", "role": "keys" })),
            ("auth/enable", json!({})),
        ] {
            let answer = served.post(path, "", body.to_string().as_bytes(), BOUND);
            assert!(matches!(answer, Some((200, _))), "{path}: {answer:?}");
        }

        let login = br#"{"name":"ann","password":"apple"}"#;
        let (_, answer) = served.post("auth/authenticate", "", login, BOUND).expect("an answer");
        let answer: Value = serde_json::from_str(&answer).expect("JSON");
        answer["token"].as_str().expect("a token").clone_into(&mut served.token);

        let put = served.post("kv/put", &served.token, br#"{"key":"YQ=="}"#, BOUND);
        assert!(matches!(put, Some((200, _))), "no input would reach the store: {put:?}");
        served
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.address).expect("the member listens");
        stream.set_nodelay(true).expect("a socket");
        stream
    }

    /// The status and the body of the answer, if that ends within `wait`.
    pub(crate) fn post(
        &self,
        path: &str,
        token: &str,
        body: &[u8],
        wait: Duration,
    ) -> Option<(u16, String)> {
        // An answer in HTTP/1.0 has no chunks, and ends with its connection.
        let head = format!(
            "POST /v3/{path} HTTP/1.0\r\nHost: 127.0.0.1\r\nAuthorization: {token}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let mut stream = self.connect();
        stream.write_all(&[head.as_bytes(), body].concat()).expect("the member reads");

        let mut answer = Vec::new();
        stream.set_read_timeout(Some(wait)).expect("a socket");
        stream.read_to_end(&mut answer).ok()?;
        let answer = String::from_utf8(answer).expect("an answer is text");
        let (head, body) = answer.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
    }
}

/// A JSON Web Token with the right signature.
pub(crate) fn token(header: &[u8], claims: &[u8]) -> String {
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), message.as_bytes());
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}
