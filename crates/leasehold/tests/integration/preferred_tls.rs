//! A database URL without a TLS option: TLS if the server has it, and no harm if it does not.
#![cfg(all(feature = "tls", feature = "mysql", feature = "postgres"))]

use crate::support::scenarios::{acquire, open_error};
use crate::tls::{Certificates, start_postgres};
use leasehold::{Client, ErrorKind};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::Pooler;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

const PASSWORD: &str = "made-up-for-this-test";

/// Forwards connections to a server, and records what the client sends on each.
struct Wiretap {
    port: u16,
    connections: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Wiretap {
    fn start(server_port: u16) -> Wiretap {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let connections: Arc<Mutex<Vec<Vec<u8>>>> = Arc::default();

        let recorded = Arc::clone(&connections);
        thread::spawn(move || {
            for (index, client) in listener.incoming().flatten().enumerate() {
                recorded.lock().unwrap().push(Vec::new());
                let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else {
                    return;
                };

                let (from, to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
                thread::spawn(move || forward(from, to, |_| {}));
                let recorded = Arc::clone(&recorded);
                thread::spawn(move || {
                    forward(client, server, |sent| {
                        recorded.lock().unwrap()[index].extend(sent);
                    });
                });
            }
        });
        Wiretap { port, connections }
    }

    fn connections(&self) -> Vec<Vec<u8>> {
        self.connections.lock().unwrap().clone()
    }

    /// Returns the number of connections on which `text` was readable.
    fn count(&self, text: &str) -> usize {
        let connections = self.connections();
        let texts = connections.iter().map(|sent| String::from_utf8_lossy(sent));
        texts.filter(|sent| sent.contains(text)).count()
    }

    fn url(&self, scheme: &str, password: &str, database: &str) -> String {
        let port = self.port;
        format!("{scheme}://shopkeeper:{password}@127.0.0.1:{port}/{database}")
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, record: impl Fn(&[u8])) {
    let mut buffer = [0; 4096];
    while let Ok(size @ 1..) = from.read(&mut buffer) {
        record(&buffer[..size]);
        if to.write_all(&buffer[..size]).is_err() {
            break;
        }
    }
    to.shutdown(Shutdown::Write).ok();
}

fn start_mysql(options: &[&str]) -> MysqlServer {
    let server = MysqlServer::start_with(options);
    server.query(&format!(
        "CREATE DATABASE app; CREATE USER shopkeeper IDENTIFIED BY '{PASSWORD}';
         GRANT ALL ON app.* TO shopkeeper"
    ));
    server
}

fn start_mysql_with_tls(certificates: &Certificates, options: &[&str]) -> MysqlServer {
    let key = format!("--ssl-key={}", certificates.path("server.key"));
    let certificate = format!("--ssl-cert={}", certificates.path("server.crt"));
    start_mysql(&[&[&*key, &*certificate], options].concat())
}

#[tokio::test]
async fn mysql_without_tls_gets_a_login_on_every_connection() {
    let server = start_mysql(&["--skip-ssl"]);
    let wiretap = Wiretap::start(server.port());

    let _client = Client::connect(&wiretap.url("mysql", PASSWORD, "app"))
        .await
        .unwrap();

    assert_eq!(wiretap.count("shopkeeper"), wiretap.connections().len());
    assert_eq!(wiretap.count(PASSWORD), 0);
}

#[tokio::test]
async fn mysql_user_with_one_connection_connects() {
    let server = start_mysql(&["--skip-ssl"]);
    server.query("ALTER USER shopkeeper WITH MAX_USER_CONNECTIONS 1");
    let wiretap = Wiretap::start(server.port());

    let client = Client::connect(&wiretap.url("mysql", PASSWORD, "app")).await;

    acquire(&client.unwrap(), "a")
        .await
        .release()
        .await
        .unwrap();
}

#[tokio::test]
async fn mysql_gets_a_wrong_password_only_once() {
    let certificates = Certificates::new();

    for (server, plain_logins) in [
        (start_mysql(&["--skip-ssl"]), 1),
        (start_mysql_with_tls(&certificates, &[]), 0),
    ] {
        let wiretap = Wiretap::start(server.port());

        let (kind, message) = open_error(&wiretap.url("mysql", "wrong", "app")).await;

        assert_eq!(kind, ErrorKind::Permission, "{message}");
        assert_eq!(wiretap.connections().len(), 1);
        assert_eq!(wiretap.count("shopkeeper"), plain_logins);
    }
}

/// The server blocks a host after 100 failed TLS handshakes without a successful login.
#[tokio::test]
async fn repeated_wrong_password_tries_unusable_tls_once() {
    let certificates = Certificates::new();
    let old_cipher = [
        "--tls-version=TLSv1.2",
        "--ssl-cipher=ECDHE-ECDSA-AES128-SHA",
    ];
    let server = start_mysql_with_tls(&certificates, &old_cipher);
    let wiretap = Wiretap::start(server.port());

    for _ in 0..5 {
        let (kind, message) = open_error(&wiretap.url("mysql", "wrong", "app")).await;
        assert_eq!(kind, ErrorKind::Permission, "{message}");
    }

    assert_eq!(wiretap.connections().len(), 6);
    let client = Client::connect(&wiretap.url("mysql", PASSWORD, "app")).await;
    client.unwrap();
}

#[tokio::test]
async fn mysql_with_tls_gets_nothing_in_plain_text() {
    let certificates = Certificates::new();
    let server = start_mysql_with_tls(&certificates, &[]);
    let wiretap = Wiretap::start(server.port());

    for requirement in ["NONE", "SSL"] {
        server.query(&format!("ALTER USER shopkeeper REQUIRE {requirement}"));
        let client = Client::connect(&wiretap.url("mysql", PASSWORD, "app")).await;
        acquire(&client.unwrap(), "a")
            .await
            .release()
            .await
            .unwrap();
    }

    for text in ["shopkeeper", PASSWORD, "leasehold_lock"] {
        assert_eq!(wiretap.count(text), 0, "{text}");
    }
}

#[tokio::test]
async fn pgbouncer_gets_plain_text_only_if_its_rules_reject_tls() {
    let certificates = Certificates::new();
    let server = start_postgres(&certificates);
    server.query("CREATE ROLE shopkeeper LOGIN SUPERUSER");
    let [key, certificate, rules, users] =
        ["server.key", "server.crt", "hba", "users"].map(|file| certificates.path(file));
    std::fs::write(&users, format!("\"shopkeeper\" \"{PASSWORD}\"\n")).unwrap();
    let settings = format!(
        "auth_type = hba\nauth_hba_file = {rules}\nauth_file = {users}\n\
         client_tls_sslmode = allow\nclient_tls_key_file = {key}\nclient_tls_cert_file = {certificate}"
    );

    for (rule, is_plain) in [("hostnossl", true), ("hostssl", false), ("host", false)] {
        std::fs::write(&rules, format!("{rule} all all 127.0.0.1/32 password\n")).unwrap();
        let pooler = Pooler::start_with(&server, &settings);
        let wiretap = Wiretap::start(pooler.port());

        let (_, message) = open_error(&wiretap.url("postgres", "mistyped", "postgres")).await;
        let client = Client::connect(&wiretap.url("postgres", PASSWORD, "postgres")).await;

        acquire(&client.unwrap(), "a")
            .await
            .release()
            .await
            .unwrap();
        assert!(message.contains("password"), "{rule}: {message}");
        assert_eq!(wiretap.count("shopkeeper") > 0, is_plain, "{rule}");
    }
}
