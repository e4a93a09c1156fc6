//! A lock database in a temporary directory, with clients in this process and in others.

use crate::support::sqlite::Database;
use futures_util::FutureExt;
use leasehold::conformance::{Requester, Store};
use leasehold::engine::{ClientInfo, Event, Operation, Request};
use leasehold::engines;
use leasehold::runtime::Runtime;
use leasehold::{ClaimId, Error, Instant, ResourceName};
use leasehold_core::{
    ClaimOptions, ClaimReply, Grant, LeaseSpan, LeaseTerms, ReleaseMode, ReleaseReply, ReqNo,
};
use leasehold_testkit::child;
use rusqlite::Connection;
use rustix::fs::{FlockOperation, flock};
use std::assert_matches;
use std::env;
use std::fs::{self, File};
use std::future::Future;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;

const MAX_WAIT: Duration = Duration::from_mins(1);
const JOB_VAR: &str = "LEASEHOLD_TEST_JOB";
const DATABASE_VAR: &str = "LEASEHOLD_TEST_DATABASE";
const NOBODY_ID: u32 = 65_534;

/// Returns terms under which nothing expires during a test.
pub fn long_terms() -> LeaseTerms {
    let second = Duration::from_secs(1);
    LeaseTerms {
        ttl: second * 90,
        lock_delay: Duration::ZERO,
        entry_ttl: second * 60,
        heartbeat_interval: second,
    }
}

pub fn short_terms() -> LeaseTerms {
    terms(Duration::from_millis(600))
}

fn terms(ttl: Duration) -> LeaseTerms {
    LeaseTerms {
        ttl,
        lock_delay: Duration::ZERO,
        entry_ttl: ttl / 4 * 3,
        heartbeat_interval: ttl / 4,
    }
}

pub fn name(text: &str) -> ResourceName {
    ResourceName::new(text).unwrap()
}

/// Runs a future to completion without a runtime.
pub fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        thread::park();
    }
}

/// One test's lock database.
pub struct TestDb(Database);

impl TestDb {
    pub fn new() -> TestDb {
        TestDb(Database::new())
    }

    pub fn path(&self) -> PathBuf {
        self.0.path()
    }

    pub fn directory(&self) -> &Path {
        self.0.directory()
    }

    pub fn wake_dir(&self) -> PathBuf {
        self.directory().join("locks.db-wake")
    }

    pub fn raw(&self) -> Connection {
        self.0.raw_connection()
    }

    /// Opens a client in this process.
    pub fn client(&self) -> Client {
        self.client_at(&self.path())
    }

    pub fn client_at(&self, path: &Path) -> Client {
        Client::open(path, self.0.runtime().clone(), "test").unwrap()
    }

    pub fn try_open(&self) -> Result<Client, Error> {
        Client::open(&self.path(), self.0.runtime().clone(), "test")
    }

    /// Starts a child process that runs a job; see [`run_job`].
    pub fn spawn(&self, job: &str, argument: &str) -> Process {
        Process::start(&mut self.command(&format!("{job} {argument}")))
    }

    /// Starts a job without privileges, even if this process runs as root.
    pub fn spawn_unprivileged(&self, job: &str) -> Process {
        if !is_root() {
            return Process::start(&mut self.command(job));
        }

        // The other user may be unable to enter the directories above the test binary.
        let mut command = Command::new("/proc/self/exe");
        Process::start(
            self.configure(&mut command, job)
                .uid(NOBODY_ID)
                .gid(NOBODY_ID),
        )
    }

