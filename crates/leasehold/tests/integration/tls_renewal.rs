//! A running client uses renewed certificate, key and CA files for its next connection.
#![cfg(all(feature = "_simulation", feature = "tls"))]

use crate::support::scenarios::{acquire, open_error, until};
use crate::tls::{self, Certificates};
use leasehold::{Client, ErrorKind};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::minio::MinioServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::process::{Process, free_port};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::tool::Tool;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Creates a CA, and the certificates that it signs for a server and a client.
const SCRIPT: &str = "set -e
    key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    sign='openssl x509 -req -days 2 -CA ca.crt -CAkey ca.key -CAcreateserial -extfile ext'
    echo subjectAltName=DNS:localhost > ext
    openssl req -x509 $key -days 2 -subj /CN=ca -keyout ca.key -out ca.crt
    openssl req $key -subj /CN=localhost -keyout server.key | $sign -out server.crt
    openssl req $key -subj /O=system:masters/CN=app -keyout app.key | $sign -out app.crt";

const CLIENT_FILES: [&str; 3] = ["ca.crt", "app.crt", "app.key"];

/// Two servers that trust different CAs, behind one address. The second stands for the first after
/// a renewal: it rejects the client's old certificate, and the old CA file does not vouch for it.
struct Renewal<S> {
    old: Certificates,
    new: Certificates,
    proxy: Proxy,
    new_port: u16,
    servers: [S; 2],
}

impl<S> Renewal<S> {
    /// `start` returns a server that requires a client certificate, and its port.
    fn start(start: impl Fn(&Certificates) -> (S, u16)) -> Renewal<S> {
        let [old, new] = [(); 2].map(|()| Certificates::from_script(SCRIPT));
        let (old_server, old_port) = start(&old);
        let (new_server, new_port) = start(&new);

        for file in CLIENT_FILES {
            fs::copy(old.path(file), old.path(&format!("live-{file}"))).unwrap();
        }
        Renewal {
            old,
            new,
            proxy: Proxy::for_port(old_port),
            new_port,
            servers: [old_server, new_server],
        }
    }

    /// Returns the path at which the client reads a file.
    fn live(&self, file: &str) -> String {
        self.old.path(&format!("live-{file}"))
    }

    /// Returns the URL `SCHEME://localhost:PORT/PATH` with the client's files.
    fn url(&self, head: &str, path: &str) -> String {
        let [ca, cert, key] = CLIENT_FILES.map(|file| self.live(file));
        let port = self.proxy.port();
        format!("{head}localhost:{port}{path}?ca={ca}&cert={cert}&key={key}")
    }

    fn renew(&self, file: &str) {
        fs::copy(self.new.path(file), self.live(file)).unwrap();
    }

    /// Breaks the client's connections, and waits until it can lock again.
    async fn reconnect(&self, client: &Client, situation: &str) {
        self.proxy.reset_connections();

        let lock = client.mutex(situation).unwrap();
        until(situation, async || {
            let Ok(Some(guard)) = lock.try_acquire().await else {
                return false;
            };
            guard.release().await.is_ok() && self.proxy.connection_count() > 0
        })
        .await;
    }

    /// For a while, the CA file is valid but lacks the server's CA. That is an outage for a client
    /// that has connected, and a mistake for a new one.
    async fn check_incomplete_ca_file(&self, client: &Client, url: &str) {
        self.renew("ca.crt");
        self.proxy.reset_connections();

        until("the certificate error is reported", async || {
            let Err(error) = client.inspect("a").await else {
                return false;
            };
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
            error.to_string().contains("certificate")
        })
        .await;
        assert_eq!(open_error(url).await.0, ErrorKind::Config);

        // With two locks, a client of a SQL database opens a connection that it has not had before.
        let acquire_both = async { tokio::join!(acquire(client, "b"), acquire(client, "c")) };
        let complete_file = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            fs::copy(self.old.path("ca.crt"), self.live("ca.crt")).unwrap();
        };
        let ((first, second), ()) = tokio::join!(acquire_both, complete_file);
        first.release().await.unwrap();
        second.release().await.unwrap();
    }

    async fn check(&self, url: &str) {
        let client = Client::connect(url).await.unwrap();
        acquire(&client, "a").await.release().await.unwrap();

        self.check_incomplete_ca_file(&client, url).await;

        self.renew("app.crt");
        fs::write(self.live("ca.crt"), "").unwrap();
        self.reconnect(&client, "half-renewed files").await;

        self.renew("app.key");
        self.renew("ca.crt");
        self.proxy.redirect_to(self.new_port);
        self.reconnect(&client, "renewed files").await;

        for file in CLIENT_FILES {
            fs::remove_file(self.live(file)).unwrap();
        }
        self.reconnect(&client, "deleted files").await;
    }
}

