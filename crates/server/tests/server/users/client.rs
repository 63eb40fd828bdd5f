//! A blocking client that calls any method by its name, on any of the server's paths, and never repeats a call.

use std::{
    io::{BufRead, BufReader, Write},
    net::{Ipv4Addr, TcpStream},
    sync::Arc,
};

use axum::http::{HeaderMap, Request};
use bytes::{Buf, Bytes, BytesMut};
use flate2::{Compression, write::GzEncoder};
use h2::client::{ResponseFuture, SendRequest};
use oarlock_etcd_proto::schema::{METHODS, Method};
use oarlock_tests::{Failure, Member, Outcome};
use rustls::{ClientConfig, pki_types::ServerName};
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    runtime::{Builder, Runtime},
    time::timeout,
};
use tonic::{Code, Status};

use super::{BOUND, encoding};

/// A message, or an error as etcd's Go client prints it. That is also the form of a watch's `cancel_reason`.
pub(crate) type Answer = Result<Value, String>;

/// The answer of a stream that has ended without an error.
pub(crate) const ENDED: &str = "the stream has ended";

/// A path through the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Via {
    /// Plain gRPC, on which small calls of `KV` reach the batch loop.
    Grpc,
    /// Compressed gRPC, which always reaches tonic.
    Gzip,
    /// The JSON API, with a connection for each call.
    Json,
}

impl Via {
    pub(crate) const ALL: [Self; 3] = [Self::Grpc, Self::Gzip, Self::Json];
}

#[derive(Clone)]
pub(crate) struct Client {
    runtime: Arc<Runtime>,
    connection: SendRequest<Bytes>,
    port: u16,
    via: Via,
    token: Option<String>,
}

impl Client {
    /// A client without credentials.
    pub(crate) fn of(member: &Member) -> Outcome<Self> {
        Self::at_port(member.flags.client_port)
    }

    pub(super) fn at_port(port: u16) -> Outcome<Self> {
        Self::connect(port, async |socket| Ok(socket))
    }

    /// A client of gRPC over TLS.
    pub(crate) fn with_tls(port: u16, config: &ClientConfig) -> Outcome<Self> {
        let mut config = config.clone();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let name = ServerName::try_from("127.0.0.1")?;
        Self::connect(port, async |socket| Ok(connector.connect(name, socket).await?))
    }

    fn connect<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        port: u16,
        wrap: impl AsyncFnOnce(tokio::net::TcpStream) -> Outcome<S>,
    ) -> Outcome<Self> {
        let runtime = Arc::new(Builder::new_current_thread().enable_all().build()?);
        let connection = runtime.block_on(async {
            let socket = tokio::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
            socket.set_nodelay(true)?;
            let (connection, driver) = h2::client::handshake(wrap(socket).await?).await?;
            tokio::spawn(driver);
            Outcome::Ok(connection)
        })?;
        Ok(Self { runtime, connection, port, via: Via::Grpc, token: None })
    }

    pub(crate) fn via(&self, via: Via) -> Self {
        Self { via, ..self.clone() }
    }

    pub(crate) fn with_token(&self, token: Option<&str>) -> Self {
        Self { token: token.map(str::to_owned), ..self.clone() }
    }

    /// A client of `member` with the same token.
    pub(crate) fn at(&self, member: &Member) -> Outcome<Self> {
        Ok(Self::of(member)?.with_token(self.token.as_deref()))
    }

    pub(crate) fn token(&self) -> &str {
        self.token.as_deref().expect("a client that is logged in")
    }

    /// The first answer to one request. A watch that is refused gives its reason as the error.
    pub(crate) fn call(&self, method: &str, request: Value) -> Answer {
        let answer = self.open(method, &request).next()?;
        answer["cancel_reason"].as_str().map(str::to_owned).map_or(Ok(answer), Err)
    }

    /// A call that has to succeed.
    pub(crate) fn must(&self, method: &str, request: Value) -> Outcome<Value> {
        let failure = |error| Failure::new(format!("{method} {request}: {error}"));
        self.call(method, request.clone()).map_err(failure)
    }

    /// Begins a call with its first request.
    pub(crate) fn open(&self, name: &str, request: &Value) -> Stream {
        let method = METHODS.iter().find(|method| short_name(method) == name).expect(name);
        // As in etcd, `RangeStream` has no JSON path.
        if self.via == Via::Json && name != "RangeStream" {
            let body = encoding::to_json(method.request, request).to_string();
            return Stream { method, transport: Transport::Json(self.post(name, &body)) };
        }

        let mut head = Request::post(format!("http://127.0.0.1{}", method.path))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if self.via == Via::Gzip {
            head = head.header("grpc-encoding", "gzip");
        }
        if let Some(token) = &self.token {
            head = head.header("token", token);
        }
        let head = head.body(()).expect("valid headers");

        let opened = self.runtime.block_on(self.connection.clone().ready());
        let transport = match opened.and_then(|mut it| it.send_request(head, false)) {
            Ok((head, requests)) => Transport::Grpc(Box::new(Grpc {
                client: self.clone(),
                requests,
                head: Some(head),
                body: None,
                received: BytesMut::new(),
            })),
            Err(error) => Transport::Failed(error.to_string()),
        };

        let mut stream = Stream { method, transport };
        stream.send(request);
        stream
    }

    /// Sends any text to a method of the JSON API. Returns the body of the answer, which HTTP/1.0 keeps free of chunks.
    pub(crate) fn post(&self, method: &str, body: &str) -> BufReader<TcpStream> {
        let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).expect("a server");
        socket.set_read_timeout(Some(BOUND)).expect("not zero");
        let token = self.token.iter().map(|token| format!("Authorization: {token}\r\n"));
        let request = format!(
            "POST /v3/{} HTTP/1.0\r\nHost: 127.0.0.1\r\n{}Content-Length: {}\r\n\r\n{body}",
            json_path(method),
            token.collect::<String>(),
            body.len()
        );
        socket.write_all(request.as_bytes()).expect("the server reads");
        let mut answer = BufReader::new(socket);
        (&mut answer).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).for_each(drop);
        answer
    }
}

