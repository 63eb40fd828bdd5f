//! A minimal HTTP/1.1 client for servers on 127.0.0.1: one connection for each request, and no proxy.

use crate::{Failure, Outcome};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// An HTTP response.
#[derive(Debug)]
pub struct HttpAnswer {
    /// The status code.
    pub status: u16,
    /// The body, decoded if it came in chunks.
    pub body: String,
}

/// Asks 127.0.0.1:`port` for `path`.
///
/// # Errors
/// If nobody answers within three seconds, or not in HTTP/1.
pub fn http_get(port: u16, path: &str) -> Outcome<HttpAnswer> {
    const BOUND: Duration = Duration::from_secs(10); // only catches a hang
    HttpClient { port, tls: None, timeout: BOUND }.send("GET", path, &[], "")?.complete()
}

/// A client of the server at 127.0.0.1:`port`.
#[derive(Clone, Debug)]
pub(crate) struct HttpClient {
    pub(crate) port: u16,
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// The bound on connecting, and on each read and write.
    pub(crate) timeout: Duration,
}

impl HttpClient {
    /// Sends a request, and reads the head of the response. `headers` are whole lines without their ends.
    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &str,
    ) -> Outcome<Response> {
        let address = SocketAddr::new(HOST, self.port);
        let stream = TcpStream::connect_timeout(&address, self.timeout)?;
        stream.set_read_timeout(Some(self.timeout))?;
        stream.set_write_timeout(Some(self.timeout))?;
        stream.set_nodelay(true)?;
        let mut request =
            format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
        request.extend(headers.iter().flat_map(|header| [header, "\r\n"]));
        if !body.is_empty() {
            request += &format!("Content-Length: {}\r\n", body.len());
        }
        request.extend(["\r\n", body]);
        let response = match &self.tls {
            None => exchange(stream, &request),
            Some(tls) => {
                let connection = ClientConnection::new(Arc::clone(tls), HOST.into())?;
                exchange(StreamOwned::new(connection, stream), &request)
            }
        };
        response.map_err(|why| Failure::new(format!("{address} does not answer {path}: {why}")))
    }
}

fn exchange(mut stream: impl Read + Write + 'static, request: &str) -> Outcome<Response> {
    stream.write_all(request.as_bytes())?;
    stream.flush()?;
    Response::read(BufReader::new(stream))
}

/// A response whose body is read as it arrives.
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: Box<dyn BufRead>,
}

impl Response {
    fn read(mut stream: impl BufRead + 'static) -> Outcome<Self> {
        let first = line(&mut stream)?;
        let status = first.strip_prefix("HTTP/1.").and_then(|rest| rest.split(' ').nth(1));
        let status = status.ok_or_else(|| Failure::new("that is not HTTP/1"))?.parse()?;
        let mut chunked = false;
        loop {
            match line(&mut stream)?.as_str() {
                "" if chunked => {
                    let chunks = Chunks { stream, left: Some(0) };
                    return Ok(Self { status, body: Box::new(BufReader::new(chunks)) });
                }
                "" => return Ok(Self { status, body: Box::new(stream) }),
                header => chunked |= header.eq_ignore_ascii_case("transfer-encoding: chunked"),
            }
        }
    }

    /// Reads the body to its end.
    pub(crate) fn complete(self) -> Outcome<HttpAnswer> {
        let mut body = Vec::new();
        self.body.take(16 << 20).read_to_end(&mut body)?;
        Ok(HttpAnswer { status: self.status, body: String::from_utf8_lossy(&body).into_owned() })
    }
}

/// The next line, without its end.
fn line(stream: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    stream.take(64 << 10).read_line(&mut line)?;
    Ok(line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?.to_owned())
}

/// Decodes `Transfer-Encoding: chunked`.
struct Chunks<R> {
    stream: R,
    /// The unread bytes of the current chunk; `None` after the last chunk.
    left: Option<u64>,
}

impl<R: BufRead> Read for Chunks<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == Some(0) {
            let size = u64::from_str_radix(line(&mut self.stream)?.trim(), 16);
            self.left = Some(size.map_err(io::Error::other)?).filter(|&size| size > 0);
        }
        let Some(left) = &mut self.left else { return Ok(0) };
        let read = self.stream.by_ref().take(*left).read(buffer)?;
        *left -= read as u64;
        if *left == 0 {
            line(&mut self.stream)?;
        } else if read == 0 && !buffer.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(answer: &'static str) -> Option<HttpAnswer> {
        Response::read(answer.as_bytes()).and_then(Response::complete).ok()
    }

    #[test]
    fn a_body_that_ends_before_its_last_chunk_is_no_answer() {
        assert!(parse("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nno").is_none());
        assert!(
            parse("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nno\r\n").is_none()
        );
    }

    #[test]
    fn answers_are_understood() {
        let plain = parse("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").expect("an answer");
        assert_eq!((plain.status, plain.body.as_str()), (200, "ok"));
        let chunked = "HTTP/1.1 503 Busy\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nnot\r\n1\r\n!\r\n0\r\n\r\n";
        let chunked = parse(chunked).expect("an answer");
        assert_eq!((chunked.status, chunked.body.as_str()), (503, "not!"));
        assert!(parse("SSH-2.0-x\r\n\r\n").is_none());
    }

    #[test]
    fn nobody_there_is_a_failure() {
        let port = crate::free_port().expect("one of many");
        http_get(port, "/health").expect_err("nobody listens");
    }
}
