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
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::process::Command;

/// A private certificate authority, and a key pair for `localhost`.
pub struct Certificates(TempFolder);

impl Certificates {
    pub fn new() -> Certificates {
        Certificates::made_by(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=ca -keyout ca.key -out ca.crt \
            && openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout server.key -out server.csr \
            && printf 'subjectAltName=DNS:localhost' > ext \
            && openssl x509 -req -days 2 -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -extfile ext -out server.crt",
        )
    }

    fn made_by(script: &str) -> Certificates {
        let folder = TempFolder::new();
        let output = Command::new("sh")
            .args(["-c", script])
            .current_dir(&*folder)
            .output()
            .expect("there is a shell");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Certificates(folder)
    }

    pub fn path(&self, file: &str) -> String {
        self.0.join(file).display().to_string()
    }
}

/// Checks that a lock works at `url`, which names `localhost` and ends with the option `ca`, that
/// an unverifiable server is rejected, and that each opt-out disables only its own check.
async fn serves_those_who_can_verify_it(url: &str) {
    let client = Client::connect(url).await.unwrap_or_else(|error| panic!("{url}: {error:?}"));
    acquire(&client, "a").await.release().await.unwrap();

    let without_authority = url.split_once(['?', '&']).unwrap().0;
    let under_another_name = url.replace("localhost", "127.0.0.1");
    for url in [without_authority, &under_another_name] {
        let (kind, message) = open_error(url).await;
        assert!(
            kind == ErrorKind::Config && message.contains("certificate"),
            "{url}: {kind:?}: {message}"
        );
    }

    let (kind, message) =
        open_error(&format!("{without_authority}?ssl_check_hostname=false")).await;
    assert!(kind == ErrorKind::Config && message.contains("certificate"), "{message}");
    let unknown = without_authority.replace("localhost", "127.0.0.1");
    for url in [
        format!("{under_another_name}&ssl_check_hostname=false"),
        format!("{unknown}?ssl_cert_reqs=none"),
    ] {
        let client = Client::connect(&url).await.unwrap_or_else(|error| panic!("{url}: {error:?}"));
        assert!(client.warnings()[0].contains("is not verified"), "{url}");
    }
}

/// Returns a server and its TLS port. By default, the server requires a client certificate.
fn redis_with(certificates: &Certificates, more: &[&str]) -> (RedisServer, u16) {
    let port = free_port();
    let [key, certificate, ca] =
        ["server.key", "server.crt", "ca.crt"].map(|file| certificates.path(file));
    let options =
        ["--tls-port", &port.to_string(), "--tls-key-file", &key, "--tls-cert-file", &certificate];
    let server =
        RedisServer::start_with(&[&options[..], &["--tls-ca-cert-file", &ca], more].concat());
    (server, port)
}

pub fn redis(certificates: &Certificates) -> (RedisServer, u16) {
    redis_with(certificates, &["--tls-auth-clients", "no"])
}

#[tokio::test]
async fn redis_over_tls() {
    let certificates = Certificates::new();
    let (_server, port) = redis(&certificates);
    serves_those_who_can_verify_it(&format!(
        "rediss://localhost:{port}?ca={}",
        certificates.path("ca.crt")
    ))
    .await;
}

#[tokio::test]
async fn redis_with_a_self_signed_certificate_for_another_name_needs_an_opt_out() {
    let certificates = Certificates::made_by(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=other -keyout server.key -out server.crt && cp server.crt ca.crt",
    );
    let (_server, port) = redis(&certificates);
    let (url, ca) = (format!("rediss://127.0.0.1:{port}/0"), certificates.path("ca.crt"));

    for rest in [
        "?ssl_cert_reqs=none",
        "?skip_verify=true",
        "#insecure",
        &format!("?ca={ca}&ssl_check_hostname=false"),
    ] {
        let client = Client::connect(&format!("{url}{rest}")).await.unwrap();
        acquire(&client, "a").await.release().await.unwrap();
    }
    for rest in ["?ssl_cert_reqs=required", "?ssl_check_hostname=false", &format!("?ca={ca}")] {
        assert_eq!(open_error(&format!("{url}{rest}")).await.0, ErrorKind::Config, "{rest}");
    }
    #[cfg(feature = "diagnose")]
    {
        let findings = leasehold::diagnose::diagnose(&format!("{url}#insecure"), None).await;
        assert!(findings.unwrap().iter().any(|finding| finding.id == "tls.verify"));
    }
}