/// A method's name without its service.
pub(super) fn short_name(method: &Method) -> &'static str {
    method.path.rsplit('/').next().unwrap_or_default()
}

/// A call in progress.
pub(crate) struct Stream {
    method: &'static Method,
    transport: Transport,
}

enum Transport {
    Grpc(Box<Grpc>),
    Json(BufReader<TcpStream>),
    Failed(String),
}

struct Grpc {
    client: Client,
    requests: h2::SendStream<Bytes>,
    head: Option<ResponseFuture>,
    body: Option<h2::RecvStream>,
    received: BytesMut,
}

impl Stream {
    /// Sends a further request over gRPC. It leaves when the next answer is awaited, which also shows a failure.
    pub(crate) fn send(&mut self, request: &Value) {
        let Transport::Grpc(grpc) = &mut self.transport else { return };
        let mut message = encoding::to_protobuf(self.method.request, request);
        let is_packed = grpc.client.via == Via::Gzip;
        if is_packed {
            let mut packer = GzEncoder::new(Vec::new(), Compression::none());
            packer.write_all(&message).expect("in memory");
            message = packer.finish().expect("in memory");
        }
        let length = (message.len() as u32).to_be_bytes();
        let frame = [&[u8::from(is_packed)][..], &length, &message].concat();
        let _ = grpc.requests.send_data(frame.into(), !self.method.streams_requests);
    }

    /// Waits for the next answer.
    pub(crate) fn next(&mut self) -> Answer {
        let Method { answer, streams_answers, .. } = *self.method;
        match &mut self.transport {
            Transport::Failed(error) => Err(error.clone()),
            Transport::Grpc(grpc) => {
                let runtime = Arc::clone(&grpc.client.runtime);
                let message = runtime.block_on(async { timeout(BOUND, grpc.next()).await });
                Ok(encoding::from_protobuf(answer, &message.map_err(|it| it.to_string())??))
            }
            Transport::Json(body) => {
                let next = serde_json::Deserializer::from_reader(body).into_iter::<Value>().next();
                let object = next.ok_or(ENDED)?.map_err(|error| error.to_string())?;
                let (message, error, code) = if streams_answers {
                    (&object["result"], &object["error"], "grpc_code")
                } else {
                    (&object, &object, "code")
                };
                match (error[code].as_i64(), error["message"].as_str()) {
                    (Some(code), Some(text)) => Err(printed(Code::from_i32(code as i32), text)),
                    _ => Ok(encoding::from_json(answer, message)),
                }
            }
        }
    }
}

impl Grpc {
    async fn next(&mut self) -> Result<Bytes, String> {
        let text = |error: h2::Error| error.to_string();
        if let Some(head) = self.head.take() {
            let (head, body) = head.await.map_err(text)?.into_parts();
            if head.headers.contains_key("grpc-status") {
                return Err(end(&head.headers));
            }
            self.body = Some(body);
        }
        let body = self.body.as_mut().ok_or(ENDED)?;
        loop {
            let length = self.received.get(1..5).map(|mut length| length.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.received.len() >= 5 + length) {
                return Ok(self.received.split_to(5 + length).split_off(5).freeze());
            }
            let Some(data) = body.data().await.transpose().map_err(text)? else {
                return Err(end(&body.trailers().await.map_err(text)?.unwrap_or_default()));
            };
            body.flow_control().release_capacity(data.len()).map_err(text)?;
            self.received.extend(data);
        }
    }
}

fn end(trailers: &HeaderMap) -> String {
    let status = Status::from_header_map(trailers).filter(|status| status.code() != Code::Ok);
    status.map_or_else(|| ENDED.to_owned(), |status| printed(status.code(), status.message()))
}

pub(super) fn printed(code: Code, text: &str) -> String {
    format!("rpc error: code = {code:?} desc = {text}")
}

/// The path of a method below `/v3/`, from etcd's `.proto` files.
fn json_path(method: &str) -> String {
    let lower = method.to_lowercase();
    let folder = match method {
        "Compact" => return "kv/compaction".to_owned(),
        "MoveLeader" => return "maintenance/transfer-leadership".to_owned(),
        "UserChangePassword" => return "auth/user/changepw".to_owned(),
        "Watch" => return lower,
        "Range" | "Put" | "DeleteRange" | "Txn" => "kv",
        "Lock" | "Unlock" => "lock",
        "Campaign" | "Proclaim" | "Leader" | "Observe" | "Resign" => "election",
        "Authenticate" => "auth",
        _ => "maintenance",
    };
    let prefixes = [
        ("lease", "lease"),
        ("member", "cluster/member"),
        ("user", "auth/user"),
        ("role", "auth/role"),
        ("auth", "auth"),
    ];
    let prefixed = prefixes.iter().find_map(|(prefix, folder)| {
        let verb = lower.strip_prefix(prefix)?;
        Some(format!("{folder}/{}", verb.trim_end_matches("role").trim_end_matches("permission")))
    });
    prefixed.filter(|_| folder == "maintenance").unwrap_or_else(|| format!("{folder}/{lower}"))
}
