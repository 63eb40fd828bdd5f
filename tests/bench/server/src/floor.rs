//! The floor of a read: the `h2` crate alone on one thread, which gives every request the same answer.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_server::pb::{etcdserverpb::RangeResponse, mvccpb::KeyValue};
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderValue, Response, header::CONTENT_TYPE};

use crate::client::Data;

pub(crate) const FLOOR: &str = "h2 alone";

/// Starts the thread, which ends with this process, and returns its URL.
pub(crate) fn start(data: Data) -> Result<String> {
    let kvs = vec![KeyValue { key: data.key(0), value: data.value(0), ..Default::default() }];
    let message = RangeResponse { kvs, count: 1, ..Default::default() }.encode_to_vec();
    let answer = Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let url = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || {
        runtime.block_on(async {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, answer.clone())); // the client reports a connection that breaks
            }
        });
    });
    Ok(url)
}

async fn serve(socket: TcpStream, answer: Bytes) -> Result<()> {
    socket.set_nodelay(true)?;
    let mut connection = h2::server::handshake(socket).await?;
    loop {
        // Takes all calls that have arrived, so that their answers leave in one write.
        let mut calls = Vec::new();
        poll_fn(|cx| {
            loop {
                match connection.poll_accept(cx) {
                    Poll::Ready(Some(call)) => calls.push(call),
                    Poll::Pending if calls.is_empty() => return Poll::Pending,
                    Poll::Pending | Poll::Ready(None) => return Poll::Ready(()),
                }
            }
        })
        .await;
        if calls.is_empty() {
            return Ok(());
        }
        for call in calls {
            let (mut request, mut respond) = call?;
            let body = request.body_mut();
            if let Poll::Ready(Some(data)) = poll_fn(|cx| Poll::Ready(body.poll_data(cx))).await {
                body.flow_control().release_capacity(data?.len())?;
            }
            let mut head = Response::new(());
            head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            let mut stream = respond.send_response(head, false)?;
            stream.send_data(answer.clone(), false)?;
            let ok = (Status::GRPC_STATUS, HeaderValue::from_static("0"));
            stream.send_trailers(HeaderMap::from_iter([ok]))?;
        }
    }
}