#[tokio::test]
async fn redis_that_asks_for_a_certificate() {
    let certificates = Certificates::new();
    let (server, port) = redis_with(&certificates, &[]);
    let [ca, certificate, key] =
        ["ca.crt", "server.crt", "server.key"].map(|file| certificates.path(file));
    let url = format!("rediss://localhost:{port}?ca={ca}");

    let (_, message) = open_error(&url).await;

    assert!(message.contains("add ?cert=FILE&key=FILE"), "{message}");
    let client = Client::connect(&format!("{url}&cert={certificate}&key={key}")).await.unwrap();
    acquire(&client, "a").await.release().await.unwrap();
    let (_, message) = open_error(&format!("redis://localhost:{port}")).await;
    assert!(message.contains("write rediss://"), "{message}");
    drop(server);
}

#[tokio::test]
async fn a_certificate_that_may_sign_no_others_vouches_for_itself_only() {
    let certificates = Certificates::made_by(
        "printf 'basicConstraints=CA:FALSE\nsubjectAltName=DNS:localhost' > ext \
        && openssl req -new -nodes -subj /CN=localhost -keyout pin.key -out pin.csr \
        && openssl x509 -req -days 2 -in pin.csr -signkey pin.key -extfile ext -out pin.crt \
        && openssl req -new -nodes -subj /CN=localhost -keyout forged.key -out forged.csr \
        && openssl x509 -req -days 2 -in forged.csr -CA pin.crt -CAkey pin.key -CAcreateserial -extfile ext -out forged.crt \
        && cp pin.crt ca.crt",
    );
    let serve = |certificate: &str| {
        for end in ["key", "crt"] {
            let [from, to] = [certificate, "server"].map(|name| format!("{name}.{end}"));
            std::fs::copy(certificates.path(&from), certificates.path(&to)).unwrap();
        }
        let (server, port) = redis(&certificates);
        (server, format!("rediss://localhost:{port}?ca={}", certificates.path("pin.crt")))
    };

    let (_forged, url) = serve("forged");
    let (kind, message) = open_error(&url).await;
    assert!(kind == ErrorKind::Config && message.contains("is not trusted"), "{message}");
    let (_pinned, url) = serve("pin");
    let client = Client::connect(&url).await.unwrap();
    acquire(&client, "a").await.release().await.unwrap();
}

/// PostgreSQL's manual creates such certificates. Server and client present the same chain.
#[tokio::test]
async fn certificates_of_version_1_are_followed_to_their_root_and_shown_to_a_server() {
    let certificates = Certificates::made_by(
        "printf 'basicConstraints=critical,CA:TRUE' > ext \
        && openssl req -new -nodes -subj /CN=root -keyout ca.key -out ca.csr \
        && openssl x509 -req -days 2 -in ca.csr -signkey ca.key -extfile ext -out ca.crt \
        && openssl req -new -nodes -subj /CN=between -keyout between.key -out between.csr \
        && openssl x509 -req -days 2 -in between.csr -CA ca.crt -CAkey ca.key -CAcreateserial -extfile ext -out between.crt \
        && openssl req -new -nodes -subj /CN=localhost -keyout server.key -out server.csr \
        && openssl x509 -req -days 2 -in server.csr -CA between.crt -CAkey between.key -CAcreateserial -out alone.crt \
        && cat alone.crt between.crt > server.crt",
    );
    let (_server, port) = redis_with(&certificates, &[]);
    let [ca, certificate, key] =
        ["ca.crt", "server.crt", "server.key"].map(|file| certificates.path(file));
    let url = format!("rediss://localhost:{port}?ca={ca}&cert={certificate}&key={key}");

    let client = Client::connect(&url).await.unwrap();

    acquire(&client, "a").await.release().await.unwrap();
}

