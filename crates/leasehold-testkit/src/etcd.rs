//! A private etcd server, or several that form a cluster.

use crate::process::{Process, TempFolder, free_port, read_text, wait_until};
use crate::tool::Tool;
use rustix::process::Signal;
use std::process::Command;

/// An etcd server that is killed on drop.
pub struct EtcdServer {
    process: Option<Process>,
    port: u16,
    command: Vec<String>,
    folder: TempFolder,
}

impl EtcdServer {
    /// Starts a server and waits until it is ready.
    pub fn start() -> EtcdServer {
        EtcdServer::start_with(&[])
    }

    /// Starts a server with extra command-line options.
    pub fn start_with(options: &[&str]) -> EtcdServer {
        EtcdServer::cluster(1, options).remove(0)
    }

    /// Starts several servers that elect a leader.
    pub fn cluster(members: usize, options: &[&str]) -> Vec<EtcdServer> {
        Tool::Etcd.require();
        let ports: Vec<u16> = (0..members * 2).map(|_| free_port()).collect();
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let initial_cluster: Vec<String> = (0..members)
            .map(|n| format!("n{n}={}", url(ports[2 * n + 1])))
            .collect();
        let new_member = |n: usize| {
            let client = url(ports[2 * n]);
            let peer = url(ports[2 * n + 1]);
            let folder = TempFolder::new();
            let name = format!("n{n}");
            let data = folder.join("data").display().to_string();
            let initial_cluster = initial_cluster.join(",");
            let base = [
                "etcd",
                "--unsafe-no-fsync",
                "--name",
                &name,
                "--data-dir",
                &data,
            ];
            let cluster = ["--initial-cluster", &initial_cluster];
            let clients = [
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ];
            let peers = [
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ];
            let args = [&base[..], &cluster, &clients, &peers, options].concat();
            let command = args.into_iter().map(str::to_owned).collect();
            EtcdServer {
                process: None,
                port: ports[2 * n],
                command,
                folder,
            }
        };
        let mut servers: Vec<EtcdServer> = (0..members).map(new_member).collect();
        servers.iter_mut().for_each(EtcdServer::spawn);
        servers.iter().for_each(EtcdServer::wait_until_ready);
        servers
    }

    /// Shuts the server down as a service manager does, and waits for its exit.
    pub fn stop(&self) {
        self.signal(Signal::TERM);
        let process = self.process.as_ref().unwrap();
        wait_until("etcd did not exit", || !process.is_running());
    }

    /// Restarts the server with its data.
    pub fn restart(&mut self) {
        self.spawn();
        self.wait_until_ready();
    }

    /// Restarts the server with an additional TLS listener, and returns its port.
    pub fn serve_tls(&mut self, key: &str, certificate: &str) -> u16 {
        let port = free_port();
        let index = self
            .command
            .iter()
            .position(|arg| arg == "--listen-client-urls")
            .unwrap();
        self.command[index + 1] += &format!(",https://127.0.0.1:{port}");
        self.command
            .extend(["--key-file", key, "--cert-file", certificate].map(str::to_owned));
        self.restart();
        port
    }

    fn spawn(&mut self) {
        self.process = None;
        let command: Vec<&str> = self.command.iter().map(String::as_str).collect();
        self.process = Some(Process::start(&self.folder.join("log"), &command));
    }

    fn wait_until_ready(&self) {
        wait_until("server did not start: etcd", || {
            let process = self.process.as_ref().unwrap();
            assert!(
                process.is_running(),
                "etcd exited: {}",
                read_text(&self.folder.join("log"))
            );
            self.is_healthy()
        });
    }

    /// With authentication, a healthy server rejects the read for lack of a user.
    fn is_healthy(&self) -> bool {
        let output = self.etcdctl(&["get", "nothing"]).output().unwrap();
        output.status.success()
            || String::from_utf8_lossy(&output.stderr).contains("user name is empty")
    }

    /// Enables authentication. The user `app` (password `right`) may use only the keys that start
    /// with `prefix`. The password of `root` is `secret`.
    pub fn enable_auth(&self, prefix: &str) {
        let setup = [
            "user add root:secret",
            "user add app:right",
            "role add locks",
            "user grant-role root root",
        ];
        for args in [&setup[..], &["user grant-role app locks"]].concat() {
            self.ctl(&args.split(' ').collect::<Vec<_>>());
        }
        self.ctl(&[
            "role",
            "grant-permission",
            "--prefix",
            "locks",
            "readwrite",
            prefix,
        ]);
        self.ctl(&["auth", "enable"]);
    }

    /// The URL for Leasehold.
    pub fn url(&self) -> String {
        format!("etcd://127.0.0.1:{}", self.port)
    }

    /// How many gRPC requests the server has received.
    pub fn request_count(&self) -> u64 {
        self.sum_metrics("grpc_server_started_total{")
    }

    /// How many watch streams clients have opened.
    pub fn watch_count(&self) -> u64 {
        self.sum_metrics("grpc_server_started_total{grpc_method=\"Watch\"")
    }

    fn sum_metrics(&self, prefix: &str) -> u64 {
        let url = format!("http://127.0.0.1:{}/metrics", self.port());
        let output = Command::new("curl")
            .args(["-sf", "--noproxy", "*", &url])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let metrics = String::from_utf8(output.stdout).unwrap();
        let counters = metrics.lines().filter(|line| line.starts_with(prefix));
        counters
            .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sends a signal to the server.
    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().unwrap().signal(signal);
    }

    fn etcdctl(&self, args: &[&str]) -> Command {
        let mut command = Command::new("etcdctl");
        command
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &format!("127.0.0.1:{}", self.port)])
            .args(args);
        command
    }

    /// Runs `etcdctl`, and returns the lines of its output.
    ///
    /// # Errors
    /// Returns its error output if it fails.
    pub fn try_ctl(&self, args: &[&str]) -> Result<Vec<String>, String> {
        let output = self.etcdctl(args).output().unwrap();
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(String::from_utf8(output.stdout)
            .unwrap()
            .lines()
            .filter(|line| !line.is_empty())
            .map(str::to_owned)
            .collect())
    }

    /// Runs `etcdctl`, and returns the lines of its output.
    pub fn ctl(&self, args: &[&str]) -> Vec<String> {
        self.try_ctl(args)
            .unwrap_or_else(|error| panic!("{args:?}: {error}"))
    }
}
