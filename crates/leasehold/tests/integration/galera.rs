//! A Galera cluster, whose nodes all accept writes and may lag behind each other.

use leasehold::Client;
use leasehold::diagnose::{Finding, Severity, diagnose};
use leasehold_testkit::galera::GaleraCluster;
use leasehold_testkit::sqlx::{Connection, Executor, MySqlConnection};
use std::sync::LazyLock;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, MutexGuard};

/// Starting a cluster is slow, so the tests take turns with one.
static CLUSTER: LazyLock<Mutex<GaleraCluster>> =
    LazyLock::new(|| Mutex::new(GaleraCluster::start(2)));

async fn cluster_with_database(name: &str) -> MutexGuard<'static, GaleraCluster> {
    let cluster = CLUSTER.lock().await;
    cluster.node(0).query(&format!("CREATE DATABASE {name}"));
    Client::connect(&cluster.node(0).url(name)).await.unwrap();

    let await_table = format!("SET wsrep_sync_wait = 15; SHOW TABLES FROM {name}");
    cluster.node(1).query(&await_table);
    cluster
}

#[tokio::test]
async fn lagging_node_never_shows_a_held_lock_as_free() {
    let cluster = cluster_with_database("lag").await;
    let holder = Client::connect(&cluster.node(0).url("lag")).await.unwrap();
    let reader = Client::connect(&cluster.node(1).url("lag")).await.unwrap();
    let mut backup = MySqlConnection::connect(&cluster.node(1).url("lag"))
        .await
        .unwrap();
    // The node applies no writes until this connection closes.
    backup.execute("FLUSH TABLES WITH READ LOCK").await.unwrap();

    let _guard = holder.mutex("a").unwrap().acquire().await.unwrap();
    let during_lag = reader.inspect("a").await;
    backup.close().await.unwrap();

    assert!(!during_lag.is_ok_and(|lock| lock.holders.is_empty()));
    let reader = Client::connect(&cluster.node(1).url("lag")).await.unwrap();
    assert_eq!(reader.inspect("a").await.unwrap().holders.len(), 1);
}

#[tokio::test]
async fn server_does_not_retry_writes_by_itself() {
    let cluster = cluster_with_database("retry").await;
    let node = cluster.node(0);
    node.query(
        "USE retry; CREATE TABLE settings (id serial PRIMARY KEY, retries int);
         CREATE TRIGGER spy AFTER INSERT ON leasehold_lock FOR EACH ROW
           INSERT INTO settings (retries) VALUES (@@wsrep_retry_autocommit)",
    );

    let client = Client::connect(&node.url("retry")).await.unwrap();
    let _guard = client.mutex("a").unwrap().acquire().await.unwrap();

    assert_eq!(node.query("SELECT @@global.wsrep_retry_autocommit"), ["1"]);
    assert_eq!(
        node.query("SELECT DISTINCT retries FROM retry.settings"),
        ["0"]
    );
}

/// Returns a port whose connections go to these ports in turn.
async fn start_balancer(ports: [u16; 2]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own_port = listener.local_addr().unwrap().port();

    tokio::spawn(async move {
        for port in ports.into_iter().cycle() {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut node = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut node).await },
            );
        }
    });
    own_port
}

async fn cluster_finding(url: &str) -> Finding {
    let findings = diagnose(url, None).await.unwrap();
    let mut findings = findings.into_iter();
    findings
        .find(|finding| finding.id == "mysql.cluster")
        .unwrap()
}

#[tokio::test]
async fn doctor_names_the_cluster_and_warns_about_a_balancer() {
    let cluster = cluster_with_database("locks").await;
    let port = start_balancer([0, 1].map(|index| cluster.node(index).port())).await;

    let direct = cluster_finding(&cluster.node(0).url("locks")).await;
    let balanced = cluster_finding(&format!("mysql://root@127.0.0.1:{port}/locks")).await;

    assert_eq!(direct.severity, Severity::Note);
    assert!(
        format!("{direct:?}").contains("Galera cluster"),
        "{direct:?}"
    );
    assert_eq!(balanced.severity, Severity::Warning);
    assert!(format!("{balanced:?}").contains("2 nodes"), "{balanced:?}");
}
