//! The first call after a long idle time checks the open connections to a SQL database.
//!
//! These are unit tests, since that time is only a few seconds in their build.

#[cfg(test)]
mod tests {
    use crate::client::Client;
    use crate::error::ErrorKind;
    use leasehold_testkit::mysql::MysqlServer;
    use leasehold_testkit::postgres::PostgresServer;
    use leasehold_testkit::proxy::Proxy;
    use std::time::Duration;
    use tokio::time::sleep;

    const IDLE_TIME: Duration = Duration::from_secs(8);

    /// Returns a client that has opened several connections, and has then been idle.
    async fn idle_client(url: &str, port: u16, name: &str) -> (Proxy, Client) {
        let proxy = Proxy::for_port(port);
        let url = url.replace(&format!(":{port}/"), &format!(":{}/", proxy.port()));
        let client = Client::connect(&url).await.unwrap();

        let locks = client.lock_all([name, &format!("{name}:2")]).unwrap();
        locks.acquire().await.unwrap().release().await.unwrap();
        sleep(IDLE_TIME).await;
        (proxy, client)
    }

    async fn assert_waking_checks_connections(url: &str, port: u16) {
        let non_blocking = async {
            let (proxy, client) = idle_client(url, port, "a").await;
            proxy.forget_connections();

            let guard = client.mutex("a").unwrap().try_acquire().await;
            assert!(guard.unwrap().is_some());
        };
        let with_timeout = async {
            let (proxy, client) = idle_client(url, port, "b").await;
            proxy.forget_connections();

            let lock = client.mutex("b").unwrap();
            let guard = lock.acquire_timeout(Duration::from_secs(20)).await;
            assert!(guard.unwrap().is_some());
        };
        // If the call outlasted its timeout, the replacement would let it succeed.
        let with_short_timeout = async {
            let (proxy, client) = idle_client(url, port, "f").await;
            proxy.forget_connections();

            let lock = client.mutex("f").unwrap();
            let error = lock.acquire_timeout(Duration::from_millis(200)).await;
            assert_eq!(error.unwrap_err().kind(), ErrorKind::Unavailable);

            let next = lock.acquire_timeout(Duration::from_secs(20)).await;
            assert!(next.unwrap().is_some());
        };
        // A live connection must be kept, since the password may have expired.
        let without_new_login = async {
            let (proxy, client) = idle_client(url, port, "c").await;
            proxy.reject_connections(true);

            let guard = client.mutex("c").unwrap().try_acquire().await;
            assert!(guard.unwrap().is_some());
        };
        let slow_without_new_login = async {
            let (proxy, client) = idle_client(url, port, "e").await;
            proxy.reject_connections(true);
            proxy.black_hole(true);

            let lock = client.mutex("e").unwrap();
            let recovery = async {
                sleep(Duration::from_millis(2300)).await;
                proxy.black_hole(false);
            };
            let (guard, ()) = tokio::join!(lock.acquire_timeout(Duration::from_secs(20)), recovery);
            assert!(guard.unwrap().is_some());
        };
        let closed_while_asleep = async {
            let (proxy, client) = idle_client(url, port, "d").await;
            proxy.reset_connections();
            sleep(Duration::from_millis(1500)).await;

            assert_eq!(proxy.connection_count(), 0);
            client.inspect("d").await.unwrap();
        };

        tokio::join!(
            non_blocking,
            with_timeout,
            with_short_timeout,
            without_new_login,
            slow_without_new_login,
            closed_while_asleep
        );
    }

    #[cfg(feature = "mysql")]
    #[tokio::test]
    async fn waking_replaces_only_dead_mysql_connections() {
        let server = MysqlServer::start();
        server.query("CREATE DATABASE app");

        assert_waking_checks_connections(&server.url("app"), server.port()).await;
    }

    #[cfg(feature = "postgres")]
    #[tokio::test]
    async fn waking_replaces_only_dead_postgres_connections() {
        let server = PostgresServer::start();

        assert_waking_checks_connections(&server.url(), server.port()).await;
    }
}
