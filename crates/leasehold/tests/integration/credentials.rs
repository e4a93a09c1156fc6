//! A password or a user that is rotated while one client holds a lock and another waits for it.

use crate::support::databases::Database;
use crate::support::scenarios::until;
use leasehold::{Client, Credentials, ErrorKind, Released};
use leasehold_testkit::proxy::Proxy;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Needs percent-encoding in a URL, as an IAM token does.
const NEW_PASSWORD: &str = "new/?=%40";

/// `rotate` changes the password of `url`'s user from `right` to [`NEW_PASSWORD`], and closes all
/// connections. The credentials provider gets the new password only later.
async fn assert_survives_rotation(url: &str, rotate: impl FnOnce()) {
    let password = Arc::new(Mutex::new("right"));
    let connect = async || {
        let password = Arc::clone(&password);
        let provider = move || Ok(Credentials::password(*password.lock().unwrap()));
        Client::builder()
            .credentials(provider)
            .connect(url)
            .await
            .unwrap()
    };
    let holder = connect().await;
    let waiter = connect().await;
    let lock = |client: &Client| client.mutex("a").unwrap().ttl(Duration::from_mins(1));
    let guard = lock(&holder).acquire().await.unwrap();
    let waiter_lock = lock(&waiter);
    let waiting = tokio::spawn(async move { waiter_lock.acquire().await });
    let waiters = async || holder.inspect("a").await.map(|lock| lock.waiters.len());
    until("the waiter queues", async || waiters().await == Ok(1)).await;

    rotate();
    tokio::time::sleep(Duration::from_millis(700)).await;
    if let Err(error) = waiter.inspect("a").await {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
    }
    *password.lock().unwrap() = NEW_PASSWORD;

    until("the holder reconnects", async || waiters().await.is_ok()).await;
    until("the waiter reconnects", async || {
        waiter.inspect("a").await.is_ok()
    })
    .await;
    assert_eq!(guard.release().await.unwrap(), Released::Released);
    waiting.await.unwrap().unwrap().release().await.unwrap();
}

#[cfg(feature = "redis")]
mod redis {
    use super::*;
    use leasehold_testkit::redis::RedisServer;

    fn start_server() -> RedisServer {
        let server = RedisServer::start();
        server.query::<()>(&["ACL", "SETUSER", "app", "on", ">right", "~*", "&*", "+@all"]);
        server
    }

    fn rotate(server: &RedisServer) {
        server.query::<()>(&[
            "ACL",
            "SETUSER",
            "app",
            "resetpass",
            &format!(">{NEW_PASSWORD}"),
        ]);
        server.query::<()>(&["CLIENT", "KILL", "USER", "app"]);
    }

    #[tokio::test]
    async fn locks_on_one_server_survive_rotation() {
        let server = start_server();
        let url = format!("redis://app@127.0.0.1:{}", server.port());
        assert_survives_rotation(&url, || rotate(&server)).await;
    }

    #[tokio::test]
    async fn redlock_locks_survive_rotation() {
        let servers = [start_server(), start_server(), start_server()];
        let hosts = servers
            .each_ref()
            .map(|server| format!("127.0.0.1:{}", server.port()))
            .join(",");
        let url = format!("redlock://app@{hosts}");
        assert_survives_rotation(&url, || servers.iter().for_each(rotate)).await;
    }

