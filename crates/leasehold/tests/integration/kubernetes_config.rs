//! The kubeconfig forms that kubectl accepts, and permanent errors in one, on a real API server.
#![cfg(feature = "kubernetes")]

use crate::support::scenarios::{acquire, open_error};
use leasehold::{Client, ErrorKind};
use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::process::TempFolder;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::{fs, thread};

/// Creates two CAs, a server certificate for `api.internal` only, and a v1 client certificate.
const CERT_SCRIPT: &str = "
    key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    sign='openssl x509 -req -days 2 -CA ca.crt -CAkey ca.key -CAcreateserial'
    openssl req -x509 $key -days 2 -subj /CN=ca -keyout ca.key -out ca.crt
    openssl req -x509 $key -days 2 -subj /CN=other -keyout other.key -out other.crt
    echo subjectAltName=DNS:api.internal > ext
    openssl req $key -subj /CN=api -keyout server.key | $sign -extfile ext -out server.crt
    openssl req $key -subj /O=system:masters/CN=me -keyout me.key | $sign -out me.crt";

const TRUSTED: &str = "certificate-authority: ca.crt, tls-server-name: api.internal";

struct Fixture {
    folder: TempFolder,
    server: KubeServer,
}

impl Fixture {
    fn start() -> Fixture {
        let folder = TempFolder::new();
        let mut shell = Command::new("sh");
        let output = shell
            .args(["-ec", CERT_SCRIPT])
            .current_dir(&*folder)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let option = |name: &str, file: &str| format!("--{name}={}", folder.join(file).display());
        let server = KubeServer::start_with(vec![
            option("client-ca-file", "ca.crt"),
            option("tls-cert-file", "server.crt"),
            option("tls-private-key-file", "server.key"),
        ]);
        Fixture { folder, server }
    }

    /// Returns a URL with two kubeconfig files, of which the first has an empty current context.
    fn url(&self, cluster: &str, user: &str) -> String {
        let [first, second] = ["first", "second"].map(|name| self.folder.join(name));
        fs::write(&first, "current-context: ''").unwrap();
        let server = format!("server: 'https://127.0.0.1:{}'", self.server.port());
        let text = format!(
            "current-context: c\ncontexts: [{{name: c, context: {{cluster: c, user: u}}}}]\nclusters: [{{name: c, cluster: {{{server}, {cluster}}}}}]\nusers: [{{name: u, user: {{{user}}}}}]"
        );
        fs::write(&second, text).unwrap();
        format!(
            "kubernetes:?kubeconfig={}:{}",
            first.display(),
            second.display()
        )
    }

    /// Returns a user whose plugin runs `script`, and then prints `status`.
    fn plugin(&self, name: &str, script: &str, status: serde_json::Value) -> String {
        let file = self.folder.join(name);
        let credential = serde_json::json!({ "status": status });
        fs::write(&file, format!("{script}\ncat <<'END'\n{credential}\nEND\n")).unwrap();
        format!(
            "exec: {{command: sh, args: [{}], provideClusterInfo: true}}",
            file.display()
        )
    }
}

/// Starts a proxy that tunnels every `CONNECT` to `port`, and reports each request.
fn start_proxy(port: u16) -> (u16, std::sync::mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy_port = listener.local_addr().unwrap().port();
    let (requests_tx, requests) = std::sync::mpsc::channel();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let _ = requests_tx.send(head.join("\n"));
            let mut server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            let _ = client.write_all(b"HTTP/1.1 200 OK\r\n\r\n");
            let mut from = server.try_clone().unwrap();
            let mut to = client.try_clone().unwrap();
            thread::spawn(move || io::copy(&mut from, &mut to));
            thread::spawn(move || io::copy(&mut client, &mut server));
        }
    });
    (proxy_port, requests)
}

#[tokio::test]
async fn kubeconfig_works_like_kubectl_or_fails_with_remedy() {
    let fixture = Fixture::start();
    let read = |file: &str| fs::read_to_string(fixture.folder.join(file)).unwrap();
    let client_cert = serde_json::json!({ "clientCertificateData": read("me.crt"), "clientKeyData": read("me.key") });
    let needs_info = "echo \"$KUBERNETES_EXEC_INFO\" | grep -q 'server\":\"https' || exit 127";
    let (proxy, connects) = start_proxy(fixture.server.port());
    let via_proxy = format!("{TRUSTED}, proxy-url: 'http://127.0.0.1:{proxy}'");

    for (cluster, user, warnings) in [
        (
            TRUSTED,
            "client-certificate: me.crt, client-key: me.key, token: ''",
            0,
        ),
        (TRUSTED, &fixture.plugin("certificate", "", client_cert), 0),
        (
            TRUSTED,
            &fixture.plugin("info", needs_info, serde_json::json!({ "token": "admin" })),
            0,
        ),
        (
            TRUSTED,
            "token: admin, as: someone, as-groups: ['system:masters'], as-user-extra: {a/b: [c]}",
            0,
        ),
        (&via_proxy, "token: admin", 0),
        ("insecure-skip-tls-verify: true", "token: admin", 1),
    ] {
        let client = Client::connect(&fixture.url(cluster, user)).await;
        let client = client.unwrap_or_else(|error| panic!("{cluster}; {user}: {error:?}"));
        acquire(&client, "a").await.release().await.unwrap();
        assert_eq!(client.warnings().len(), warnings, "{cluster}");
    }
    assert!(
        connects
            .try_recv()
            .unwrap()
            .starts_with("CONNECT 127.0.0.1:")
    );

    assert_errors_name_remedy(&fixture).await;
}

