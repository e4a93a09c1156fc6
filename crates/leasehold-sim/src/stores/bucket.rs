//! Object storage with the conditional writes of S3.
//!
//! This is the simulated server for the library's real S3 client. It keeps each object under its
//! URL, and rejects a `PUT` with 412 if its `If-Match` or `If-None-Match` does not hold.

use super::{Store, Writes, current_second, ok, status};
use leasehold::simulation::{NetworkRequest, NetworkResponse};
use std::collections::BTreeMap;

pub(super) struct Bucket {
    /// False if responses lack `Last-Modified`.
    has_mtime: bool,
    objects: BTreeMap<String, Object>,
    writes: Writes,
}

struct Object {
    body: Vec<u8>,
    etag: String,
    last_modified: String,
}

impl Bucket {
    pub(super) fn new(has_mtime: bool) -> Bucket {
        Bucket {
            has_mtime,
            objects: BTreeMap::new(),
            writes: Writes::default(),
        }
    }

    fn read(&self, url: &str) -> NetworkResponse {
        let Some(object) = self.objects.get(url) else {
            return status(404);
        };
        let mut headers = vec![
            ("etag", object.etag.clone()),
            ("content-length", object.body.len().to_string()),
        ];
        headers.extend(
            self.has_mtime
                .then(|| ("last-modified", object.last_modified.clone())),
        );
        NetworkResponse {
            headers,
            ..ok(object.body.clone())
        }
    }

    fn write(&mut self, request: &NetworkRequest) -> NetworkResponse {
        let etag = self.objects.get(&request.target).map(|object| &object.etag);
        let is_match = request
            .headers
            .iter()
            .all(|(name, value)| match name.as_str() {
                "if-match" => etag == Some(value),
                "if-none-match" => etag.is_none(),
                _ => true,
            });
        // The client's probes, whose names start with a dot, cause conflicts on purpose.
        if !request.target.contains("/.") {
            self.writes.count(is_match);
        }
        if !is_match {
            return status(412);
        }
        let etag = format!(
            "\"{}-{}\"",
            self.writes.total,
            crate::executor::now().as_nanos()
        );
        let body = request.body.clone();
        let last_modified = current_second().to_rfc2822();
        let object = Object {
            body,
            etag: etag.clone(),
            last_modified,
        };
        self.objects.insert(request.target.clone(), object);
        NetworkResponse {
            headers: vec![("etag", etag)],
            ..status(200)
        }
    }
}

impl Store for Bucket {
    fn execute(&mut self, request: &NetworkRequest) -> NetworkResponse {
        match request.method.as_str() {
            "GET" | "HEAD" => self.read(&request.target),
            "PUT" => self.write(request),
            _ => status(405),
        }
    }

    fn delete_record(&mut self, name: &str) {
        self.objects
            .retain(|url, _| url.rsplit('/').next() != Some(name));
    }

    fn record_text(&self, name: &str) -> String {
        let objects = self
            .objects
            .iter()
            .filter(|(url, _)| url.rsplit('/').next() == Some(name));
        objects
            .map(|(_, object)| String::from_utf8_lossy(&object.body))
            .collect()
    }

    fn writes(&self) -> Writes {
        self.writes
    }
}
