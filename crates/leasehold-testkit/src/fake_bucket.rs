//! An in-memory S3 bucket with the quirks of services that cannot run locally.

use crate::process::TempFolder;
use crate::web::{WebRequest, WebResponse, serve_with};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// Handles a request. It may delegate to [`BucketState::execute`].
type Quirk = Box<dyn FnMut(&mut BucketState, &WebRequest) -> WebResponse + Send>;

/// A fake S3 server with one bucket.
pub struct FakeBucket {
    state: Arc<Mutex<(BucketState, Quirk)>>,
    port: u16,
    folder: TempFolder,
}

/// The contents of the bucket.
#[derive(Default)]
pub struct BucketState {
    /// The objects, by URL path.
    pub objects: BTreeMap<String, FakeObject>,
    writes: u64,
}

/// A stored object.
pub struct FakeObject {
    /// The content.
    pub body: String,
    /// The ETag, without quotes.
    pub etag: String,
    /// When the object was written.
    pub written: Instant,
}

impl FakeBucket {
    /// Starts the server.
    pub fn start() -> FakeBucket {
        let quirk: Quirk = Box::new(BucketState::execute);
        let state = Arc::new(Mutex::new((BucketState::default(), quirk)));
        let shared = Arc::clone(&state);
        let port = serve_with(move |request| {
            let (bucket, quirk) = &mut *shared.lock().unwrap();
            quirk(bucket, request)
        });
        let folder = TempFolder::new();
        let credentials = "[default]\naws_access_key_id = k\naws_secret_access_key = s\n";
        std::fs::write(folder.join("credentials"), credentials).unwrap();
        FakeBucket {
            state,
            port,
            folder,
        }
    }

    /// Replaces the request handler.
    pub fn set_quirk(
        &self,
        quirk: impl FnMut(&mut BucketState, &WebRequest) -> WebResponse + Send + 'static,
    ) {
        self.state.lock().unwrap().1 = Box::new(quirk);
    }

    /// Writes a marker which says that the bucket has conditional writes, but names no form of ETag.
    pub fn put_marker_without_form(&self) {
        let note = "This store replaces an object only if no other client has changed it.\n";
        self.state
            .lock()
            .unwrap()
            .0
            .put("/locks/leasehold/.checked", note);
    }

    /// The URL for Leasehold.
    pub fn url(&self) -> String {
        let port = self.port;
        let credentials = self.folder.join("credentials");
        let credentials = credentials.display();
        format!("s3://locks?endpoint=http://127.0.0.1:{port}&region=x&credentials={credentials}")
    }
}

impl BucketState {
    /// Handles a request as S3 does. Accepts an ETag with or without quotes.
    pub fn execute(&mut self, request: &WebRequest) -> WebResponse {
        let old = self.objects.get(&request.path);
        let header = |name| request.headers.get(name);
        if request.path.contains("list-type") {
            return self.list(&request.path);
        }
        if request.method == "GET" {
            return old.map_or(status(404), |old| (old.response_head(), old.body.clone()));
        }
        let differs = |tag: &String| old.is_none_or(|old| old.etag != tag.trim_matches('"'));
        if header("if-none-match").is_some() && old.is_some()
            || header("if-match").is_some_and(differs)
        {
            return status(412);
        }
        self.put(&request.path, &request.body);
        (self.objects[&request.path].response_head(), String::new())
    }

    fn put(&mut self, path: &str, body: &str) {
        self.writes += 1;
        let body = body.to_owned();
        let etag = format!("e{}", self.writes);
        self.objects.insert(
            path.to_owned(),
            FakeObject {
                body,
                etag,
                written: Instant::now(),
            },
        );
    }

    fn list(&self, query: &str) -> WebResponse {
        let cursor = query
            .split(['?', '&'])
            .find_map(|part| part.strip_prefix("start-after="));
        let cursor = cursor.unwrap_or_default().replace("%2F", "/");
        let keys = self
            .objects
            .iter()
            .map(|(path, object)| (&path["/locks/".len()..], object));
        let rows = keys.filter(|(key, _)| *key > cursor.as_str()).map(|(key, object)| {
            let size = object.body.len();
            let time = "2026-01-01T00:00:00Z";
            format!("<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified></Contents>")
        });
        let rows: String = rows.collect();
        (
            "200 OK".to_owned(),
            format!("<ListBucketResult>{rows}</ListBucketResult>"),
        )
    }
}

impl FakeObject {
    /// This store's clock stands still, so clients must time every lease themselves.
    fn response_head(&self) -> String {
        let time = "Thu, 01 Jan 2026 00:00:00 GMT";
        format!(
            "200 OK\r\nETag: \"{}\"\r\nDate: {time}\r\nLast-Modified: {time}",
            self.etag
        )
    }
}

/// A response without a body.
pub fn status(code: u16) -> WebResponse {
    (format!("{code} -"), String::new())
}
