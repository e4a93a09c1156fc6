//! Runs the examples on every store, and checks their results.
#![cfg(all(feature = "redis", feature = "sqlite"))]
#![allow(dead_code, reason = "each test calls what an example's main calls")]

#[path = "../../examples/blocking_job.rs"]
mod blocking_job;
#[path = "../../examples/cache_rebuild.rs"]
mod cache_rebuild;
#[path = "../../examples/ci_steps.rs"]
mod ci_steps;
#[path = "../../examples/counter.rs"]
mod counter;
#[path = "../../examples/cron_once.rs"]
mod cron_once;
#[path = "../../examples/downloads.rs"]
mod downloads;
#[path = "../../examples/fenced_write.rs"]
mod fenced_write;
#[path = "../../examples/leader.rs"]
mod leader;
#[path = "../../examples/price_list.rs"]
mod price_list;
#[path = "../../examples/reentrant.rs"]
mod reentrant;
#[path = "../../examples/stock.rs"]
mod stock;
#[path = "../../examples/striped_stock.rs"]
mod striped_stock;
#[path = "../../examples/transfers.rs"]
mod transfers;
#[path = "../../examples/web_orders.rs"]
mod web_orders;

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use leasehold::{Client, Released};
use leasehold_testkit::child;
use rustix::process::{Pid, Signal, kill_process};
use std::env;
use std::future::Future;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tower::ServiceExt;

/// Runs an example on a store of each kind.
fn on_each_store<F: Future<Output = ()>>(example: impl Fn(String) -> F) {
    static STORES: AtomicU32 = AtomicU32::new(0);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(example(format!(
        "memory:example{}",
        STORES.fetch_add(1, Ordering::Relaxed)
    )));
    let file = crate::support::sqlite::open();
    runtime.block_on(example(file.url()));
    let server = crate::support::redis::RedisServer::start();
    runtime.block_on(example(server.url()));
}

#[test]
fn stock_is_not_oversold() {
    on_each_store(async |url| assert_eq!(stock::sell(&url).await.unwrap(), (25, 0), "{url}"));
}

#[test]
fn striped_stock_sells_exactly_and_faster() {
    on_each_store(async |url| {
        // A busy machine may delay either run.
        for tries_left in (0..5).rev() {
            let (sold, unstriped) = striped_stock::sell(&url, 1).await.unwrap();
            assert_eq!(sold, 160, "{url}");
            let (sold, striped) = striped_stock::sell(&url, 16).await.unwrap();
            assert_eq!(sold, 160, "{url}");

            if striped < unstriped {
                return;
            }
            assert!(
                tries_left > 0,
                "{url}: {striped:?} with 16 locks, {unstriped:?} with one"
            );
        }
    });
}

#[test]
fn thousand_cache_misses_cause_one_rebuild() {
    on_each_store(async |url| {
        assert_eq!(cache_rebuild::run(&url).await.unwrap(), (1000, 1), "{url}")
    });
}

#[test]
fn cron_job_runs_on_one_host() {
    on_each_store(async |url| assert_eq!(cron_once::run(&url).await.unwrap(), 1, "{url}"));
}

#[test]
fn database_rejects_write_of_expired_holder() {
    on_each_store(async |url| {
        let (late_wrote, early_wrote, owner) = fenced_write::run(&url).await.unwrap();
        assert_eq!(
            (late_wrote, early_wrote, owner.as_str()),
            (true, false, "late"),
            "{url}"
        );
    });
}

#[test]
fn concurrent_downloads_do_not_exceed_permits() {
    on_each_store(async |url| {
        let (sent, peak) = downloads::run(&url).await.unwrap();
        assert_eq!((sent, peak <= 3), (12, true), "{url}: {peak} at a time");
    });
}

#[test]
fn readers_never_see_partial_write() {
    on_each_store(async |url| {
        assert_eq!(price_list::run(&url).await.unwrap(), 0, "{url}");
    });
}

#[test]
fn transfers_lose_no_money_and_do_not_deadlock() {
    on_each_store(async |url| {
        assert_eq!(transfers::run(&url).await.unwrap(), [0, 0, 0], "{url}");
    });
}

#[test]
fn followers_see_each_new_leader() {
    on_each_store(async |url| {
        let mut leaders = leader::run(&url).await.unwrap();
        leaders.sort();
        assert_eq!(
            leaders,
            [1, 2, 3].map(|n| format!("http://10.0.0.{n}")),
            "{url}"
        );
    });
}

#[test]
fn owner_reenters_lock() {
    on_each_store(async |url| assert!(reentrant::run(&url).await.unwrap(), "{url}"));
}

#[test]
fn blocking_job_keeps_its_lock() {
    on_each_store(async |url| {
        assert_eq!(blocking_job::run(&url).await.unwrap(), (80, true), "{url}");
        let fence = tokio::task::spawn_blocking(move || blocking_job::run_blocking(&url).unwrap())
            .await
            .unwrap();
        assert!(fence > 0);
    });
}

#[test]
fn two_clients_lose_no_increment_of_shared_file() {
    on_each_store(async |url| {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("counter");
        std::fs::write(&file, "0").unwrap();
        let count = || {
            let url = url.clone();
            let file = file.clone();
            let duration = Duration::from_millis(200);
            tokio::task::spawn_blocking(move || counter::increment(&url, &file, duration).unwrap())
        };

        let first = count();
        let second = count();
        let total = first.await.unwrap() + second.await.unwrap();

        assert_eq!(
            std::fs::read_to_string(&file).unwrap(),
            format!("{total}\n"),
            "{url}"
        );
    });
}

