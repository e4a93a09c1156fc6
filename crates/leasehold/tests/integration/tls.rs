//! Every network store over TLS: a client accepts only a server that it can verify.
#![cfg(feature = "tls")]

use crate::support::redis::RedisServer;
use crate::support::scenarios::{acquire, open_error};
use leasehold::{Client, ErrorKind};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::process::TempFolder;
use leasehold_testkit::process::free_port;
use leasehold_testkit::tool::Tool;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::process::Command;

/// A private certificate authority, and a key pair for `localhost`.
pub struct Certificates(TempFolder);

impl Certificates {
    pub fn new() -> Certificates {
        Certificates::from_script(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=ca -keyout ca.key -out ca.crt \
            && openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout server.key -out server.csr \
            && printf 'subjectAltName=DNS:localhost' > ext \
            && openssl x509 -req -days 2 -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -extfile ext -out server.crt",
        )
    }

    pub fn from_script(script: &str) -> Certificates {
        Tool::Openssl.require();
        let folder = TempFolder::new();
        let output = Command::new("sh")
            .args(["-c", script])
            .current_dir(&*folder)
            .output()
            .expect("there is a shell");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Certificates(folder)
    }

    pub fn path(&self, file: &str) -> String {
        self.0.join(file).display().to_string()
    }
}

/// Checks that a lock works at `url`, which names `localhost` and ends with the option `ca`, that
/// an unverifiable server is rejected, and that each opt-out disables only its own check.
async fn check_verification(url: &str) {
    let client = Client::connect(url)
        .await
        .unwrap_or_else(|error| panic!("{url}: {error:?}"));
    acquire(&client, "a").await.release().await.unwrap();

    let without_ca = url.split_once(['?', '&']).unwrap().0;
    let wrong_host = url.replace("localhost", "127.0.0.1");
    for url in [without_ca, &wrong_host] {
        let (kind, message) = open_error(url).await;
        assert!(
            kind == ErrorKind::Config && message.contains("certificate"),
            "{url}: {kind:?}: {message}"
        );
    }

    let (kind, message) = open_error(&format!("{without_ca}?ssl_check_hostname=false")).await;
    assert!(
        kind == ErrorKind::Config && message.contains("certificate"),
        "{message}"
    );
    let unverifiable = without_ca.replace("localhost", "127.0.0.1");
    for url in [
        format!("{wrong_host}&ssl_check_hostname=false"),
        format!("{unverifiable}?ssl_cert_reqs=none"),
    ] {
        let client = Client::connect(&url)
            .await
            .unwrap_or_else(|error| panic!("{url}: {error:?}"));
        assert!(client.warnings()[0].contains("is not verified"), "{url}");
    }
}

/// Returns a server and its TLS port. By default, the server requires a client certificate.
pub fn start_redis_with(certificates: &Certificates, extra_args: &[&str]) -> (RedisServer, u16) {
    let port = free_port();
    let [key, certificate, ca] =
        ["server.key", "server.crt", "ca.crt"].map(|file| certificates.path(file));
    let options = [
        "--tls-port",
        &port.to_string(),
        "--tls-key-file",
        &key,
        "--tls-cert-file",
        &certificate,
    ];
    let server =
        RedisServer::start_with(&[&options[..], &["--tls-ca-cert-file", &ca], extra_args].concat());
    (server, port)
}

pub fn start_redis(certificates: &Certificates) -> (RedisServer, u16) {
    start_redis_with(certificates, &["--tls-auth-clients", "no"])
}

#[tokio::test]
async fn redis_verifies_tls_server() {
    let certificates = Certificates::new();
    let (_server, port) = start_redis(&certificates);
    check_verification(&format!(
        "rediss://localhost:{port}?ca={}",
        certificates.path("ca.crt")
    ))
    .await;
}

