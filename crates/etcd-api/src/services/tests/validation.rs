//! No method and no path bypasses the validation. The methods are those of the services' descriptors.

use oarlock_etcd_proto::schema::{self, METHODS};

use super::{
    batches::{Connection, ROOMY, framed},
    protocol::gzipped,
    *,
};
use crate::wait::wait_until;
use crate::{
    gateway::{paths::PATHS, tests::client::post},
    services::routes::RANGE_STREAM,
};

#[derive(Clone, Copy, Debug)]
enum Path {
    /// The batch loop for the methods that it takes, and the routes for the others.
    Plain,
    /// Always the routes.
    Compressed,
    Json,
}

/// The name of a message without its package or module. Rust spells `HashKV` as `HashKv`.
fn bare(name: &str) -> String {
    name.trim_end_matches('>').rsplit(['.', ':']).next().unwrap_or(name).to_lowercase()
}

/// Sends a call with one message. Never returns, because some answers have no end.
async fn call(served: &Served, connection: &Connection, method: &schema::Method, path: Path) {
    // The batch loop would leave an empty transaction to the routes.
    let write = RequestOp { request: Some(Op::RequestPut(put("k", "v"))) };
    let txn = TxnRequest { success: vec![write], ..Default::default() };
    let message = if method.path.ends_with("/Txn") { framed(&txn) } else { framed(&()) };
    let _answer = match path {
        Path::Plain => Some(connection.send(method.path, &[], message)),
        Path::Compressed => {
            Some(connection.send(method.path, &[("grpc-encoding", "gzip")], gzipped(&())))
        }
        Path::Json => {
            let (url, _) =
                PATHS.iter().find(|(_, grpc)| *grpc == method.path).expect("a JSON path");
            // The gateway refuses a choice that has none of its fields.
            let first = method.request.fields.first().filter(|_| method.request.is_choice());
            let json = first.map_or_else(String::new, |field| format!("{:?}:{{}}", field.name));
            post(served, url, &format!("{{{json}}}")).await;
            None
        }
    };
    std::future::pending::<()>().await;
}

#[tokio::test]
async fn every_method_is_admitted_with_its_caller_on_every_path() {
    for method in METHODS {
        for path in [Path::Plain, Path::Compressed, Path::Json] {
            if matches!(path, Path::Json) && method.path == RANGE_STREAM {
                continue; // it has no JSON path
            }
            let served = Served::start(ROOMY).await;
            let connection = Connection::open(&served).await;
            let seen = &served.validator.seen;
            seen.lock().clear();

            // A stream is validated when it is opened, and so is its message.
            let expected = 1 + usize::from(method.streams_requests);
            let case = format!("{}, {path:?}", method.path);
            let what = format!("{case}: not admitted");
            tokio::select! {
                () = wait_until(&what, async || seen.lock().len() >= expected) => {}
                () = call(&served, &connection, method, path) => {}
            }

            // What follows are the requests that a handler makes for its caller.
            let seen = seen.lock();
            for (name, _) in &seen[..expected] {
                assert_eq!(bare(name), bare(method.request.name), "{case}: not admitted");
            }
            for (name, address) in seen.iter() {
                let is_client = address.is_some_and(|address| address != served.address);
                assert!(is_client, "{case}: {name} has the caller {address:?}");
            }
        }
    }
}