#[tokio::test]
async fn redlock_over_tls() {
    let certificates = Certificates::new();
    let servers = [(); 3].map(|()| redis(&certificates));
    let hosts = servers.each_ref().map(|(_, port)| format!("localhost:{port}")).join(",");
    serves_those_who_can_verify_it(&format!(
        "redlocks://{hosts}?ca={}",
        certificates.path("ca.crt")
    ))
    .await;
}

pub fn postgres(certificates: &Certificates) -> PostgresServer {
    let [key, certificate] = ["server.key", "server.crt"].map(|file| certificates.path(file));
    // The server rejects a key that another user owns.
    let owned = Command::new("chown").args(["postgres", &key]).status().unwrap().success();
    assert!(owned || !rustix::process::geteuid().is_root());
    PostgresServer::start_with(&[
        "ssl=on",
        &format!("ssl_key_file={key}"),
        &format!("ssl_cert_file={certificate}"),
    ])
}

#[tokio::test]
async fn postgres_over_tls() {
    let certificates = Certificates::new();
    let (server, ca) = (postgres(&certificates), certificates.path("ca.crt"));
    let url = format!("postgres+tls://postgres@localhost:{}/postgres?ca={ca}", server.port());
    serves_those_who_can_verify_it(&url).await;

    // A connection string that prefers TLS works whether the server requires or rejects it.
    server.query("CREATE ROLE only_tls LOGIN SUPERUSER; CREATE ROLE no_tls LOGIN SUPERUSER");
    server.prepend_hba_rule("hostnossl all only_tls all reject\nhostssl all no_tls all reject");
    for user in ["only_tls", "no_tls"] {
        let text = format!("host=127.0.0.1 port={} dbname=postgres user={user}", server.port());
        acquire(&Client::connect(&text).await.unwrap(), "a").await.release().await.unwrap();
    }
}

/// `verify-ca` skips the host name check, and channel binding ties the login to the certificate.
#[tokio::test]
async fn postgres_with_the_modes_of_its_own_client() {
    let certificates = Certificates::new();
    let (server, ca) = (postgres(&certificates), certificates.path("ca.crt"));
    server.query("CREATE ROLE app LOGIN SUPERUSER PASSWORD 'right'");
    server.require_password("app");
    let url = |host: &str, options: &str| {
        let place = format!("{host}:{}/postgres", server.port());
        format!("postgres://app:right@{place}?sslrootcert={ca}&{options}")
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
    ] {
        let client = Client::connect(&url).await.unwrap_or_else(|error| panic!("{url}: {error:?}"));
        acquire(&client, "a").await.release().await.unwrap();
    }

    server.query(&format!("ALTER SYSTEM SET ssl_ca_file = '{ca}'"));
    server.prepend_hba_rule("hostssl all app 127.0.0.1/32 cert");
    let (_, message) = open_error(&url("localhost", "sslmode=verify-full")).await;
    assert!(message.contains("add sslcert=FILE&sslkey=FILE"), "{message}");
}

/// These certificates name their host only in the subject, and some versions of OpenSSL create the
/// second one as X.509 version 1.
#[tokio::test]
async fn postgres_with_the_certificates_of_its_manual() {
    let alone = "openssl req -new -x509 -days 2 -nodes -out server.crt -keyout server.key -subj /CN=localhost";
    let signed = "openssl req -new -x509 -days 2 -nodes -out root.crt -keyout root.key -subj /CN=root \
        && openssl req -new -nodes -out server.csr -keyout server.key -subj /CN=localhost \
        && openssl x509 -req -in server.csr -days 2 -CA root.crt -CAkey root.key -CAcreateserial -out server.crt";
    for (script, root) in [(alone, "server.crt"), (signed, "root.crt")] {
        let certificates = Certificates::made_by(script);
        let (server, ca) = (postgres(&certificates), certificates.path(root));
        let place = format!("localhost:{}/postgres", server.port());
        let url = format!("postgres+tls://postgres@{place}?sslrootcert={ca}");
        serves_those_who_can_verify_it(&url).await;
    }
}

