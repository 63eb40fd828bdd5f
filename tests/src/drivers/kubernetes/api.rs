//! A client of the API server, with objects as JSON. It never repeats a request.

use crate::failure::ensure;
use crate::http::{HttpClient, Response};
use crate::{Failure, HttpAnswer, Outcome};
use oarlock_transport::tls::anonymous_dialler;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// The status with which Kubernetes says that a resource version is too old, and the client has to list again.
pub(super) const GONE: u16 = 410;

/// Longer than the API server's own bound on a request, which is a minute.
const TIMEOUT: Duration = Duration::from_secs(70);

const JSON: &str = "Content-Type: application/json";

/// The resource versions of a collection's objects, by name.
pub(super) type Versions = BTreeMap<String, u64>;

#[derive(Clone, Debug)]
pub(super) struct Api {
    http: HttpClient,
    /// The header with the token.
    authorization: String,
}

impl Api {
    pub(super) fn new(port: u16, ca: &Path, token: &str) -> Outcome<Self> {
        let http = HttpClient { port, tls: Some(anonymous_dialler(Some(ca))?), timeout: TIMEOUT };
        Ok(Self { http, authorization: format!("Authorization: Bearer {token}") })
    }

    /// A `GET` whose status and body are left to the caller.
    pub(super) fn open(&self, path: &str) -> Outcome<Response> {
        self.http.send("GET", path, &[&self.authorization], "")
    }

    pub(super) fn get(&self, path: &str) -> Outcome<Value> {
        object(self.open(path)?)
    }

    pub(super) fn create(&self, collection: &str, new: &Value) -> Outcome<Value> {
        self.write("POST", collection, JSON, new)
    }

    /// Creates an object from YAML. An unknown or repeated field is an error.
    pub(super) fn create_strictly(&self, collection: &str, yaml: &str) -> Outcome<Value> {
        let path = format!("{collection}?fieldValidation=Strict");
        let headers = [self.authorization.as_str(), "Content-Type: application/yaml"];
        object(self.http.send("POST", &path, &headers, yaml)?)
    }

    /// Replaces an object, if it still has the resource version in `new`.
    pub(super) fn update(&self, path: &str, new: &Value) -> Outcome<Value> {
        self.write("PUT", path, JSON, new)
    }

    pub(super) fn patch(&self, path: &str, patch: &Value) -> Outcome<Value> {
        self.write("PATCH", path, "Content-Type: application/merge-patch+json", patch)
    }

    fn write(&self, method: &str, path: &str, content_type: &str, body: &Value) -> Outcome<Value> {
        let headers = [self.authorization.as_str(), content_type];
        object(self.http.send(method, path, &headers, &body.to_string())?)
    }
}

fn object(response: Response) -> Outcome<Value> {
    let HttpAnswer { status, body } = response.complete()?;
    ensure(status < 300, || format!("{status} {}", body.trim()))?;
    Ok(serde_json::from_str(&body)?)
}

pub(super) fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// The resource version of an object or a list, which is a revision of the store.
pub(super) fn version(object: &Value) -> Outcome<u64> {
    let version = object["metadata"]["resourceVersion"].as_str();
    Ok(version.ok_or_else(|| Failure::new(format!("no resource version in {object}")))?.parse()?)
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

pub(super) fn versions<'a>(objects: impl Iterator<Item = &'a Value>) -> Outcome<Versions> {
    objects.map(|object| Ok((name(object).to_owned(), version(object)?))).collect()
}
