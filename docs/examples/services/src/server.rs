//! Serves clients until the node ends. A request is a line of words, and its reply is a line of JSON.

use std::{io, sync::Arc, time::Duration};

use oarlock_raftnode::{NodeEnd, NodeEvent, NodeHandle, Subscription};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};

use crate::reply::{Reply, refused};
use crate::{Fatal, members, metrics::Metrics, operator, start::Started};

/// The longest request, with its newline.
pub const MAX_LINE_BYTES: usize = 64 << 10;
/// How long a stopping leader waits for another member to take over.
const HANDOVER: Duration = Duration::from_secs(3);
/// The pause after a failed `accept`, so that a lack of file descriptors causes no busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The commands of one service.
pub trait Service: Clone + Send + 'static {
    fn handle(&self, words: &[&str]) -> impl Future<Output = Reply> + Send;
}

/// Returns after SIGINT or SIGTERM, when the member is removed, or when its node fails.
pub async fn serve<R: Send + 'static>(
    started: Started<R>,
    service: impl Service,
) -> Result<(), Fatal> {
    let Started { node, metrics, listener } = started;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut ended = node.until_end();
    log::info!("serving clients on {}", listener.local_addr()?);
    let end = loop {
        tokio::select! {
            end = &mut ended => break end?,
            _ = interrupt.recv() => break node.request_shutdown(HANDOVER).await?,
            _ = terminate.recv() => break node.request_shutdown(HANDOVER).await?,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    tokio::spawn(connection(stream, node.clone(), metrics.clone(), service.clone()));
                }
                Err(error) => {
                    log::warn!("cannot accept a client: {error}");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    };
    match end {
        NodeEnd::Failed(error) => Err(error.into()),
        _ => Ok(()),
    }
}

async fn connection<R: Send + 'static>(
    stream: TcpStream,
    node: NodeHandle<R>,
    metrics: Arc<Metrics>,
    service: impl Service,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut line = Vec::new();
        (&mut stream).take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut line).await?;
        if line.is_empty() {
            return Ok(());
        }
        if !line.ends_with(b"\n") {
            return send(&mut stream, Err(refused("the line is too long or cut off"))).await;
        }
        let Ok(line) = str::from_utf8(&line) else {
            send(&mut stream, Err(refused("the line is not UTF-8"))).await?;
            continue;
        };
        let words: Vec<_> = line.split_whitespace().collect();
        let reply = match &words[..] {
            ["node", "events"] => return send_events(stream, node.subscribe()).await,
            ["node", words @ ..] => operator::handle(&node, &metrics, words).await,
            ["member", words @ ..] => members::handle(&node, words).await,
            words => service.handle(words).await,
        };
        send(&mut stream, reply).await?;
    }
}

/// Sends events until the client closes its side or sends more.
async fn send_events(mut stream: BufReader<TcpStream>, mut events: Subscription) -> io::Result<()> {
    loop {
        let event = tokio::select! {
            event = events.recv() => event,
            _ = stream.read_u8() => None,
        };
        let shown = match event {
            Some(NodeEvent::MembersChanged(cluster)) => {
                json!({"MembersChanged": members::list(&cluster)})
            }
            Some(event) => json!(format!("{event:?}")),
            None => return Ok(()),
        };
        send(&mut stream, Ok(shown)).await?;
    }
}

async fn send(stream: &mut BufReader<TcpStream>, reply: Reply) -> io::Result<()> {
    let reply = reply.map_or_else(|failure| json!(failure), |value| json!({"ok": value}));
    stream.write_all(format!("{reply}\n").as_bytes()).await
}