#[test]
fn hold_is_passed_between_ci_steps() {
    on_each_store(async |url| {
        let outcome = ci_steps::run(&url).await.unwrap();
        assert_eq!(outcome, (false, true, Released::Released), "{url}");
    });
}

#[test]
fn order_is_paid_once_despite_repeated_requests() {
    on_each_store(async |url| {
        let folder = tempfile::tempdir().unwrap();
        let service = web_orders::service(open_shop(&url, &folder.path().join("shop.db")).await);
        let pay = |order: u64| {
            let request = Request::post(format!("/orders/{order}/pay"))
                .body(Body::empty())
                .unwrap();
            let response = service.clone().oneshot(request);
            async move {
                let response = response.await.unwrap();
                assert_eq!(response.status(), StatusCode::OK);
                to_bytes(response.into_body(), 100).await.unwrap()
            }
        };

        let bodies = futures_util::future::join_all((0..20).map(|n| pay(n % 2))).await;

        assert_eq!(
            bodies.iter().filter(|body| ***body == *b"paid\n").count(),
            2,
            "{url}"
        );
        assert_eq!(
            bodies
                .iter()
                .filter(|body| ***body == *b"paid before\n")
                .count(),
            18,
            "{url}"
        );
    });
}

async fn open_shop(url: &str, database: &Path) -> web_orders::Shop {
    let locks = Client::connect(url).await.unwrap();
    web_orders::Shop::open(locks, database.to_owned()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orders_with_random_disconnects_lose_no_update() {
    let server = crate::support::redis::RedisServer::start();
    let folder = tempfile::tempdir().unwrap();
    let database = folder.path().join("shop.db");
    let mut instances = Vec::new();
    for _ in 0..2 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        instances.push(listener.local_addr().unwrap());
        let service = web_orders::service(open_shop(&server.url(), &database).await);
        tokio::spawn(axum::serve(listener, service).into_future());
    }

    std::thread::scope(|scope| {
        for caller in 0..4 {
            let instances = &instances;
            scope.spawn(move || {
                for order in (caller..500).step_by(4) {
                    disconnect_and_retry(instances, order);
                }
            });
        }
    });

    let totals = "SELECT (SELECT count(*) FROM payment), balance FROM account";
    let connection = rusqlite::Connection::open(&database).unwrap();
    let totals = connection.query_row(totals, [], |row| <(i64, i64)>::try_from(row));
    assert_eq!(totals.unwrap(), (500, 5000));
}

/// Abandons a request after a pseudo-random delay, and repeats it at the other instance.
fn disconnect_and_retry(instances: &[SocketAddr], order: usize) {
    let request =
        format!("POST /orders/{order}/pay HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n");
    let send = |instance: usize| {
        let mut socket = TcpStream::connect(instances[instance % instances.len()]).unwrap();
        socket.write_all(request.as_bytes()).unwrap();
        socket
    };
    let mut hasher = DefaultHasher::new();
    order.hash(&mut hasher);

    let abandoned = send(order);
    std::thread::sleep(Duration::from_micros(hasher.finish() % 20_000));
    drop(abandoned);

    let response = std::io::read_to_string(send(order + 1)).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{order}: {response}");
}

const SERVICE_URL_VAR: &str = "LEASEHOLD_TEST_SERVICE";

/// A web service that takes orders, and also holds the lock of a long job.
#[test]
#[ignore = "the entry point of a child process"]
fn service_process() {
    let Ok(url) = env::var(SERVICE_URL_VAR) else {
        return;
    };

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let locks = Client::connect(&url).await.unwrap();
        let job = locks.mutex("job").unwrap().ttl(Duration::from_hours(1));
        let guard = job.acquire().await.unwrap();
        let folder = tempfile::tempdir().unwrap();
        let shop = web_orders::Shop::open(locks, folder.path().join("shop.db")).unwrap();

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        println!("http://{}", listener.local_addr().unwrap());
        web_orders::serve(listener, shop).await.unwrap();
        // The job never finishes, so its guard does not release the lock.
        std::mem::forget(guard);
    });
}

/// Starts the service. Returns once it has paid an order, and keeps its output open.
fn start_service(url: &str) -> (Child, BufReader<ChildStdout>) {
    let mut service = Command::new(env::current_exe().unwrap());
    service
        .args(child::arguments(module_path!(), "service_process"))
        .args(["--nocapture"])
        .env(SERVICE_URL_VAR, url);
    let mut service = service.stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(service.stdout.take().unwrap());
    let mut line = String::new();
    while !line.contains("http://") {
        line.clear();
        assert!(
            output.read_line(&mut line).unwrap() > 0,
            "the service exited"
        );
    }
    let mut socket = TcpStream::connect(line.trim().rsplit('/').next().unwrap()).unwrap();
    let request = b"POST /orders/1/pay HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n";
    socket.write_all(request).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.ends_with("paid\n"), "{response}");
    (service, output)
}

#[test]
fn service_releases_its_locks_on_sigterm() {
    on_each_store(async |url| {
        if url.starts_with("memory:") {
            return;
        }
        let client = Client::connect(&url).await.unwrap();
        let job = client.mutex("job").unwrap();
        let (mut service, _output) = start_service(&url);
        assert!(job.try_acquire().await.unwrap().is_none(), "{url}");

        kill_process(Pid::from_child(&service), Signal::TERM).unwrap();

        // The service's lease lasts an hour, so only a release can free the lock in time.
        let next = job.acquire_timeout(Duration::from_mins(1)).await.unwrap();
        assert!(next.is_some(), "{url}");
        assert!(service.wait().unwrap().success(), "{url}");
    });
}

#[test]
fn every_example_has_a_test() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");

    let count = std::fs::read_dir(folder).unwrap().count();

    assert_eq!(count, 14, "each example needs a test above");
}