/// Starts nginx, which adds TLS to the server at `port`. Returns its own port too.
fn start_gateway(certificates: &Certificates, port: u16) -> (Process, u16) {
    Tool::Nginx.require();
    let tls_port = free_port();
    let [certificate, key, folder] =
        ["server.crt", "server.key", ""].map(|file| certificates.path(file));
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {folder};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid {folder}/pid; events {{}}
        http {{ access_log off; {temporary} server {{
            listen 127.0.0.1:{tls_port} ssl; ssl_certificate {certificate}; ssl_certificate_key {key};
            location / {{ proxy_pass http://127.0.0.1:{port}; proxy_set_header Host $http_host; }}
        }} }}"
    );
    let [file, log] = ["nginx.conf", "nginx.log"].map(|file| certificates.path(file));
    fs::write(&file, config).unwrap();

    let nginx = Process::start(Path::new(&log), &["nginx", "-e", "stderr", "-c", &file]);
    leasehold_testkit::process::wait_until("server did not start: nginx", || {
        TcpStream::connect(("127.0.0.1", tls_port)).is_ok()
    });
    (nginx, tls_port)
}

#[tokio::test]
async fn redis_client_uses_renewed_files() {
    let renewal = Renewal::start(|certificates| tls::start_redis_with(certificates, &[]));

    renewal.check(&renewal.url("rediss://", "")).await;
}

#[tokio::test]
async fn pipes_are_read_once() {
    let renewal = Renewal::start(|certificates| tls::start_redis_with(certificates, &[]));
    for file in CLIENT_FILES {
        let pipe = renewal.live(file);
        let text = fs::read(&pipe).unwrap();
        fs::remove_file(&pipe).unwrap();
        assert!(
            Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .unwrap()
                .success()
        );
        std::thread::spawn(move || fs::write(pipe, text).unwrap());
    }

    let client = Client::connect(&renewal.url("rediss://", ""))
        .await
        .unwrap();

    renewal.reconnect(&client, "drained pipes").await;
}

/// OpenSSL 3.0 creates a version 1 certificate if it has no extensions.
#[tokio::test]
async fn certificate_without_extensions_must_match_its_key() {
    let certificates = Certificates::from_script(&SCRIPT.replace(" -extfile ext", ""));
    let [ca, cert, key] = ["ca.crt", "app.crt", "server.key"].map(|file| certificates.path(file));
    let port = free_port();

    let (_, message) = open_error(&format!(
        "rediss://localhost:{port}?ca={ca}&cert={cert}&key={key}"
    ))
    .await;

    assert!(message.contains("does not match its key"), "{message}");
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn postgres_client_uses_renewed_files() {
    let renewal = Renewal::start(|certificates| {
        let server = tls::start_postgres(certificates);
        server.query("CREATE ROLE app LOGIN SUPERUSER");
        server.query(&format!(
            "ALTER SYSTEM SET ssl_ca_file = '{}'",
            certificates.path("ca.crt")
        ));
        server.prepend_hba_rule("hostssl all app all cert");
        let port = server.port();
        (server, port)
    });

    renewal
        .check(&renewal.url("postgres+tls://app@", "/postgres"))
        .await;
}

#[cfg(feature = "mysql")]
fn start_mysql(certificates: &Certificates) -> (MysqlServer, u16) {
    let [key, certificate, ca] =
        ["server.key", "server.crt", "ca.crt"].map(|file| certificates.path(file));
    let server = MysqlServer::start_with(&[
        &format!("--ssl-key={key}"),
        &format!("--ssl-cert={certificate}"),
        &format!("--ssl-ca={ca}"),
    ]);
    server.query("CREATE DATABASE app; CREATE USER app REQUIRE X509; GRANT ALL ON app.* TO app");
    let port = server.port();
    (server, port)
}

#[cfg(feature = "mysql")]
#[tokio::test]
async fn mysql_client_uses_renewed_files() {
    let renewal = Renewal::start(start_mysql);
    let url = renewal.url("mysql+tls://app@", "/app");

    // Only this driver also reads DER.
    let [pem, der] = ["app.crt", "app.der"].map(|file| renewal.old.path(file));
    let mut convert = Command::new("openssl");
    convert.args(["x509", "-outform", "der", "-in", &pem, "-out", &der]);
    assert!(convert.status().unwrap().success());
    Client::connect(&url.replace("live-app.crt", "app.der"))
        .await
        .unwrap();
    let (_, message) = open_error(&url.replace("live-app.key", "missing")).await;
    assert!(message.contains("missing cannot be read"), "{message}");

    renewal.check(&url).await;
}

#[tokio::test]
async fn etcd_client_uses_renewed_files() {
    let renewal = Renewal::start(|certificates| {
        let ca = certificates.path("ca.crt");
        let mut server = EtcdServer::start_with(&["--client-cert-auth", "--trusted-ca-file", &ca]);
        let port = server.serve_tls(
            &certificates.path("server.key"),
            &certificates.path("server.crt"),
        );
        (server, port)
    });

    renewal.check(&renewal.url("etcd+tls://", "")).await;
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
async fn zookeeper_client_uses_renewed_files() {
    let renewal = Renewal::start(|certificates| {
        let [key, certificate, ca, pem] =
            ["server.key", "server.crt", "ca.crt", "both.pem"].map(|file| certificates.path(file));
        fs::write(
            &pem,
            [key, certificate]
                .map(|file| fs::read(file).unwrap())
                .concat(),
        )
        .unwrap();
        // The server takes a file's format from its extension.
        let trusted = certificates.path("ca.pem");
        fs::copy(ca, &trusted).unwrap();
        let port = free_port();
        let server = ZookeeperServer::start_with(&format!(
            "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\nsecureClientPort={port}\nssl.keyStore.location={pem}\nssl.trustStore.location={trusted}"
        ));
        (server, port)
    });
    // A client refuses a server that has fewer transactions than it has seen.
    for _ in 0..30 {
        renewal.servers[1].write("/", "");
    }

    renewal.check(&renewal.url("zookeeper+tls://", "")).await;
}

#[tokio::test]
async fn kubernetes_client_uses_renewed_files() {
    let renewal = Renewal::start(|certificates| {
        let option = |name: &str, file: &str| format!("--{name}={}", certificates.path(file));
        let server = KubeServer::start_with(vec![
            option("client-ca-file", "ca.crt"),
            option("tls-cert-file", "server.crt"),
            option("tls-private-key-file", "server.key"),
        ]);
        let port = server.port();
        (server, port)
    });
    let port = renewal.proxy.port();
    let file = renewal.old.path("kubeconfig");
    let kubeconfig = format!(
        "current-context: c
contexts: [{{name: c, context: {{cluster: c, user: u}}}}]
clusters: [{{name: c, cluster: {{server: 'https://localhost:{port}', certificate-authority: live-ca.crt}}}}]
users: [{{name: u, user: {{client-certificate: live-app.crt, client-key: live-app.key}}}}]"
    );
    fs::write(&file, kubeconfig).unwrap();

    renewal
        .check(&format!("kubernetes:?kubeconfig={file}"))
        .await;
}

#[tokio::test]
async fn objects_client_uses_renewed_ca_file() {
    let server = MinioServer::start();
    let renewal = Renewal::start(|certificates| start_gateway(certificates, server.port()));
    let url = server
        .url_at(renewal.proxy.port(), "")
        .replace("http://127.0.0.1", "https://localhost");

    renewal
        .check(&format!("{url}&ca={}", renewal.live("ca.crt")))
        .await;
}
