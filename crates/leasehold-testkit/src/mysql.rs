//! A private MariaDB server, or the MySQL server that `LEASEHOLD_MYSQL_SERVER` names.

use crate::process::{Process, TempFolder, free_port, read_text, wait_until};
use crate::tool::Tool;
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

/// The path of Oracle's `mysqld`, if it is used instead of MariaDB.
static MYSQLD: LazyLock<Option<String>> =
    LazyLock::new(|| std::env::var("LEASEHOLD_MYSQL_SERVER").ok());

/// Copying a data directory is much faster than creating one.
static EMPTY_DATABASE: LazyLock<TempFolder> = LazyLock::new(|| {
    let folder = TempFolder::new();
    let data = format!("--datadir={}", folder.join("data").display());
    let mut install = Command::new(MYSQLD.as_deref().unwrap_or("mariadb-install-db"));
    // Concurrent installs would remove each other's temporary tables.
    install.env("TMPDIR", &*folder);
    install
        .args(["--no-defaults", user_option(), &data])
        .args(size_options());
    match *MYSQLD {
        Some(_) => install.arg("--initialize-insecure"),
        None => install.args(["--auth-root-authentication-method=normal", "--skip-test-db"]),
    };
    let output = install.output().unwrap();
    assert!(
        output.status.success(),
        "{install:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    folder
});

/// The default redo log has about 100 MB, which each server would copy. MySQL also gets MariaDB's
/// defaults: no binary log, and no second port. MySQL 5.7 lacks the `--loose` options.
fn size_options() -> &'static [&'static str] {
    match *MYSQLD {
        Some(_) => &[
            "--loose-innodb-redo-log-capacity=16M",
            "--skip-log-bin",
            "--loose-mysqlx=OFF",
        ],
        None => &["--innodb-log-file-size=16M"],
    }
}

/// The MySQL 5.7 of conda-forge does not find the texts of its errors by itself.
fn messages_option() -> Option<String> {
    let prefix = Path::new(MYSQLD.as_deref()?).parent()?.parent()?;
    let folder = prefix.join("share/mysql");
    if !folder.join("english/errmsg.sys").exists() {
        return None;
    }
    Some(format!("--lc-messages-dir={}", folder.display()))
}

/// A MariaDB or MySQL server that is killed on drop.
pub struct MysqlServer {
    process: Option<Process>,
    port: u16,
    command: Vec<String>,
    folder: TempFolder,
}

impl MysqlServer {
    /// Starts a server and waits until it is ready.
    pub fn start() -> MysqlServer {
        MysqlServer::start_with(&[])
    }

    /// Starts a server with extra options, such as `["--max-connections=3"]`.
    pub fn start_with(options: &[&str]) -> MysqlServer {
        Tool::Mariadb.require();
        MysqlServer::start_in(EMPTY_DATABASE.copy(), user_option(), options)
    }

    /// Like [`MysqlServer::start_with`], but never runs the server as root.
    pub(crate) fn start_unprivileged(options: &[&str]) -> MysqlServer {
        if !rustix::process::geteuid().is_root() {
            return MysqlServer::start_with(options);
        }

        Tool::Mariadb.require();
        let folder = EMPTY_DATABASE.copy();
        let chown = Command::new("chown")
            .args(["-R", "nobody"])
            .arg(&*folder)
            .status();
        assert!(chown.unwrap().success(), "chown {}", folder.display());
        MysqlServer::start_in(folder, "--user=nobody", options)
    }