#[tokio::test]
async fn unusable_certificate_does_not_spoil_a_ca_file() {
    let certificates = Certificates::new();
    let (_server, port) = start_redis(&certificates);
    let unusable = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let authority = std::fs::read_to_string(certificates.path("ca.crt")).unwrap();
    let file = certificates.path("bundle.crt");
    let url = format!("rediss://localhost:{port}?ca={file}");

    std::fs::write(&file, unusable).unwrap();
    assert!(open_error(&url).await.1.contains("cannot be used"));

    std::fs::write(&file, format!("{unusable}{authority}")).unwrap();
    check_verification(&url).await;
}

#[tokio::test]
async fn redis_self_signed_cert_for_other_host_needs_opt_out() {
    let certificates = Certificates::from_script(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=other -keyout server.key -out server.crt && cp server.crt ca.crt",
    );
    let (_server, port) = start_redis(&certificates);
    let url = format!("rediss://127.0.0.1:{port}/0");
    let ca = certificates.path("ca.crt");

    for suffix in [
        "?ssl_cert_reqs=none",
        "?skip_verify=true",
        "#insecure",
        &format!("?ca={ca}&ssl_check_hostname=false"),
    ] {
        let client = Client::connect(&format!("{url}{suffix}")).await.unwrap();
        acquire(&client, "a").await.release().await.unwrap();
    }
    for suffix in [
        "?ssl_cert_reqs=required",
        "?ssl_check_hostname=false",
        &format!("?ca={ca}"),
    ] {
        assert_eq!(
            open_error(&format!("{url}{suffix}")).await.0,
            ErrorKind::Config,
            "{suffix}"
        );
    }
    #[cfg(feature = "diagnose")]
    {
        let findings = leasehold::diagnose::diagnose(&format!("{url}#insecure"), None).await;
        assert!(
            findings
                .unwrap()
                .iter()
                .any(|finding| finding.id == "tls.verify")
        );
    }
}

#[tokio::test]
async fn redis_supports_client_certificates() {
    let certificates = Certificates::new();
    let (server, port) = start_redis_with(&certificates, &[]);
    let [ca, certificate, key] =
        ["ca.crt", "server.crt", "server.key"].map(|file| certificates.path(file));
    let url = format!("rediss://localhost:{port}?ca={ca}");

    let (_, message) = open_error(&url).await;

    assert!(message.contains("add ?cert=FILE&key=FILE"), "{message}");
    let client = Client::connect(&format!("{url}&cert={certificate}&key={key}"))
        .await
        .unwrap();
    acquire(&client, "a").await.release().await.unwrap();
    let (_, message) = open_error(&format!("redis://localhost:{port}")).await;
    assert!(message.contains("write rediss://"), "{message}");
    drop(server);
}

#[tokio::test]
async fn pinned_non_ca_certificate_trusts_only_itself() {
    let certificates = Certificates::from_script(
        "printf 'basicConstraints=CA:FALSE\nsubjectAltName=DNS:localhost' > ext \
        && openssl req -new -nodes -subj /CN=localhost -keyout pin.key -out pin.csr \
        && openssl x509 -req -days 2 -in pin.csr -signkey pin.key -extfile ext -out pin.crt \
        && openssl req -new -nodes -subj /CN=localhost -keyout forged.key -out forged.csr \
        && openssl x509 -req -days 2 -in forged.csr -CA pin.crt -CAkey pin.key -CAcreateserial -extfile ext -out forged.crt \
        && cp pin.crt ca.crt",
    );
    let serve = |certificate: &str| {
        for extension in ["key", "crt"] {
            let [from, to] = [certificate, "server"].map(|name| format!("{name}.{extension}"));
            std::fs::copy(certificates.path(&from), certificates.path(&to)).unwrap();
        }
        let (server, port) = start_redis(&certificates);
        (
            server,
            format!(
                "rediss://localhost:{port}?ca={}",
                certificates.path("pin.crt")
            ),
        )
    };

    let (_forged, url) = serve("forged");
    let (kind, message) = open_error(&url).await;
    assert!(
        kind == ErrorKind::Config && message.contains("is not trusted"),
        "{message}"
    );
    let (_pinned, url) = serve("pin");
    let client = Client::connect(&url).await.unwrap();
    acquire(&client, "a").await.release().await.unwrap();
}

