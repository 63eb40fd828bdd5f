//! What hand-written clients know from etcd's HTTP/1.

use tokio::{io::AsyncWriteExt, net::TcpStream};

use super::{client::read, *};
use crate::wait::wait_until;

async fn connect(served: &Served, requests: &str) -> TcpStream {
    let mut stream = TcpStream::connect(served.address).await.expect("listens");
    stream.write_all(requests.as_bytes()).await.expect("connected");
    stream
}

async fn until_keys(served: &Served, count: u64) {
    let keys = || served.fake.kv().with(|store| store.size().keys);
    wait_until(&format!("T6: the lock does not have {count} keys"), async || keys() == count).await;
}

#[tokio::test]
async fn repeated_slashes_in_a_path_are_merged() {
    let served = served().await;
    for (method, path, status) in [
        ("GET", "//livez", 200),
        ("GET", "///health?exclude=a//b", 200),
        ("POST", "//v3//maintenance/status", 200),
        ("POST", "http://localhost//v3/maintenance/status", 200),
        ("POST", "//etcdserverpb.Cluster/MemberList", 404),
    ] {
        assert_eq!(request(&served, method, path, "", "").await.status, status, "{path}");
    }
}

#[tokio::test]
async fn a_wait_for_a_lock_that_follows_a_get_ends_with_its_client() {
    let served = served().await;
    let lock = in_base64(r#"{"name":"<l>"}"#);
    assert_eq!(post(&served, "lock/lock", &lock).await.status, 200);

    let length = lock.len();
    let get = "GET /livez HTTP/1.1\r\n\r\n";
    let wait = format!("POST /v3/lock/lock HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{lock}");
    for (first, second) in [(get, &*wait), (&format!("{get}{wait}"), "")] {
        let mut stream = connect(&served, first).await;
        assert_eq!(read(&mut stream).await.status, 200);
        stream.write_all(second.as_bytes()).await.expect("connected");
        until_keys(&served, 2).await;

        stream.shutdown().await.expect("connected");
        until_keys(&served, 1).await;
    }
}

#[tokio::test]
async fn an_error_has_its_code_before_its_message() {
    let text = "etcdserver: key is not provided";
    let refused = post(&served().await, "kv/put", "{}").await;
    assert_eq!(refused.body, format!(r#"{{"error":"{text}","code":3,"message":"{text}"}}"#));
}

#[tokio::test]
async fn the_refusal_of_a_websocket_says_what_to_use() {
    let refused = request(&served().await, "GET", "/v3/watch", "Upgrade: WebSocket\r\n", "").await;
    assert_eq!(refused.status, 405);
    assert!(refused.body.contains("no websockets: send a POST"), "{}", refused.body);
}
