//! A job with a minimum hold time finishes while its store is down.

use crate::support::server::Server;
use crate::support::{Place, Running, until, until_exists};
use leasehold::Client;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

/// Longer than the retry period of a release that has no cooldown.
const OUTAGE: Duration = Duration::from_secs(7);

const JOB: &str = "touch up; until test -e finish; do sleep 0.05; done";

const WARNING: &str = "the cooldown of cron may not have been stored";

/// A Redis server that keeps its data across a restart.
struct Scene {
    server: Server,
    place: Place,
}

impl Scene {
    fn new() -> Scene {
        let place = Place::new();
        let server = Server::start(&place, &["--appendonly", "yes", "--appendfsync", "always"]);
        Scene { server, place }
    }

    /// Starts a job, and waits until it has created the file `up`.
    fn start_job(&self, options: &[&str], job: &str) -> Running {
        let words = ["run", "cron", "--url", &self.server.url(), "--min-hold", "15m", "-q"];
        let run = self.place.start("run", &[&words, options, &["--", "sh", "-c", job]].concat());
        until_exists(&self.place.path("up"));
        run
    }

    fn finish_job(&self) {
        std::fs::write(self.place.path("finish"), "").unwrap();
    }

    /// Calls `release` at the start of an outage.
    fn restart_around(&mut self, release: impl FnOnce(&Scene)) {
        self.server.kill();
        release(self);
        sleep(OUTAGE);
        self.server.restart();
    }

    fn is_in_cooldown(&self) -> bool {
        let output = self.place.output(&["inspect", "cron", "--url", &self.server.url(), "--json"]);
        String::from_utf8_lossy(&output.stdout).contains("\"cooldown\"")
    }

    /// Starts an agent, and acquires the lock through it.
    fn start_agent(&self, ttl_ms: u64) -> (Running, impl FnMut() -> String + use<>) {
        let mut command = self.place.leasehold(&["agent", "--url", &self.server.url()]);
        let mut agent =
            Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(agent.0.stdout.take().unwrap()).lines();
        let mut receive = move || lines.next().unwrap().unwrap();
        send(&mut agent, r#""id":1,"do":"hello","version":2"#);
        receive();
        let options = format!(r#""ttl_ms":{ttl_ms},"min_hold_ms":900000"#);
        send(&mut agent, &format!(r#""id":2,"do":"acquire","name":"cron",{options}"#));
        assert!(receive().contains("token"));
        (agent, receive)
    }
}

fn send(agent: &mut Running, fields: &str) {
    writeln!(agent.0.stdin.as_mut().unwrap(), "{{{fields}}}").unwrap();
}

#[test]
fn a_run_stores_its_cooldown_after_a_restart() {
    let mut scene = Scene::new();
    let mut run = scene.start_job(&["--ttl", "60s"], JOB);

    scene.restart_around(Scene::finish_job);

    assert!(run.end().success() && scene.is_in_cooldown());
    assert_eq!(scene.place.read("run.err"), "");
}

#[test]
fn a_quiet_run_warns_of_a_cooldown_that_is_not_stored() {
    let mut scene = Scene::new();
    let mut run = scene.start_job(&["--ttl", "10s"], JOB);

    scene.server.kill();
    scene.finish_job();

    run.end();
    assert!(scene.place.read("run.err").contains(WARNING), "{}", scene.place.read("run.err"));
}

#[test]
fn a_signal_during_the_release_warns_of_each_cooldown() {
    let mut scene = Scene::new();
    let mut run = scene.start_job(&["other", "--ttl", "10m"], &format!("trap '' TERM; {JOB}"));
    scene.server.kill();
    scene.finish_job();

    until("the run to exit", || {
        run.signal("TERM");
        run.has_ended().then_some(())
    });

    let errors = scene.place.read("run.err");
    assert!(errors.contains(WARNING) && errors.contains("cooldown of other"), "{errors}");
}

#[test]
fn the_keeper_stores_the_cooldown_of_a_killed_run() {
    let mut scene = Scene::new();
    // The job exits, but its background process keeps the lock held.
    let job = "(while kill -0 $$; do sleep 0.05; done; touch up; sleep 300) & exit 0";
    let run = scene.start_job(&["--ttl", "60s", "--wait-tree"], job);

    scene.restart_around(|_| run.signal("KILL"));

    until("the cooldown", || scene.is_in_cooldown().then_some(()));
}

#[test]
fn an_agent_stores_the_cooldown_of_a_client_that_exits() {
    let mut scene = Scene::new();
    let (mut agent, _receive) = scene.start_agent(60_000);

    scene.restart_around(|_| {
        send(&mut agent, r#""id":3,"do":"release","hold":2"#);
        drop(agent.0.stdin.take());
    });

    agent.end();
    assert!(scene.is_in_cooldown());
}

#[test]
fn an_agent_warns_of_a_cooldown_that_is_not_stored() {
    let mut scene = Scene::new();
    let (mut agent, mut receive) = scene.start_agent(10_000);

    scene.server.kill();
    send(&mut agent, r#""id":3,"do":"release","hold":2"#);

    let answer = receive();
    assert!(answer.contains(WARNING), "{answer}");
}

#[test]
fn a_shutdown_waits_for_the_cooldown_of_a_dropped_guard() {
    let mut scene = Scene::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = runtime.block_on(Client::connect(&scene.server.url())).unwrap();
    let lock = client.mutex("cron").unwrap().ttl(OUTAGE * 10).min_hold(OUTAGE * 100);
    let guard = runtime.block_on(lock.acquire()).unwrap();
    let mut shutdown = None;

    scene.restart_around(|_| {
        drop(guard);
        shutdown = Some(std::thread::spawn(move || runtime.block_on(client.shutdown())));
    });

    shutdown.unwrap().join().unwrap();
    assert!(scene.is_in_cooldown());
}