    #[tokio::test]
    async fn connect_fails_on_provider_error_or_wrong_password() {
        let server = start_server();
        let url = format!("redis://127.0.0.1:{}", server.port());

        let failing = Client::builder().credentials(|| Err("the vault is sealed".into()));
        let error = failing.connect(&url).await.unwrap_err();
        assert!(
            format!("{error:?}").ends_with("the vault is sealed"),
            "{error:?}"
        );
        let wrong = Client::builder().credentials(|| Ok(Credentials::password("x").user("app")));
        assert_eq!(
            wrong.connect(&url).await.unwrap_err().kind(),
            ErrorKind::Permission
        );
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn postgres_locks_survive_rotation() {
    let server = leasehold_testkit::postgres::PostgresServer::start();
    server.query("CREATE ROLE app LOGIN SUPERUSER PASSWORD 'right'");
    // SCRAM takes seconds in a debug build on a busy machine.
    server.prepend_hba_rule("host all app 127.0.0.1/32 password");
    let proxy = Proxy::for_port(server.port());
    let url = format!("postgres://app@127.0.0.1:{}/postgres", proxy.port());
    let rotate = || {
        server.query(&format!("ALTER ROLE app PASSWORD '{NEW_PASSWORD}'"));
        proxy.reset_connections();
    };
    assert_survives_rotation(&url, rotate).await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
async fn mysql_locks_survive_rotation() {
    let server = leasehold_testkit::mysql::MysqlServer::start();
    server.query("CREATE DATABASE app; CREATE USER app IDENTIFIED BY 'right'");
    server.query("GRANT ALL ON app.* TO app");
    let proxy = Proxy::for_port(server.port());
    assert_survives_rotation(
        &format!("mysql://app@127.0.0.1:{}/app", proxy.port()),
        || {
            server.query(&format!("ALTER USER app IDENTIFIED BY '{NEW_PASSWORD}'"));
            proxy.reset_connections();
        },
    )
    .await;
}

/// Connects as `blue`, and lets the next connection log in as `green`.
async fn rotate_user(database: &Database) -> (Proxy, Client) {
    let (proxy, url) = database.proxy();
    let user = Arc::new(Mutex::new("blue"));
    let current = Arc::clone(&user);
    let provider = move || Ok(Credentials::password("").user(*current.lock().unwrap()));
    let builder = Client::builder().credentials(provider);
    let client = builder.connect(&url).await.unwrap();

    // Connections within 250 ms share one call of the provider.
    *user.lock().unwrap() = "green";
    tokio::time::sleep(Duration::from_millis(300)).await;
    (proxy, client)
}

/// Runs the SQL that the error of `green` asks for.
async fn assert_printed_grant_helps(database: &Database) {
    let (proxy, client) = rotate_user(database).await;
    proxy.reset_connections();

    let mut grant = None;
    until("the new user is denied", async || {
        let error = client.inspect("a").await.err();
        let message = error.map(|error| error.to_string()).unwrap_or_default();
        grant = message.split_once("runs:\n").map(|(_, sql)| sql.to_owned());
        grant.is_some()
    })
    .await;
    let grant = grant.unwrap();
    assert!(
        grant.contains("green") && !grant.contains("blue"),
        "{grant}"
    );

    database.query(&grant);
    assert_locks_work(&client).await;
}

async fn assert_locks_work(client: &Client) {
    let lock = client.mutex("a").unwrap();
    until("the new user gets a lock", async || {
        matches!(lock.try_acquire().await, Ok(Some(_)))
    })
    .await;
}

fn postgres_with_two_users() -> Database {
    let database = Database::postgres();
    database
        .query("CREATE USER blue; CREATE USER green; GRANT CREATE ON DATABASE postgres TO blue");
    database
}

#[tokio::test]
async fn postgres_grant_names_the_rotated_user() {
    assert_printed_grant_helps(&postgres_with_two_users()).await;
}

#[tokio::test]
async fn mysql_grant_names_the_rotated_user() {
    let database = Database::mysql();
    database.query("CREATE USER blue, green; GRANT ALL ON app.* TO blue");
    database.query("CREATE TABLE app.orders (id int); GRANT SELECT ON app.orders TO green");

    assert_printed_grant_helps(&database).await;
}

#[tokio::test]
async fn postgres_users_share_the_tables_as_the_manual_says() {
    let database = postgres_with_two_users();
    let (proxy, client) = rotate_user(&database).await;
    let manual = include_str!("../../../../docs/stores/connecting.md");
    let (_, section) = manual.split_once("### Alternating users").unwrap();
    let (_, block) = section.split_once("```sql").unwrap();
    let (sql, _) = block.split_once("```").unwrap();

    database.query(&format!("CREATE ROLE shop; {sql}"));
    database.query("REVOKE ALL ON DATABASE postgres FROM blue; DROP USER blue");
    proxy.reset_connections();

    assert_locks_work(&client).await;
}

/// etcd needs no new connection: it invalidates the user's tokens.
#[cfg(feature = "etcd")]
#[tokio::test]
async fn etcd_locks_survive_rotation() {
    let server = leasehold_testkit::etcd::EtcdServer::start_with(&["--bcrypt-cost=4"]);
    server.enable_auth("leasehold/");
    assert_survives_rotation(&format!("etcd://app@127.0.0.1:{}", server.port()), || {
        let script = format!(
            "echo '{NEW_PASSWORD}' | etcdctl --endpoints 127.0.0.1:{} --user root:secret user passwd app --interactive=false",
            server.port()
        );
        let mut shell = std::process::Command::new("sh");
        let output = shell.args(["-c", &script]).env("ETCDCTL_API", "3").output().unwrap();
        assert!(output.status.success(), "{output:?}");
    })
    .await;
}

/// ZooKeeper has no users: the ACL of each node names a password.
#[cfg(feature = "zookeeper")]
#[tokio::test]
async fn zookeeper_holder_keeps_node_access_after_rotation() {
    let server = leasehold_testkit::zookeeper::ZookeeperServer::start();
    let proxy = Proxy::for_port(server.port());
    let password = Arc::new(Mutex::new("right"));
    let current = Arc::clone(&password);
    let calls = Arc::new(Mutex::new(Vec::new()));
    let supplied = Arc::clone(&calls);
    let builder = Client::builder().credentials(move || {
        let password = *current.lock().unwrap();
        supplied.lock().unwrap().push(password);
        Ok(Credentials::password(password))
    });
    let client = builder
        .connect(&format!("zookeeper://app@127.0.0.1:{}", proxy.port()))
        .await;
    let client = client.unwrap();
    let lock = client.mutex("a").unwrap().ttl(Duration::from_mins(1));
    let guard = lock.acquire().await.unwrap();

    *password.lock().unwrap() = NEW_PASSWORD;
    until("the new password is used", async || {
        proxy.reset_connections();
        calls.lock().unwrap().contains(&NEW_PASSWORD)
    })
    .await;

    until("the holder reconnects", async || {
        client.inspect("a").await.is_ok()
    })
    .await;
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}