/// PostgreSQL's manual creates such certificates. Server and client present the same chain.
#[tokio::test]
async fn x509_v1_chain_works_for_server_and_client() {
    let certificates = Certificates::from_script(
        "printf 'basicConstraints=critical,CA:TRUE' > ext \
        && openssl req -new -nodes -subj /CN=root -keyout ca.key -out ca.csr \
        && openssl x509 -req -days 2 -in ca.csr -signkey ca.key -extfile ext -out ca.crt \
        && openssl req -new -nodes -subj /CN=between -keyout between.key -out between.csr \
        && openssl x509 -req -days 2 -in between.csr -CA ca.crt -CAkey ca.key -CAcreateserial -extfile ext -out between.crt \
        && openssl req -new -nodes -subj /CN=localhost -keyout server.key -out server.csr \
        && openssl x509 -req -days 2 -in server.csr -CA between.crt -CAkey between.key -CAcreateserial -out alone.crt \
        && cat alone.crt between.crt > server.crt",
    );
    let (_server, port) = start_redis_with(&certificates, &[]);
    let [ca, certificate, key] =
        ["ca.crt", "server.crt", "server.key"].map(|file| certificates.path(file));
    let url = format!("rediss://localhost:{port}?ca={ca}&cert={certificate}&key={key}");

    let client = Client::connect(&url).await.unwrap();

    acquire(&client, "a").await.release().await.unwrap();
}

#[tokio::test]
async fn redlock_verifies_tls_servers() {
    let certificates = Certificates::new();
    let servers = [(); 3].map(|()| start_redis(&certificates));
    let hosts = servers
        .each_ref()
        .map(|(_, port)| format!("localhost:{port}"))
        .join(",");
    check_verification(&format!(
        "redlocks://{hosts}?ca={}",
        certificates.path("ca.crt")
    ))
    .await;
}

pub fn start_postgres(certificates: &Certificates) -> PostgresServer {
    let [key, certificate] = ["server.key", "server.crt"].map(|file| certificates.path(file));
    // The server rejects a key that another user owns.
    let is_chowned = Command::new("chown")
        .args(["postgres", &key])
        .status()
        .unwrap()
        .success();
    assert!(is_chowned || !rustix::process::geteuid().is_root());
    PostgresServer::start_with(&[
        "ssl=on",
        &format!("ssl_key_file={key}"),
        &format!("ssl_cert_file={certificate}"),
    ])
}

#[tokio::test]
async fn postgres_verifies_tls_server() {
    let certificates = Certificates::new();
    let server = start_postgres(&certificates);
    let ca = certificates.path("ca.crt");
    let url = format!(
        "postgres+tls://postgres@localhost:{}/postgres?ca={ca}",
        server.port()
    );
    check_verification(&url).await;

    // A connection string that prefers TLS works whether the server requires or rejects it.
    server.query("CREATE ROLE only_tls LOGIN SUPERUSER; CREATE ROLE no_tls LOGIN SUPERUSER");
    server.prepend_hba_rule("hostnossl all only_tls all reject\nhostssl all no_tls all reject");
    for user in ["only_tls", "no_tls"] {
        let text = format!(
            "host=127.0.0.1 port={} dbname=postgres user={user}",
            server.port()
        );
        acquire(&Client::connect(&text).await.unwrap(), "a")
            .await
            .release()
            .await
            .unwrap();
    }
}

