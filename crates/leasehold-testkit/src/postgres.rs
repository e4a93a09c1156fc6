//! A private PostgreSQL server.

use crate::process::{Process, TempFolder, free_port, read_text, wait_until};
use crate::tool::Tool;
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Copying a data directory is much faster than running `initdb`.
static EMPTY_CLUSTER: LazyLock<TempFolder> = LazyLock::new(|| create_cluster("UTF8"));

fn create_cluster(encoding: &str) -> TempFolder {
    let folder = TempFolder::new();
    let data = folder.join("data");
    let output = as_postgres(&find_program("initdb"))
        .args([
            "-A",
            "trust",
            "-N",
            "--no-locale",
            "-E",
            encoding,
            "-U",
            "postgres",
            "-D",
        ])
        .arg(&data)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "initdb: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    folder
}

/// A PostgreSQL server that is killed on drop.
pub struct PostgresServer {
    process: Option<Process>,
    port: u16,
    folder: TempFolder,
    settings: Vec<String>,
}

impl PostgresServer {
    /// Starts a server and waits until it is ready.
    pub fn start() -> PostgresServer {
        PostgresServer::start_with(&[])
    }

    /// Starts a server with extra settings, such as `["max_connections=3"]`.
    pub fn start_with(settings: &[&str]) -> PostgresServer {
        Tool::Postgres.require();
        PostgresServer::start_in(EMPTY_CLUSTER.copy(), settings)
    }

    /// Like [`PostgresServer::start_with`], but its databases have this encoding.
    pub fn start_with_encoding(encoding: &str, settings: &[&str]) -> PostgresServer {
        Tool::Postgres.require();
        PostgresServer::start_in(create_cluster(encoding), settings)
    }

    fn start_in(folder: TempFolder, settings: &[&str]) -> PostgresServer {
        let port = free_port();
        let settings = settings
            .iter()
            .map(|setting| (*setting).to_owned())
            .collect();
        let mut server = PostgresServer {
            process: None,
            port,
            folder,
            settings,
        };
        server.spawn();
        server
    }

    /// Starts the server process, for example after [`PostgresServer::crash`].
    pub fn spawn(&mut self) {
        let data = self.folder.join("data");
        let sockets = self.folder.display().to_string();
        let mut command = as_postgres(&find_program("postgres"));
        command
            .arg("-D")
            .arg(data)
            .args(["-p", &self.port.to_string(), "-k", &sockets]);
        for setting in [
            "listen_addresses=127.0.0.1",
            "fsync=off",
            "synchronous_commit=off",
            "full_page_writes=off",
        ] {
            command.args(["-c", setting]);
        }
        command.args(self.settings.iter().flat_map(|setting| ["-c", setting]));
        let args: Vec<String> = [command.get_program()]
            .into_iter()
            .chain(command.get_args())
            .map(|arg| arg.to_str().unwrap().to_owned())
            .collect();
        let log = self.folder.join("log");
        self.process = Some(Process::start(
            &log,
            &args.iter().map(String::as_str).collect::<Vec<_>>(),
        ));
        wait_until("server did not start: postgres", || {
            let ready = Command::new(find_program("pg_isready"))
                .args(["-q", "-h", "127.0.0.1", "-p", &self.port.to_string()])
                .status();
            let process = self.process.as_ref().unwrap();
            assert!(process.is_running(), "postgres exited: {}", read_text(&log));
            ready.unwrap().success()
        });
    }

    /// Starts a streaming standby of this server, with `name` as its `application_name`.
    pub fn start_standby(&self, name: &str) -> PostgresServer {
        let folder = EMPTY_CLUSTER.copy();
        let data = folder.join("data");
        std::fs::remove_dir_all(&data).unwrap();

        let source = format!("{}?application_name={name}", self.url());
        let backup = as_postgres(&find_program("pg_basebackup"))
            .args(["--write-recovery-conf", "--no-sync", "--checkpoint=fast"])
            .args(["--dbname", &source, "--pgdata"])
            .arg(data)
            .output()
            .unwrap();
        assert!(backup.status.success(), "{backup:?}");
        PostgresServer::start_in(folder, &[])
    }

    /// Disconnects this standby from its primary, so that it lacks all later commits.
    pub fn stop_replication(&self) {
        self.query("ALTER SYSTEM SET primary_conninfo = ''");
        self.query("SELECT pg_reload_conf()");
        wait_until("the standby still receives WAL", || {
            self.query("SELECT count(*) FROM pg_stat_wal_receiver") == ["0"]
        });
    }