    fn start_in(folder: TempFolder, user: &str, options: &[&str]) -> MysqlServer {
        let data = format!("--datadir={}", folder.join("data").display());
        let port = free_port();
        let file = |option: &str, name: &str| format!("--{option}={}", folder.join(name).display());
        let socket = file("socket", "s");
        let pid = file("pid-file", "pid");
        let port_option = format!("--port={port}");

        // At its start, a server deletes all temporary tables in this directory, even another's.
        let temp_dir = format!("--tmpdir={}", folder.display());

        let speed_options = [
            "--innodb-flush-log-at-trx-commit=0",
            "--innodb-buffer-pool-size=64M",
            "--bind-address=127.0.0.1",
        ];
        let program = MYSQLD.as_deref().unwrap_or("mariadbd");
        let command = [
            &[
                program,
                "--no-defaults",
                user,
                &data,
                &socket,
                &pid,
                &temp_dir,
                &port_option,
            ][..],
            &speed_options,
            size_options(),
            options,
        ]
        .concat();
        let mut command: Vec<String> = command.into_iter().map(str::to_owned).collect();
        command.extend(messages_option());
        let mut server = MysqlServer {
            process: None,
            port,
            command,
            folder,
        };
        server.restart();
        server
    }

    /// Starts a read-only replica of this server, which needs `--log-bin` and a `--server-id`.
    pub fn start_replica(&self) -> MysqlServer {
        // MySQL keeps its UUID in this file, and a replica needs another.
        let folder = EMPTY_DATABASE.copy();
        let _ = std::fs::remove_file(folder.join("data/auto.cnf"));
        let id = format!("--server-id={}", self.port);
        let replica = MysqlServer::start_in(folder, user_option(), &[&id, "--read-only"]);

        replica.query_with_current_terms(&format!(
            "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USER = 'root'; START SLAVE",
            self.port
        ));
        replica
    }

    /// Disconnects this replica from its primary, so that it lacks all later commits.
    pub fn stop_replication(&self) {
        self.query_with_current_terms("STOP SLAVE");
    }

    /// MySQL 8.4 has dropped the terms that MariaDB and MySQL 5.7 need.
    fn query_with_current_terms(&self, sql: &str) {
        if self.try_query(sql).is_err() {
            let sql = sql.replace("MASTER TO", "REPLICATION SOURCE TO");
            self.query(&sql.replace("MASTER", "SOURCE").replace("SLAVE", "REPLICA"));
        }
    }

    /// Kills the server, and restarts it with its data.
    pub fn restart(&mut self) {
        if let Some(process) = &self.process {
            process.signal(Signal::KILL);
        }
        self.process = None;
        let log = self.folder.join("log");
        let command = self.command.iter().map(String::as_str).collect::<Vec<_>>();
        let process = self.process.insert(Process::start(&log, &command));
        wait_until("server did not start: mysqld", || {
            assert!(process.is_running(), "mysqld exited: {}", read_text(&log));
            client_command(self.port, "SELECT 1")
                .output()
                .unwrap()
                .status
                .success()
        });
    }

    /// The URL of one database, for Leasehold.
    pub fn url(&self, database: &str) -> String {
        format!("mysql://root@127.0.0.1:{}/{database}", self.port)
    }

    /// Sends a signal to the server.
    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().unwrap().signal(signal);
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's error log.
    pub fn log(&self) -> String {
        read_text(&self.folder.join("log"))
    }

    /// Executes a statement, and returns its rows as text.
    pub fn query(&self, sql: &str) -> Vec<String> {
        self.try_query(sql)
            .unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    /// Executes a statement, and returns its rows as text.
    ///
    /// # Errors
    /// Returns the server's error message.
    pub fn try_query(&self, sql: &str) -> Result<Vec<String>, String> {
        let output = client_command(self.port, sql).output().unwrap();
        let rows = String::from_utf8(output.stdout).unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            Ok(rows.lines().map(str::to_owned).collect())
        } else {
            Err(error.into_owned())
        }
    }
}

/// The server runs as root only with `--user=root`. Other users get an option that is the default
/// anyway, so that callers always have one argument to pass.
fn user_option() -> &'static str {
    if rustix::process::geteuid().is_root() {
        "--user=root"
    } else {
        "--skip-external-locking"
    }
}

fn client_command(port: u16, sql: &str) -> Command {
    let mut client = Command::new("mariadb");
    client.args(["--no-defaults", "-h", "127.0.0.1", "-P", &port.to_string()]);
    client.args(["-u", "root", "-N", "-B", "-e", sql]);
    client
}
