//! A sparse registry on the loopback interface, with a simulated clock. It refuses uploads in the words of crates.io.

use super::Clock;
use super::checksum::sha256;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

pub(super) const TOKEN: &str = "made-up";

/// The clock starts at Thu, 12 Dec 2024 14:00:00 GMT.
const START: Duration = Duration::from_hours(481_670);

/// What the registry does with the uploads of one crate. Minutes count from the start of the clock.
#[derive(Clone, Copy)]
pub(super) enum Fault {
    Refuse,
    DailyLimit,
    RateLimitUntil {
        minute: u64,
    },
    /// Stores the crate but answers with an error, and shows it in the index only later.
    LoseAnswerAndIndexAt {
        minute: u64,
    },
}

#[derive(Default)]
pub(super) struct State {
    pub(super) faults: BTreeMap<&'static str, Fault>,
    /// The name and the status code of every upload, such as `base 200`.
    pub(super) uploads: Vec<String>,
    pub(super) elapsed: Duration,
    crates: BTreeMap<String, Stored>,
}

struct Stored {
    index_entry: Value,
    indexed_at: Duration,
    tarball: Vec<u8>,
}

type Response = (&'static str, Vec<u8>);

pub(super) struct StandIn {
    pub(super) url: String,
    state: Arc<Mutex<State>>,
}

impl StandIn {
    /// Serves until the process ends.
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let registry = Self { url: url.clone(), state: Arc::default() };
        let server = Self { url, state: Arc::clone(&registry.state) };
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let _ = server.serve(&stream); // cargo reports a broken connection
            }
        });
        registry
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread has panicked")
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| {
            let mut fields = head.iter().filter_map(|line| line.split_once(": "));
            fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
        };
        if header("expect").is_some() {
            stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let mut body =
            vec![0; header("content-length").map_or(0, |n| n.parse().expect("a number"))];
        reader.read_exact(&mut body)?;

        let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
        let (status, body) = match path {
            "/index/config.json" => {
                ok(&json!({ "dl": format!("{}/dl", self.url), "api": self.url }))
            }
            "/api/v1/crates/new" if header("authorization") == Some(TOKEN) => {
                self.state().upload(&body)
            }
            _ => self.state().read(path).unwrap_or_else(|| error("404 Not Found", "Not Found")),
        };
        let length = body.len();
        write!(
            stream,
            "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
        )?;
        stream.write_all(&body)
    }
}

impl Clock for StandIn {
    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + START + self.state().elapsed
    }

    fn sleep(&self, duration: Duration) {
        self.state().elapsed += duration;
    }
}

impl State {
    fn read(&self, path: &str) -> Option<Response> {
        match path.split('/').collect::<Vec<_>>()[..] {
            ["", "index", .., name] => {
                let stored = self.crates.get(name)?;
                (stored.indexed_at <= self.elapsed).then(|| ok(&stored.index_entry))
            }
            ["", "dl", name, ..] => Some(("200 OK", self.crates.get(name)?.tarball.clone())),
            _ => None,
        }
    }

    /// `body` is the metadata as JSON and then the tarball, each after its length in four bytes.
    fn upload(&mut self, body: &[u8]) -> Response {
        let (length, rest) = body.split_first_chunk().expect("a length");
        let (metadata, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
        let tarball = &rest[size_of::<u32>()..];
        let metadata: Value = serde_json::from_slice(metadata).expect("JSON");
        let name = metadata["name"].as_str().expect("a name");

        let response = match self.faults.get(name).copied() {
            _ if self.crates.contains_key(name) => {
                error("400 Bad Request", "crate version `0.1.0` is already uploaded")
            }
            Some(Fault::Refuse) => error("503 Service Unavailable", "down for maintenance"),
            Some(Fault::DailyLimit) => error(
                "429 Too Many Requests",
                "You have published too many versions of this crate in the last 24 hours",
            ),
            Some(Fault::RateLimitUntil { minute }) if self.elapsed < minutes(minute) => {
                let detail = format!(
                    "You have published too many new crates in a short period of time. Please try again after \
                     Thu, 12 Dec 2024 {}:{:02}:00 GMT and see the documentation for more details.",
                    14 + minute / 60,
                    minute % 60
                );
                error("429 Too Many Requests", &detail)
            }
            Some(Fault::LoseAnswerAndIndexAt { minute }) => {
                self.store(name, &metadata, tarball, minutes(minute));
                error("502 Bad Gateway", "no answer")
            }
            Some(Fault::RateLimitUntil { .. }) | None => {
                self.store(name, &metadata, tarball, Duration::ZERO);
                ok(&json!({}))
            }
        };

        self.uploads.push(format!("{name} {}", &response.0[..3]));
        response
    }

    fn store(&mut self, name: &str, metadata: &Value, tarball: &[u8], indexed_at: Duration) {
        let mut dependencies = metadata["deps"].clone();
        for dependency in dependencies.as_array_mut().expect("a list") {
            dependency["req"] = dependency["version_req"].take();
        }
        let index_entry = json!({
            "name": name,
            "vers": metadata["vers"],
            "deps": dependencies,
            "features": {},
            "cksum": sha256(tarball),
        });
        let stored = Stored { index_entry, indexed_at, tarball: tarball.to_vec() };
        self.crates.insert(name.to_owned(), stored);
    }
}

pub(super) fn minutes(count: u64) -> Duration {
    Duration::from_secs(60 * count)
}

fn ok(json: &Value) -> Response {
    ("200 OK", json.to_string().into_bytes())
}

fn error(status: &'static str, detail: &str) -> Response {
    (status, json!({ "errors": [{ "detail": detail }] }).to_string().into_bytes())
}