    /// The URL for Leasehold.
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Executes a statement, and returns its rows as text.
    pub fn query(&self, sql: &str) -> Vec<String> {
        let address = [
            "-h",
            "127.0.0.1",
            "-p",
            &self.port.to_string(),
            "-U",
            "postgres",
            "-d",
            "postgres",
        ]
        .map(str::to_owned);
        let output = Command::new(find_program("psql"))
            .args(address)
            .args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-c", sql])
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{sql}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout)
            .unwrap()
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Sets `synchronous_standby_names`. The server has no standby, so unless `name` is empty, each
    /// synchronous commit then waits until [`PostgresServer::cancel_commits`].
    pub fn set_synchronous_standby(&self, name: &str) {
        self.query(&format!(
            "ALTER SYSTEM SET synchronous_standby_names = '{name}'"
        ));
        self.query("SELECT pg_reload_conf()");

        // The checkpointer applies the setting a moment after the reload, so a commit has to show it.
        let commit = "SET statement_timeout = 0; SET synchronous_commit = on; SELECT pg_logical_emit_message(true, 'probe', '')";
        wait_until("the setting has no effect", || {
            std::thread::scope(|scope| {
                let probe = scope.spawn(|| self.query(commit));
                let mut has_waited = false;
                while !probe.is_finished() {
                    has_waited |= self.cancel_commits() > 0;
                }
                has_waited != name.is_empty()
            })
        });
    }

    /// Cancels the commits that wait for a standby, and returns their number.
    pub fn cancel_commits(&self) -> usize {
        let sql =
            "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        self.query(sql).len()
    }

    /// Stops the server and all its connections immediately, as a crash would.
    pub fn crash(&self) {
        let process = self.process.as_ref().unwrap();
        process.signal(Signal::QUIT);
        wait_until("postgres did not exit", || !process.is_running());
    }

    /// Restarts the server on the same port, with its data.
    pub fn restart(&mut self) {
        self.crash();
        self.spawn();
    }

    /// Restarts the server as a standby, and promotes it.
    pub fn fail_over(&mut self) {
        self.crash();
        std::fs::write(self.folder.join("data/standby.signal"), "").unwrap();
        self.spawn();
        assert_eq!(self.query("SELECT pg_promote()"), ["t"]);
    }

    /// Sends a signal to the server and its backend processes.
    pub fn signal_all(&self, signal: Signal) {
        self.process.as_ref().unwrap().signal_with_children(signal);
    }

    /// Requires password authentication for this user.
    pub fn require_password(&self, user: &str) {
        self.prepend_hba_rule(&format!("host all {user} 127.0.0.1/32 scram-sha-256"));
    }

    /// Adds a rule to `pg_hba.conf` that takes precedence over all others.
    pub fn prepend_hba_rule(&self, rule: &str) {
        let file = self.folder.join("data/pg_hba.conf");
        let rules = read_text(&file);
        std::fs::write(&file, format!("{rule}\n{rules}")).unwrap();
        self.query("SELECT pg_reload_conf()");
    }
}

/// PgBouncer in transaction mode, in which each transaction may get another connection.
pub struct Pooler {
    _process: Process,
    port: u16,
    _folder: TempFolder,
}

impl Pooler {
    /// Starts PgBouncer in front of `server`.
    pub fn start(server: &PostgresServer) -> Pooler {
        Pooler::start_with(server, "")
    }

    /// Like [`Pooler::start`], with further lines of `pgbouncer.ini`, which override the defaults.
    pub fn start_with(server: &PostgresServer, settings: &str) -> Pooler {
        Pooler::for_port(server.port(), settings)
    }

    /// Like [`Pooler::start_with`], for the server or the proxy on this port.
    pub fn for_port(server_port: u16, settings: &str) -> Pooler {
        Tool::Pgbouncer.require();
        let folder = TempFolder::new();
        let port = free_port();
        let file = folder.join("pgbouncer.ini");
        let users = folder.join("users");
        std::fs::write(&users, "\"postgres\" \"\"\n").unwrap();
        let config = format!(
            "[databases]\npostgres = host=127.0.0.1 port={server_port}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
             auth_type = trust\nauth_file = {}\npool_mode = transaction\ndefault_pool_size = 3\nunix_socket_dir =\n{settings}\n",
            users.display()
        );
        std::fs::write(&file, config).unwrap();
        let command = as_postgres(Path::new("pgbouncer"));
        let args = [command.get_program()]
            .into_iter()
            .chain(command.get_args())
            .map(|arg| arg.to_str().unwrap());
        let args: Vec<&str> = args.chain([file.to_str().unwrap()]).collect();
        let process = Process::start(&folder.join("log"), &args);
        wait_until("server did not start: pgbouncer", || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        Pooler {
            _process: process,
            port,
            _folder: folder,
        }
    }

    /// The URL for Leasehold.
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// The port on which it listens.
    pub fn port(&self) -> u16 {
        self.port
    }
}

/// Finds a program beside `LEASEHOLD_POSTGRES_SERVER`, or else where Debian keeps it, out of `PATH`.
pub fn find_program(name: &str) -> PathBuf {
    if let Some(server) = std::env::var_os("LEASEHOLD_POSTGRES_SERVER") {
        return Path::new(&server).with_file_name(name);
    }

    let versions = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let mut found: Vec<PathBuf> = versions
        .map(|version| version.path().join("bin").join(name))
        .filter(|file| file.is_file())
        .collect();
    found.sort();
    found.pop().unwrap_or_else(|| PathBuf::from(name))
}

/// The server refuses to run as root.
fn as_postgres(program: &Path) -> Command {
    if !rustix::process::geteuid().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command
        .args(["--reuid=postgres", "--regid=postgres", "--clear-groups"])
        .arg(program)
        .current_dir("/");
    command
}