/// `verify-ca` skips the host name check, and channel binding ties the login to the certificate.
#[tokio::test]
async fn postgres_supports_tls_modes_of_psql() {
    let certificates = Certificates::new();
    let server = start_postgres(&certificates);
    let ca = certificates.path("ca.crt");
    server.query("CREATE ROLE app LOGIN SUPERUSER PASSWORD 'right'");
    server.require_password("app");
    let url = |host: &str, options: &str| {
        let addr = format!("{host}:{}/postgres", server.port());
        format!("postgres://app:right@{addr}?sslrootcert={ca}&{options}")
    };
    let (kind, message) = open_error(&url("127.0.0.1", "sslmode=verify-full")).await;
    assert!(
        kind == ErrorKind::Config
            && message.contains("is for another host")
            && message.contains("sslmode=verify-ca"),
        "{message}"
    );
    for url in [
        url("127.0.0.1", "sslmode=verify-ca"),
        url("localhost", "sslmode=require&channel_binding=require"),
        url("localhost", "sslmode=require&channel_binding=REQUIRE"),
    ] {
        let client = Client::connect(&url)
            .await
            .unwrap_or_else(|error| panic!("{url}: {error:?}"));
        acquire(&client, "a").await.release().await.unwrap();
    }

    server.query(&format!("ALTER SYSTEM SET ssl_ca_file = '{ca}'"));
    server.prepend_hba_rule("hostssl all app 127.0.0.1/32 cert");
    let (_, message) = open_error(&url("localhost", "sslmode=verify-full")).await;
    assert!(
        message.contains("add sslcert=FILE&sslkey=FILE"),
        "{message}"
    );
}

/// These certificates name their host only in the subject, and some versions of OpenSSL create the
/// second one as X.509 version 1.
#[tokio::test]
async fn postgres_accepts_certificates_from_its_manual() {
    let self_signed = "openssl req -new -x509 -days 2 -nodes -out server.crt -keyout server.key -subj /CN=localhost";
    let ca_signed = "openssl req -new -x509 -days 2 -nodes -out root.crt -keyout root.key -subj /CN=root \
        && openssl req -new -nodes -out server.csr -keyout server.key -subj /CN=localhost \
        && openssl x509 -req -in server.csr -days 2 -CA root.crt -CAkey root.key -CAcreateserial -out server.crt";
    for (script, root) in [(self_signed, "server.crt"), (ca_signed, "root.crt")] {
        let certificates = Certificates::from_script(script);
        let server = start_postgres(&certificates);
        let ca = certificates.path(root);
        let addr = format!("localhost:{}/postgres", server.port());
        let url = format!("postgres+tls://postgres@{addr}?sslrootcert={ca}");
        check_verification(&url).await;
    }
}

