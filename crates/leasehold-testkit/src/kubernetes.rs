//! A private Kubernetes API server with its etcd, without a cluster.

use crate::etcd::EtcdServer;
use crate::process::{Process, TempFolder, free_port, read_text, wait_until};
use crate::tool::Tool;
use rustix::process::Signal;
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// A private namespace on a shared API server.
pub struct Namespace {
    /// The API server, which all tests of this process share.
    pub server: &'static KubeServer,
    /// The name of the namespace.
    pub name: String,
}

impl Namespace {
    /// Creates a namespace with a new name.
    pub fn create() -> Namespace {
        static SERVER: OnceLock<KubeServer> = OnceLock::new();
        static NEXT_NAMESPACE_ID: AtomicU32 = AtomicU32::new(0);
        let server = SERVER.get_or_init(KubeServer::start);
        let name = format!("n{}", NEXT_NAMESPACE_ID.fetch_add(1, Ordering::Relaxed));
        let body = format!(r#"{{"metadata":{{"name":"{name}"}}}}"#);
        server
            .call("admin", "POST", "/api/v1/namespaces", &body)
            .unwrap();
        Namespace { server, name }
    }

    /// The URL for Leasehold, as this user.
    pub fn url_as(&self, user: &str) -> String {
        let url = self.server.url_at(self.server.port(), user);
        url.replace("//default", &format!("//{}", self.name))
    }

    /// The URL for Leasehold.
    pub fn url(&self) -> String {
        self.url_as("admin")
    }

    /// Sends a request for the Leases of this namespace, and returns the response.
    pub fn leases(&self, method: &str, suffix: &str, body: &str) -> String {
        self.server.leases(&self.name, method, suffix, body)
    }
}

/// An API server that is killed on drop.
pub struct KubeServer {
    process: Option<Process>,
    // Dropped after the API server.
    etcd: EtcdServer,
    port: u16,
    folder: TempFolder,
    extra_options: Vec<String>,
}

/// The token file. Each user's token is its name.
const USERS: &str = "admin,admin,admin,\"system:masters\"\napp,app,app\n";

impl KubeServer {
    /// Starts a server and waits until it is ready.
    pub fn start() -> KubeServer {
        KubeServer::start_with(Vec::new())
    }

    /// Starts a server with extra command-line options.
    pub fn start_with(extra_options: Vec<String>) -> KubeServer {
        Tool::Kubernetes.require();
        let port = free_port();
        let etcd = EtcdServer::start();
        let folder = TempFolder::new();
        std::fs::write(folder.join("tokens"), USERS).unwrap();
        let key = folder.join("key").display().to_string();
        let output = Command::new("openssl")
            .args(["genrsa", "-out", &key, "2048"])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let mut server = KubeServer {
            process: None,
            etcd,
            port,
            folder,
            extra_options,
        };
        server.restart();
        server
    }

    /// Restarts the API server. Its data stay in etcd.
    pub fn restart(&mut self) {
        self.process = None;
        let file = |name: &str| self.folder.join(name).display().to_string();
        let options = [
            (
                "etcd-servers",
                self.etcd.url().replace("etcd://", "http://"),
            ),
            ("bind-address", "127.0.0.1".to_owned()),
            ("advertise-address", "127.0.0.1".to_owned()),
            ("secure-port", self.port.to_string()),
            ("service-account-issuer", "https://local".to_owned()),
            ("service-account-key-file", file("key")),
            ("service-account-signing-key-file", file("key")),
            ("token-auth-file", file("tokens")),
            ("authorization-mode", "RBAC".to_owned()),
            ("cert-dir", file("certificates")),
            ("service-cluster-ip-range", "10.0.0.0/24".to_owned()),
            ("disable-admission-plugins", "ServiceAccount".to_owned()),
        ];
        let options: Vec<String> = options
            .iter()
            .map(|(name, value)| format!("--{name}={value}"))
            .collect();
        let command: Vec<&str> = ["kube-apiserver"]
            .into_iter()
            .chain(
                options
                    .iter()
                    .chain(&self.extra_options)
                    .map(String::as_str),
            )
            .collect();
        let log = self.folder.join("log");
        self.process = Some(Process::start(&log, &command));
        wait_until("server did not start: kube-apiserver", || {
            let process = self.process.as_ref().unwrap();
            assert!(
                process.is_running(),
                "the API server exited: {}",
                read_text(&log)
            );
            self.call("admin", "GET", "/readyz", "").is_ok()
        });
    }

