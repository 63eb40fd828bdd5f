//! A client's socket beneath TLS. It raises no SIGPIPE (O61), and its shutdown delivers what was written (S3).

use std::{
    io::{self, IoSlice},
    os::fd::{AsRawFd, RawFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, Sleep, sleep},
};

use super::{Outflow, liveness::unacknowledged};

/// How often a shutdown asks the kernel for its progress.
const LINGER_POLL: Duration = Duration::from_millis(10);
/// How long a shutdown waits without progress.
const LINGER_LIMIT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct ClientStream {
    socket: TcpStream,
    outflow: Arc<Outflow>,
    /// Set once the sending side is closed.
    linger: Option<Linger>,
}

#[derive(Debug)]
struct Linger {
    pause: Pin<Box<Sleep>>,
    /// The bytes that were unacknowledged at the last progress, and its time.
    progress: (u64, Instant),
}

impl ClientStream {
    pub(super) fn new(socket: TcpStream) -> Self {
        Self { outflow: Arc::new(Outflow::new(socket.as_raw_fd())), socket, linger: None }
    }

    pub(super) const fn outflow(&self) -> &Arc<Outflow> {
        &self.outflow
    }

    #[cfg(target_os = "linux")]
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};

        /// The most slices that one call takes (`IOV_MAX`).
        const MAX_SLICES: usize = 1024;

        // tokio's vectored write has no `MSG_NOSIGNAL`.
        let slices = &slices[..slices.len().min(MAX_SLICES)];
        let socket = &self.socket;
        let send = || {
            Ok(sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?)
        };
        loop {
            ready!(socket.poll_write_ready(cx))?;
            match socket.try_io(tokio::io::Interest::WRITABLE, send) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
        }
    }

    /// On macOS, SIGPIPE was switched off for the socket.
    #[cfg(not(target_os = "linux"))]
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    /// Ready when closing the socket loses nothing. A frame that reached a closed socket would reset the connection,
    /// and the kernel would drop what it has yet to send.
    fn poll_delivered(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let mut bytes = [0; 4096];
            let mut discarded = ReadBuf::new(&mut bytes);
            match Pin::new(&mut self.socket).poll_read(cx, &mut discarded) {
                Poll::Ready(Ok(())) if !discarded.filled().is_empty() => {}
                Poll::Ready(_) => return Poll::Ready(()), // the client sends nothing more
                Poll::Pending => break,
            }
        }

        let Some(Linger { pause, progress }) = &mut self.linger else { return Poll::Ready(()) };
        loop {
            // The end of the stream counts as one byte.
            let left = unacknowledged(self.socket.as_raw_fd()).unwrap_or(0).saturating_sub(1);
            let now = Instant::now();
            if left < progress.0 {
                *progress = (left, now);
            }
            if left == 0 || now - progress.1 >= LINGER_LIMIT {
                return Poll::Ready(());
            }

            ready!(pause.as_mut().poll(cx));
            pause.as_mut().reset(now + LINGER_POLL);
        }
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        self.outflow.close();
    }
}

impl AsRawFd for ClientStream {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl AsyncRead for ClientStream {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl AsyncWrite for ClientStream {
    #[inline]
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let sent = ready!(Pin::new(&mut self.socket).poll_write(cx, buf))?;
        self.outflow.add(sent);
        Poll::Ready(Ok(sent))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let sent = ready!(self.poll_send(cx, bufs))?;
        self.outflow.add(sent);
        Poll::Ready(Ok(sent))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(Pin::new(&mut self.socket).poll_shutdown(cx))?;
            let pause = Box::pin(sleep(LINGER_POLL));
            self.linger = Some(Linger { pause, progress: (u64::MAX, Instant::now()) });
        }
        self.poll_delivered(cx).map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
        time::timeout,
    };

    use super::*;
    use crate::guest::adopt;

    const BOUND: Duration = Duration::from_secs(20);

    /// The server's side of a connection, and the client's.
    async fn connection() -> (ClientStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let client =
            TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connects");
        let (server, _) = listener.accept().await.expect("accepted");
        (ClientStream::new(adopt(server).expect("adopted")), client)
    }

    /// Writes until both kernel buffers are full, and returns the number of bytes.
    #[cfg(target_os = "linux")]
    async fn fill(server: &mut ClientStream) -> usize {
        let mut written = 0;
        while let Ok(count) =
            timeout(Duration::from_millis(300), server.write(&[7; 64 << 10])).await
        {
            written += count.expect("open");
        }
        written
    }

    #[tokio::test]
    async fn a_write_to_a_closed_connection_raises_no_signal() {
        let was_raised = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal_hook::consts::SIGPIPE, was_raised.clone())
            .expect("a handler");
        let (mut server, _silent_client) = connection().await;
        timeout(BOUND, server.shutdown()).await.expect("nothing to wait for").expect("closed");

        let error = server.write_vectored(&[IoSlice::new(b"late")]).await.expect_err("closed");
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
        assert!(!was_raised.load(Ordering::SeqCst));
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn a_shutdown_delivers_all_bytes_to_a_client_that_writes_while_it_reads() {
        let (mut server, mut client) = connection().await;
        let written = fill(&mut server).await;
        let closing = tokio::spawn(async move { server.shutdown().await });

        let mut read = 0;
        while read < written {
            sleep(Duration::from_millis(1)).await;
            let _ = client.write_all(b"an update of the window").await; // it may come after the close
            let count = client.read(&mut [0; 64 << 10]).await.expect("S3: no reset");
            assert!(count > 0, "S3: {read} of {written} bytes have arrived");
            read += count;
        }
        timeout(BOUND, closing).await.expect("it ends").expect("no panic").expect("closed");
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn only_bytes_of_answers_count_as_progress() {
        let (mut server, mut client) = connection().await;
        let outflow = Arc::clone(server.outflow());
        fill(&mut server).await;
        assert!(!outflow.has_sent_answers_within(BOUND), "S7: these may be pongs");

        outflow.mark_answers();
        assert!(outflow.has_sent_answers_within(BOUND), "S7");
        assert!(!outflow.has_sent_answers_within(Duration::ZERO), "S7: the client reads nothing");

        drop(server);
        assert!(!outflow.has_sent_answers_within(BOUND), "its descriptor may be another socket's");
        let _ = client.shutdown().await;
    }
}