#[tokio::test]
async fn mysql_verifies_tls_server() {
    let certificates = Certificates::new();
    let [key, certificate, ca] =
        ["server.key", "server.crt", "ca.crt"].map(|file| certificates.path(file));
    let server = MysqlServer::start_with(&[
        &format!("--ssl-key={key}"),
        &format!("--ssl-cert={certificate}"),
        &format!("--ssl-ca={ca}"),
    ]);
    server.query("CREATE DATABASE app");
    check_verification(&format!(
        "mysql+tls://root@localhost:{}/app?ca={ca}",
        server.port()
    ))
    .await;

    // As in Connector/J, this spelling encrypts without verification.
    let jdbc = format!("jdbc:mysql://127.0.0.1:{}/app?user=tls_only", server.port());
    server.query("CREATE USER tls_only REQUIRE SSL; GRANT ALL ON app.* TO tls_only");
    let client = Client::connect(&format!("{jdbc}&useSSL=yes"))
        .await
        .unwrap();
    assert!(
        client.warnings()[0].contains("is not verified"),
        "{:?}",
        client.warnings()
    );
    let (_, message) = open_error(&format!("{jdbc}&useSSL=true")).await;
    assert!(message.contains("certificate"), "{message}");

    // The certificate that MySQL generates for itself matches no host.
    let addr = format!("127.0.0.1:{}/app", server.port());
    let (_, message) = open_error(&format!("mysql://root@{addr}?ssl-mode=REQUIRED&ca={ca}")).await;
    assert!(message.contains("ssl-mode=VERIFY_CA"), "{message}");
    let url = format!("mysql://safe@{addr}?ssl-mode=VERIFY_CA&ssl-ca={ca}");
    server.query("CREATE USER safe REQUIRE X509; GRANT ALL ON app.* TO safe");
    let (kind, message) = open_error(&url).await;
    assert!(
        kind == ErrorKind::Permission && message.contains("refuses this user"),
        "{message}"
    );
    let client = Client::connect(&format!("{url}&ssl-cert={certificate}&ssl-key={key}")).await;
    acquire(&client.unwrap(), "a")
        .await
        .release()
        .await
        .unwrap();

    server.query("SET GLOBAL require_secure_transport = ON");
    for url in [
        format!("jdbc:mysql://{addr}?"),
        format!("jdbc:mariadb://{addr}?"),
        format!("jdbc:mariadb://{addr}?sslMode=trust&"),
    ] {
        let client = Client::connect(&format!("{url}user=root")).await.unwrap();
        acquire(&client, "a").await.release().await.unwrap();
    }
    let url = format!("mysql://root@{addr}");
    drop(acquire(&Client::connect(&url).await.unwrap(), "b").await);
    let (_, message) = open_error(&format!("{url}?ssl-mode=DISABLED")).await;
    assert!(
        message.contains("over TLS only") && message.contains("mysql+tls://"),
        "{message}"
    );
}

#[tokio::test]
async fn etcd_verifies_tls_server() {
    let certificates = Certificates::new();
    let mut server = EtcdServer::start();
    let port = server.serve_tls(
        &certificates.path("server.key"),
        &certificates.path("server.crt"),
    );
    let ca = certificates.path("ca.crt");
    check_verification(&format!("etcd+tls://localhost:{port}?ca={ca}")).await;

    let (_, message) = open_error(&format!("etcd+tls://127.0.0.1:{}?ca={ca}", server.port())).await;
    assert!(
        message.contains("does not use TLS, write etcd://"),
        "{message}"
    );
}

#[tokio::test]
async fn zookeeper_verifies_tls_server() {
    let certificates = Certificates::new();
    let [key, certificate, ca, pem] =
        ["server.key", "server.crt", "ca.crt", "both.pem"].map(|file| certificates.path(file));
    std::fs::write(
        &pem,
        [
            std::fs::read(key).unwrap(),
            std::fs::read(certificate).unwrap(),
        ]
        .concat(),
    )
    .unwrap();
    let port = free_port();
    let factory = "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory";
    let tls = format!(
        "secureClientPort={port}\nssl.keyStore.location={pem}\nssl.trustStore.location={pem}\nssl.clientAuth=none"
    );
    let server = ZookeeperServer::start_with(&format!("{factory}\n{tls}"));
    check_verification(&format!("zookeeper+tls://localhost:{port}?ca={ca}")).await;

    let plain = server.url().replace("zookeeper://", "zookeeper+tls://");
    let (_, message) = open_error(&format!("{plain}?ca={ca}")).await;
    assert!(
        message.contains("does not use TLS, write zookeeper://"),
        "{message}"
    );
}

