//! A connection whose client reads slowly.

use std::time::Duration;

use oarlock_bench_harness::Result;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::client::Client;

/// How often the answers' next bytes are let through.
const PAUSE: Duration = Duration::from_millis(10);

/// Reads all keys again and again, over a connection that lets `rate` bytes a second through. Ends when this is
/// dropped.
pub(crate) struct SlowReader {
    reading: JoinHandle<()>,
    narrow: JoinHandle<()>,
}

impl SlowReader {
    pub(crate) async fn start(url: &str, rate: usize) -> Result<Self> {
        let server = url.trim_start_matches("http://").to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let near = format!("http://{}", listener.local_addr()?);
        let narrow = tokio::spawn(async move {
            if let Ok((client, _)) = listener.accept().await
                && let Ok(server) = TcpStream::connect(server).await
            {
                let (mut answers, mut requests) = server.into_split();
                let (mut asked, mut answered) = client.into_split();
                let forward = tokio::io::copy(&mut asked, &mut requests);
                let back = async {
                    let mut piece = vec![0; rate / (1000 / PAUSE.as_millis() as usize)];
                    let mut pauses = tokio::time::interval(PAUSE);
                    while let Ok(len @ 1..) = answers.read(&mut piece).await {
                        answered.write_all(&piece[..len]).await?;
                        pauses.tick().await;
                    }
                    Ok::<_, std::io::Error>(())
                };
                drop(tokio::join!(forward, back)); // the connection is gone
            }
        });
        let mut client = Client::connect(&near).await?;
        let reading = tokio::spawn(async move { while client.read_all().await.is_ok() {} });
        Ok(Self { reading, narrow })
    }
}

impl Drop for SlowReader {
    fn drop(&mut self) {
        self.reading.abort();
        self.narrow.abort();
    }
}