    /// Starts a job with a file size limit, in `ulimit` blocks. Writes beyond it fail.
    pub fn spawn_limited(&self, job: &str, blocks: u32) -> Process {
        let mut command = Command::new("sh");
        // An ignored signal stays ignored in the program that replaces the shell.
        command.args([
            "-c",
            &format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$@\""),
            "sh",
        ]);
        command.arg(env::current_exe().unwrap());
        Process::start(self.configure(&mut command, job))
    }

    fn command(&self, job: &str) -> Command {
        let mut command = Command::new(env::current_exe().unwrap());
        self.configure(&mut command, job);
        command
    }

    fn configure<'c>(&self, command: &'c mut Command, job: &str) -> &'c mut Command {
        command
            .args(child::arguments(super::MODULE, "child_runs_job"))
            .args(["--nocapture"]);
        command.env(JOB_VAR, job).env(DATABASE_VAR, self.path())
    }

    /// Counts the rows of holders and waiters.
    pub fn row_count(&self) -> i64 {
        let sql = "SELECT (SELECT count(*) FROM holder) + (SELECT count(*) FROM waiter)";
        self.raw().query_row(sql, [], |row| row.get(0)).unwrap()
    }

    pub fn socket_count(&self) -> usize {
        let names = fs::read_dir(self.wake_dir())
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        names
            .filter(|name| name.to_string_lossy().ends_with(".sock"))
            .count()
    }

    pub fn file_mode(&self, path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    /// Marks all rows of a table as written during another boot.
    pub fn mark_other_boot(&self, table: &str) {
        let rows = self
            .raw()
            .execute(&format!("UPDATE {table} SET boot = 'of old/1'"), [])
            .unwrap();
        assert!(rows > 0, "the table {table} is empty");
    }

    pub fn assert_no_residue(&self) {
        assert_eq!(self.row_count(), 0, "no holder, no waiter");
        assert_eq!(self.socket_count(), 0, "no socket");
        let names = fs::read_dir(self.directory())
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
        names.retain(|name| name != "inside");
        names.sort();
        assert_eq!(names, ["locks.db", "locks.db-wake"]);
    }

    pub fn eventually(&self, description: &str, condition: impl Fn() -> bool) {
        let deadline = self.0.runtime().now() + MAX_WAIT;
        while !condition() {
            assert!(
                self.0.runtime().now() < deadline,
                "{description}: not within {MAX_WAIT:?}"
            );
            thread::sleep(Duration::from_millis(10));
        }
    }
}

pub fn is_root() -> bool {
    fs::metadata("/proc/self").unwrap().uid() == 0
}

/// Turns a claim request into request number `req_no` of a waiter.
pub fn as_waiter(request: Request, req_no: ReqNo) -> Request {
    let options = ClaimOptions {
        no: req_no,
        first: req_no.0 <= 1,
        wait: true,
        spare: 0,
    };
    Request {
        number: req_no,
        operation: Operation::Claim(options),
        ..request
    }
}

pub fn release_request(resource: &str, claim: ClaimId, mode: ReleaseMode) -> Request {
    Request::new(
        name(resource),
        claim,
        long_terms(),
        Operation::Release(mode),
    )
}

#[derive(Debug)]
pub struct Client {
    pub engine: Requester,
    pub events: UnboundedReceiver<Event>,
    pub runtime: Runtime,
    id: u64,
}

impl Client {
    fn open(path: &Path, runtime: Runtime, label: &str) -> Result<Client, Error> {
        let info = ClientInfo {
            host: "host".into(),
            pid: std::process::id(),
            program: "test".into(),
            label: Some(label.into()),
        };
        let id = runtime.random();
        let url = format!("sqlite:{}", path.display());
        let open = |context| engines::open(&url, context);
        // Opening a file awaits nothing.
        let opened = Requester::open(&runtime, id, info, open)
            .now_or_never()
            .expect("it is opened at once");
        let (engine, events) = opened?;
        Ok(Client {
            events,
            engine,
            runtime,
            id,
        })
    }

    pub fn fresh_claim(&self) -> ClaimId {
        ClaimId::new(self.id, self.runtime.random())
    }

    /// Returns a deadline for a request that should get its reply immediately.
    pub fn deadline(&self) -> Instant {
        self.runtime.now() + MAX_WAIT
    }

    /// Returns the first request of a new claim that does not wait.
    pub fn new_claim(&self, resource: &str, terms: LeaseTerms) -> Request {
        let options = ClaimOptions {
            no: ReqNo(1),
            first: true,
            wait: false,
            spare: 0,
        };
        Request::new(
            name(resource),
            self.fresh_claim(),
            terms,
            Operation::Claim(options),
        )
    }

    pub async fn try_claim(&self, resource: &str, terms: LeaseTerms) -> ClaimReply {
        self.engine
            .claim(self.new_claim(resource, terms))
            .await
            .unwrap()
    }

    /// Claims a resource that must be free.
    pub async fn must_claim(&self, resource: &str, terms: LeaseTerms) -> ClaimId {
        match self.try_claim(resource, terms).await {
            ClaimReply::Granted(grant) => grant.claim,
            other => panic!("{resource} must be free, got {other:?}"),
        }
    }

