//! The object storage fixture for the conformance suites, on MinIO.

use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
pub use leasehold_testkit::minio::MinioServer;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

/// Opens an isolated store: a fresh folder on a server that all tests of this process share.
pub fn open() -> impl Store {
    static SERVER: OnceLock<MinioServer> = OnceLock::new();
    static NEXT_FOLDER: AtomicU32 = AtomicU32::new(0);
    let folder = format!("/f{}", NEXT_FOLDER.fetch_add(1, Ordering::Relaxed));
    let server = SERVER.get_or_init(MinioServer::start);
    Fixture {
        url: server.url_at(server.port(), &folder),
        runtime: Runtime::with_thread("s3").unwrap(),
    }
}

struct Fixture {
    url: String,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            engines::open(&self.url, context)
                .await
                .unwrap_or_else(|error| panic!("the server must be reachable: {error:?}"))
        })
    }
}