#[tokio::test]
async fn mysql_over_tls() {
    let certificates = Certificates::new();
    let [key, certificate, ca] =
        ["server.key", "server.crt", "ca.crt"].map(|file| certificates.path(file));
    let server = MysqlServer::start_with(&[
        &format!("--ssl-key={key}"),
        &format!("--ssl-cert={certificate}"),
        &format!("--ssl-ca={ca}"),
    ]);
    server.query("CREATE DATABASE app");
    serves_those_who_can_verify_it(&format!(
        "mysql+tls://root@localhost:{}/app?ca={ca}",
        server.port()
    ))
    .await;

    // The certificate that MySQL generates for itself matches no host.
    let place = format!("127.0.0.1:{}/app", server.port());
    let (_, message) = open_error(&format!("mysql://root@{place}?ssl-mode=REQUIRED&ca={ca}")).await;
    assert!(message.contains("ssl-mode=VERIFY_CA"), "{message}");
    let url = format!("mysql://safe@{place}?ssl-mode=VERIFY_CA&ssl-ca={ca}");
    server.query("CREATE USER safe REQUIRE X509; GRANT ALL ON app.* TO safe");
    let (kind, message) = open_error(&url).await;
    assert!(kind == ErrorKind::Permission && message.contains("refuses this user"), "{message}");
    let client = Client::connect(&format!("{url}&ssl-cert={certificate}&ssl-key={key}")).await;
    acquire(&client.unwrap(), "a").await.release().await.unwrap();

    server.query("SET GLOBAL require_secure_transport = ON");
    for url in [format!("jdbc:mysql://{place}?"), format!("jdbc:mariadb://{place}?sslMode=trust&")]
    {
        let client = Client::connect(&format!("{url}user=root")).await.unwrap();
        acquire(&client, "a").await.release().await.unwrap();
    }
    let (_, message) = open_error(&format!("mysql://root@{place}")).await;
    assert!(message.contains("over TLS only") && message.contains("mysql+tls://"), "{message}");
}

#[tokio::test]
async fn etcd_over_tls() {
    let certificates = Certificates::new();
    let mut server = EtcdServer::start();
    let port = server.serve_tls(&certificates.path("server.key"), &certificates.path("server.crt"));
    let ca = certificates.path("ca.crt");
    serves_those_who_can_verify_it(&format!("etcd+tls://localhost:{port}?ca={ca}")).await;

    let (_, message) = open_error(&format!("etcd+tls://127.0.0.1:{}?ca={ca}", server.port())).await;
    assert!(message.contains("takes no TLS there, write etcd://"), "{message}");
}

#[tokio::test]
async fn zookeeper_over_tls() {
    let certificates = Certificates::new();
    let [key, certificate, ca, both] =
        ["server.key", "server.crt", "ca.crt", "both.pem"].map(|file| certificates.path(file));
    std::fs::write(
        &both,
        [std::fs::read(key).unwrap(), std::fs::read(certificate).unwrap()].concat(),
    )
    .unwrap();
    let port = free_port();
    let factory = "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory";
    let tls = format!(
        "secureClientPort={port}\nssl.keyStore.location={both}\nssl.trustStore.location={both}\nssl.clientAuth=none"
    );
    let server = ZookeeperServer::start_with(&format!("{factory}\n{tls}"));
    serves_those_who_can_verify_it(&format!("zookeeper+tls://localhost:{port}?ca={ca}")).await;

    let plain = server.url().replace("zookeeper://", "zookeeper+tls://");
    let (_, message) = open_error(&format!("{plain}?ca={ca}")).await;
    assert!(message.contains("takes no TLS there, write zookeeper://"), "{message}");
}