/// Returns how a client logs in to a MySQL or PostgreSQL server that offers TLS: `TLS`, `plain`, or
/// the error if it does not connect at all.
async fn login_transport(template: &str) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    // Protocol 4.1 with TLS and authentication plugins.
    const GREETING: &[u8] = b"\x49\0\0\0\x0a8.4.0\0\x01\0\0\x0012345678\0\x0d\xaa\x2d\x02\0\x08\0\x15\0\0\0\0\0\0\0\0\0\x00123456789012\0caching_sha2_password\0";
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let is_postgres = template.contains("postgres") || template.contains("dbname");
    let server = async {
        let (mut client, _) = listener.accept().await.unwrap();
        client
            .write_all(if is_postgres { b"" } else { GREETING })
            .await
            .unwrap();
        let mut packet = [0; 8];
        client.read_exact(&mut packet).await.unwrap();
        if is_postgres {
            packet[4..6] != [0, 3]
        } else {
            packet[5] & 0x08 != 0
        }
    };
    let url = template
        .replace("HOST", "127.0.0.1:PORT")
        .replace("PORT", &port);
    tokio::select! {
        biased;
        is_encrypted = server => if is_encrypted { "TLS" } else { "plain" }.to_owned(),
        connected = Client::connect(&url) => connected.unwrap_err().to_string(),
    }
}

#[tokio::test]
async fn requested_encryption_is_never_ignored() {
    for (url, expected) in [
        ("jdbc:mariadb://HOST/d?user=u", "TLS"),
        ("jdbc:mariadb://HOST/d?useSsl", "TLS"),
        ("jdbc:mariadb://HOST/d?password=p&useSsl=1", "TLS"),
        ("jdbc:mariadb://HOST/d?useSSL=yes&requireSSL=yes", "TLS"),
        ("jdbc:mariadb://HOST/d?verifyServerCertificate=true", "TLS"),
        ("jdbc:mariadb://HOST/d?sslMode=verify-full", "TLS"),
        ("jdbc:mariadb://HOST/d?sslMode=trust", "TLS"),
        ("jdbc:mariadb://HOST/d?useSsl=ture", "TLS"),
        ("jdbc:mysql://HOST/d", "TLS"),
        ("jdbc:mysql://HOST/d?useSSL=false", "plain"),
        ("jdbc:mysql://HOST/d?sslMode=DISABLED", "plain"),
        ("jdbc:mysql://HOST/d?useSSL=yes&sslMode=DISABLED", "plain"),
        ("jdbc:mariadb://HOST/d?useSSL=true # prod", "TLS"),
        ("u:p@tcp(HOST)/d", "TLS"),
        ("u:p@tcp(HOST)/d?tls=false", "plain"),
        ("mysql://HOST/d", "TLS"),
        ("mysql://HOST/d?ssl-mode=DISABLED", "plain"),
        ("u:p@tcp(HOST)/d?tls=preferred", "TLS"),
        ("mysql://HOST/d?tls=off&ssl=true", "TLS"),
        ("mysql+tls://HOST/d?skip_verify=maybe", "TLS"),
        ("postgres://HOST/d", "TLS"),
        ("postgres://HOST/d?ssl=false", "plain"),
        ("postgres://HOST/d?sslnegotiation=direct", "needs TLS"),
        ("jdbc:postgresql://HOST/d", "TLS"),
        ("jdbc:postgresql://HOST/d?gssEncMode=require", "GSSAPI"),
        ("host=127.0.0.1 port=PORT dbname=d", "TLS"),
        (
            "host=127.0.0.1 port=PORT dbname=d sslmode=disable gssencmode=prefer",
            "plain",
        ),
        (
            "host=127.0.0.1 port=PORT dbname=d gssencmode=require",
            "GSSAPI",
        ),
    ] {
        let actual = login_transport(url).await;

        let is_error = !["TLS", "plain"].contains(&expected);
        assert!(
            actual == expected || is_error && actual.contains(expected),
            "{url}: {actual}"
        );
    }
}

#[test]
fn preferring_tls_names_the_same_store() {
    use leasehold::url::Url;

    let identity = |text| Url::parse(text).unwrap().identity();

    assert_eq!(identity("jdbc:mysql://h/d?user=u"), "mysql://h:3306/d");
    assert_eq!(
        identity("host=h port=1 dbname=d lock_schema=x"),
        "postgres://h:1/d?lock_schema=x"
    );
}