async fn assert_errors_name_remedy(fixture: &Fixture) {
    let untrusted = "certificate-authority: other.crt, tls-server-name: api.internal";
    for (cluster, user, kind, expected) in [
        (
            TRUSTED,
            "token: admin, as: nobody",
            ErrorKind::Permission,
            "lacks permissions on leases",
        ),
        (
            untrusted,
            "token: admin",
            ErrorKind::Config,
            "set certificate-authority",
        ),
        (
            "certificate-authority: ca.crt",
            "token: admin",
            ErrorKind::Config,
            "set tls-server-name",
        ),
        (
            TRUSTED,
            "exec: {command: no-such-plugin, installHint: ask us}",
            ErrorKind::Config,
            "ask us",
        ),
        (
            TRUSTED,
            "exec: {command: 'true'}",
            ErrorKind::Config,
            "printed no ExecCredential",
        ),
        (
            TRUSTED,
            "tokenFile: missing",
            ErrorKind::Config,
            "missing cannot be read",
        ),
    ] {
        let (actual_kind, message) = open_error(&fixture.url(cluster, user)).await;
        assert!(
            actual_kind == kind && message.contains(expected),
            "{cluster}; {user}: {message}"
        );
    }
    let aws_file = fixture.folder.join("aws");
    fs::write(
        &aws_file,
        "[default]\naws_access_key_id=k\naws_secret_access_key=s",
    )
    .unwrap();
    if cfg!(feature = "objects") {
        let port = fixture.server.port();
        let aws_file = aws_file.display();
        let ca = fixture.folder.join("other.crt");
        let url = format!(
            "s3://b?endpoint=127.0.0.1:{port}&credentials={aws_file}&ca={}",
            ca.display()
        );
        let (kind, message) = open_error(&url).await;
        assert!(
            kind == ErrorKind::Config && message.contains("is not trusted"),
            "{message}"
        );
    }
}

/// Starts a server that answers each request with the current status, and an empty object.
fn start_gateway(status: Arc<AtomicU16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let respond = move |mut client: TcpStream| {
        let lines = BufReader::new(&client).lines().map_while(Result::ok);
        lines.take_while(|line| !line.is_empty()).for_each(drop);

        let status = status.load(Ordering::Relaxed);
        let head = "Connection: close\r\nContent-Length: 2";
        write!(client, "HTTP/1.1 {status} Status\r\n{head}\r\n\r\n{{}}")?;
        // A close would reset the connection while the request's body is unread.
        io::copy(&mut client, &mut io::sink())
    };

    thread::spawn(move || listener.incoming().flatten().map(respond).for_each(drop));
    port
}

#[tokio::test]
async fn denial_after_a_gateway_error_counts_as_an_outage() {
    for (earlier, expected) in [
        (502, ErrorKind::Unavailable),
        (504, ErrorKind::Unavailable),
        (500, ErrorKind::Permission),
    ] {
        let status = Arc::new(AtomicU16::new(201));
        let port = start_gateway(Arc::clone(&status));
        let folder = TempFolder::new();
        let file = folder.join("config");
        let text = format!(
            "current-context: c\ncontexts: [{{name: c, context: {{cluster: c, user: u}}}}]\nclusters: [{{name: c, cluster: {{server: 'http://127.0.0.1:{port}'}}}}]\nusers: [{{name: u, user: {{token: t}}}}]"
        );
        fs::write(&file, text).unwrap();
        let url = format!("kubernetes:?kubeconfig={}", file.display());
        let client = Client::connect(&url).await.unwrap();
        status.store(earlier, Ordering::Relaxed);
        client.inspect("a").await.unwrap_err();

        status.store(403, Ordering::Relaxed);
        let error = client.inspect("a").await.unwrap_err();

        assert_eq!(error.kind(), expected, "after {earlier}: {error}");
    }
}