/// Returns how a client logs in to a MySQL or PostgreSQL server that offers TLS: `TLS`, `plain`, or
/// the error if it does not connect at all.
async fn first_packet(text: &str) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    // Protocol 4.1 with TLS and authentication plugins.
    const GREETING: &[u8] = b"\x49\0\0\0\x0a8.4.0\0\x01\0\0\x0012345678\0\x0d\xaa\x2d\x02\0\x08\0\x15\0\0\0\0\0\0\0\0\0\x00123456789012\0caching_sha2_password\0";
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let is_postgres = text.contains("postgres") || text.contains("dbname");
    let server = async {
        let (mut client, _) = listener.accept().await.unwrap();
        client.write_all(if is_postgres { b"" } else { GREETING }).await.unwrap();
        let mut packet = [0; 8];
        client.read_exact(&mut packet).await.unwrap();
        if is_postgres { packet[4..6] != [0, 3] } else { packet[5] & 0x08 != 0 }
    };
    let url = text.replace("HOST", "127.0.0.1:PORT").replace("PORT", &port);
    tokio::select! {
        biased;
        is_encrypted = server => if is_encrypted { "TLS" } else { "plain" }.to_owned(),
        connected = Client::connect(&url) => connected.unwrap_err().to_string(),
    }
}

#[tokio::test]
async fn a_demand_for_encryption_is_never_dropped() {
    for (text, expected) in [
        ("jdbc:mariadb://HOST/d?user=u", "plain"),
        ("jdbc:mariadb://HOST/d?useSsl", "TLS"),
        ("jdbc:mariadb://HOST/d?password=p&useSsl=1", "TLS"),
        ("jdbc:mariadb://HOST/d?useSSL=yes&requireSSL=yes", "TLS"),
        ("jdbc:mariadb://HOST/d?verifyServerCertificate=true", "TLS"),
        ("jdbc:mariadb://HOST/d?sslMode=verify-full", "TLS"),
        ("jdbc:mariadb://HOST/d?sslMode=trust", "TLS"),
        ("jdbc:mariadb://HOST/d?useSsl=ture", "invalid option useSSL"),
        ("jdbc:mysql://HOST/d", "TLS"),
        ("jdbc:mysql://HOST/d?useSSL=false", "plain"),
        ("jdbc:mysql://HOST/d?sslMode=DISABLED", "plain"),
        ("u:p@tcp(HOST)/d", "plain"),
        ("u:p@tcp(HOST)/d?tls=preferred", "TLS"),
        ("mysql://HOST/d?tls=off&ssl=true", "TLS"),
        ("mysql://HOST/d?skip_verify=maybe", "invalid option skip_verify"),
        ("postgres://HOST/d", "plain"),
        ("postgres://HOST/d?sslnegotiation=direct", "needs TLS"),
        ("jdbc:postgresql://HOST/d", "TLS"),
        ("jdbc:postgresql://HOST/d?gssEncMode=require", "GSSAPI"),
        ("host=127.0.0.1 port=PORT dbname=d", "TLS"),
        ("host=127.0.0.1 port=PORT dbname=d sslmode=disable gssencmode=prefer", "plain"),
        ("host=127.0.0.1 port=PORT dbname=d gssencmode=require", "GSSAPI"),
    ] {
        let seen = first_packet(text).await;

        let is_error = !["TLS", "plain"].contains(&expected);
        assert!(seen == expected || is_error && seen.contains(expected), "{text}: {seen}");
    }
}

#[test]
fn preferring_tls_names_the_same_store() {
    use leasehold::url::{Url, clean_url};

    let identity = |text| Url::parse(&clean_url(text).unwrap()).literal_identity();

    assert_eq!(identity("jdbc:mysql://h/d?user=u"), "mysql://h/d");
    assert_eq!(identity("host=h port=1 dbname=d lock_schema=x"), "postgres://h:1/d?lock_schema=x");
}