    pub async fn claim_until_granted(&self, resource: &str, terms: LeaseTerms) {
        let deadline = self.deadline();
        while !matches!(
            self.try_claim(resource, terms).await,
            ClaimReply::Granted(_)
        ) {
            assert!(self.runtime.now() < deadline, "{resource} was not granted");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn release(&self, resource: &str, claim: ClaimId) -> ReleaseReply {
        let request = release_request(
            resource,
            claim,
            ReleaseMode::Own {
                keep: Duration::ZERO,
            },
        );
        self.engine.release(request).await.unwrap()
    }

    pub async fn recv_grant(&mut self) -> Grant {
        loop {
            if let Event::Granted(grant) = self.recv(MAX_WAIT).await.expect("a grant is pushed") {
                return grant;
            }
        }
    }

    async fn recv(&mut self, timeout: Duration) -> Option<Event> {
        tokio::time::timeout(timeout, self.events.recv())
            .await
            .ok()
            .flatten()
    }

    /// Waits for a grant as the driver does. Returns the claim and its deadline on the local clock.
    async fn acquire(&mut self, resource: &str, terms: LeaseTerms) -> (ClaimId, Instant) {
        let mut request = self.new_claim(resource, terms);
        let mut send_times = Vec::new();
        loop {
            let req_no = ReqNo(u32::try_from(send_times.len()).unwrap());
            request = as_waiter(request, req_no);
            send_times.push(self.runtime.now());
            if let ClaimReply::Granted(_) = self.engine.claim(request.clone()).await.unwrap() {
                return (request.claim, send_times[send_times.len() - 1] + terms.ttl);
            }
            let heartbeat = self.runtime.now() + terms.heartbeat_interval;
            while let Some(event) = self.recv(heartbeat.since(self.runtime.now())).await {
                match event {
                    Event::Granted(Grant {
                        claim,
                        bound: LeaseSpan::FromClaim(n),
                        ..
                    }) if claim == request.claim => {
                        return (claim, send_times[n.0 as usize] + terms.entry_ttl);
                    }
                    _ => {}
                }
            }
        }
    }
}

/// A child process that runs a job.
pub struct Process {
    child: Child,
    lines: Receiver<String>,
    skipped_lines: Vec<String>,
}

impl Process {
    fn start(command: &mut Command) -> Process {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let (sender, lines) = channel();
        thread::spawn(move || {
            stderr
                .lines()
                .map_while(Result::ok)
                .all(|line| sender.send(line).is_ok())
        });
        Process {
            child,
            lines,
            skipped_lines: Vec::new(),
        }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the process reports `key`, and returns the rest of that line.
    pub fn read_report(&mut self, key: &str) -> String {
        loop {
            let line = self.lines.recv_timeout(MAX_WAIT);
            let line = line.unwrap_or_else(|_| {
                panic!(
                    "the process did not report {key}; it printed {:#?}",
                    self.skipped_lines
                )
            });
            if let Some(("", value)) = line.split_once(&format!("> {key} ")) {
                return value.into();
            }
            self.skipped_lines.push(line);
        }
    }

    pub fn read_number(&mut self, key: &str) -> u64 {
        self.read_report(key).parse().unwrap()
    }

    /// Waits for the process to exit, and returns whether it succeeded.
    pub fn wait_success(&mut self) -> bool {
        let status = self.child.wait().unwrap();
        assert_eq!(status.signal(), None);
        status.success()
    }

    pub fn close_stdin(&mut self) {
        drop(self.child.stdin.take());
    }

    /// Sends `SIGKILL` and waits for the process to exit.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Runs the job that the environment names, if [`TestDb::spawn`] started this process.
pub fn run_job() {
    let Ok(job) = env::var(JOB_VAR) else { return };
    let path = PathBuf::from(env::var_os(DATABASE_VAR).unwrap());
    let (job, argument) = job.split_once(' ').unwrap_or((&job, ""));
    let client = Client::open(&path, Runtime::with_thread("worker").unwrap(), "worker");
    let client = match client {
        Ok(client) => client,
        Err(error) => return report("error", &format!("{:?}", error.kind())),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        match job {
            "open" => report("error", "none"),
            "hold" => hold(client, argument).await,
            "try" => try_once(&client, argument).await,
            "fill" => fill_disk(&client).await,
            "queue" => queue(&client, argument).await,
            "contend" => contend(client, &path, parse_millis(argument)).await,
            "hammer" => hammer(&client, parse_millis(argument)).await,
            _ => panic!("no job {job}"),
        }
    });
}

/// Holds the lock until stdin is closed, and reports revocations meanwhile.
async fn hold(client: Client, resource: &str) {
    let claim = client
        .must_claim(resource, terms_for("forgotten", resource))
        .await;
    report("granted", &claim.to_string());
    let mut events = client.events;
    thread::spawn(move || {
        while let Some(event) = events.blocking_recv() {
            if let Event::Revoked(claim) = event {
                report("revoked", &claim.to_string());
            }
        }
    });
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
    let request = release_request(
        resource,
        claim,
        ReleaseMode::Own {
            keep: Duration::ZERO,
        },
    );
    client.engine.release(request).await.unwrap();
    client.engine.close().await.unwrap();
}

fn terms_for(short_lived: &str, resource: &str) -> LeaseTerms {
    if resource == short_lived {
        short_terms()
    } else {
        long_terms()
    }
}

/// Claims once, and keeps the lock if it gets it.
async fn try_once(client: &Client, resource: &str) {
    match client.try_claim(resource, long_terms()).await {
        ClaimReply::Granted(_) => report("reply", "granted"),
        ClaimReply::Busy(_) => report("reply", "busy"),
        other => panic!("{other:?}"),
    }
    client.engine.close().await.unwrap();
}

/// Claims new resources until a claim fails, and reports the error and the number of grants.
async fn fill_disk(client: &Client) {
    let mut held = Vec::new();
    let error = loop {
        let request =
            client.new_claim(&format!("{}:{}", held.len(), "x".repeat(400)), long_terms());
        held.push((request.resource.clone(), request.claim));
        match client.engine.claim(request).await {
            Ok(ClaimReply::Granted(_)) => {}
            Ok(other) => panic!("{other:?}"),
            Err(error) => break error,
        }
    };
    report("error", &format!("{:?}", error.kind()));
    report("granted", &format!("{}", held.len() - 1));
}

/// Queues for the lock, and waits to be killed.
async fn queue(client: &Client, resource: &str) {
    let request = as_waiter(client.new_claim(resource, long_terms()), ReqNo(1));
    assert_matches!(
        client.engine.claim(request).await.unwrap(),
        ClaimReply::Queued(_)
    );
    report("queued", "");
    thread::sleep(MAX_WAIT * 10);
}

/// Takes turns with other processes. Panics if two of them hold the lock at once.
async fn contend(mut client: Client, path: &Path, duration: Duration) {
    let witness = File::options()
        .create(true)
        .append(true)
        .open(path.with_file_name("inside"))
        .unwrap();
    let end = client.runtime.now() + duration;
    let mut turns = 0;
    report("ready", "");
    while client.runtime.now() < end {
        let (claim, deadline) = client
            .acquire("contended", terms(Duration::from_secs(3)))
            .await;
        // If the process is killed, the kernel releases this file lock before the lease expires.
        let is_alone = flock(&witness, FlockOperation::NonBlockingLockExclusive).is_ok();
        assert!(
            is_alone || client.runtime.now() >= deadline,
            "another process holds the lock"
        );
        if is_alone {
            tokio::time::sleep(Duration::from_micros(client.runtime.random() % 300)).await;
            flock(&witness, FlockOperation::Unlock).unwrap();
        }
        client.release("contended", claim).await;
        turns += 1;
    }
    client.engine.close().await.unwrap();
    report("turns", &format!("{turns}"));
}

/// Claims and releases its own resource in a tight loop.
async fn hammer(client: &Client, duration: Duration) {
    let resource = format!("of {}", std::process::id());
    let end = client.runtime.now() + duration;
    let mut cycles = 0;
    while client.runtime.now() < end {
        let claim = client.must_claim(&resource, long_terms()).await;
        client.release(&resource, claim).await;
        cycles += 1;
    }
    client.engine.close().await.unwrap();
    report("cycles", &format!("{cycles}"));
}

fn report(key: &str, value: &str) {
    eprintln!("> {key} {value}");
}

fn parse_millis(argument: &str) -> Duration {
    Duration::from_millis(argument.parse().unwrap())
}