    /// Sends a request as this user, and returns the response.
    ///
    /// # Errors
    /// Returns the response body if the request fails.
    pub fn call(&self, user: &str, method: &str, path: &str, body: &str) -> Result<String, String> {
        let kind = if method == "PATCH" {
            "merge-patch+json"
        } else {
            "json"
        };
        self.send(user, method, kind, path, body)
    }

    fn send(
        &self,
        user: &str,
        method: &str,
        kind: &str,
        path: &str,
        body: &str,
    ) -> Result<String, String> {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--fail-with-body",
            "--insecure",
            "--request",
            method,
        ])
        .args(["--header", &format!("Authorization: Bearer {user}")])
        .args([
            "--header",
            &format!("Content-Type: application/{kind}"),
            "--data-binary",
            body,
        ])
        .arg(format!("https://127.0.0.1:{}{path}", self.port));
        let output = curl.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    /// Creates the objects of a manifest in a namespace.
    pub fn apply(&self, namespace: &str, manifest: &str) {
        for object in manifest.split("\n---\n") {
            let value = |name: &str| {
                let mut lines = object.lines();
                let line = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
                line.unwrap_or_else(|| panic!("no {name} in {object}"))
                    .to_owned()
            };
            let version = value("apiVersion");
            let kind = value("kind").to_lowercase();
            let group = if version == "v1" { "api" } else { "apis" };
            let path = format!("/{group}/{version}/namespaces/{namespace}/{kind}s");
            let result = self.send("admin", "POST", "yaml", &path, object);
            result.unwrap_or_else(|error| panic!("{kind}: {error}"));
        }
    }

    /// Returns a token for this service account, like the one that its pods get.
    pub fn token_of(&self, namespace: &str, account: &str) -> String {
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let response = self.call("admin", "POST", &path, r#"{"spec":{}}"#).unwrap();
        let response: serde_json::Value = serde_json::from_str(&response).unwrap();
        response["status"]["token"].as_str().unwrap().to_owned()
    }

    /// Sends a request for the Leases of a namespace as an administrator, and returns the response.
    pub fn leases(&self, namespace: &str, method: &str, suffix: &str, body: &str) -> String {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases{suffix}");
        self.call("admin", method, &path, body)
            .unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Writes a kubeconfig for this user and a server at `port`. Returns the URL for Leasehold.
    pub fn url_at(&self, port: u16, user: &str) -> String {
        static NEXT_FILE_ID: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_FILE_ID.fetch_add(1, Ordering::Relaxed);
        let file = self.folder.join(format!("kubeconfig{number}"));
        let ca_file = self.folder.join("certificates/apiserver.crt");
        let text = format!(
            "current-context: test\ncontexts: [{{name: test, context: {{cluster: test, user: test}}}}]\nclusters:\n- name: test\n  cluster: {{server: 'https://127.0.0.1:{port}', certificate-authority: {}}}\nusers: [{{name: test, user: {{token: {user}}}}}]\n",
            ca_file.display()
        );
        std::fs::write(&file, text).unwrap();
        format!("kubernetes://default?kubeconfig={}", file.display())
    }

    /// The URL for Leasehold.
    pub fn url(&self) -> String {
        self.url_at(self.port, "admin")
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sends a signal to the server.
    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().unwrap().signal(signal);
    }
}

impl Drop for KubeServer {
    /// Prints the log if the test failed, since the server may have exited.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = read_text(&self.folder.join("log"));
            let last_lines: Vec<&str> = log.lines().rev().take(20).collect();
            println!(
                "the last lines of the API server, in reverse:\n{}",
                last_lines.join("\n")
            );
        }
    }
}
