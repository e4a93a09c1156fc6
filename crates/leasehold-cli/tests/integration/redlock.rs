//! The CLI on Redlock: all commands, and the checks of `doctor` for each server.

use crate::support::server::Server;
use crate::support::{Place, code, err, out, until};
use serde_json::Value;
use std::process::{Command, Output};

struct Site {
    place: Place,
    servers: Vec<Server>,
}

impl Site {
    fn new() -> Site {
        Site::with(3)
    }

    fn with(count: usize) -> Site {
        let place = Place::new();
        let servers = (0..count).map(|_| Server::start(&place, &[])).collect();
        Site { place, servers }
    }

    fn url(&self) -> String {
        let hosts: Vec<String> =
            self.servers.iter().map(|server| format!("127.0.0.1:{}", server.port())).collect();
        format!("redlock://{}", hosts.join(","))
    }

    fn leasehold(&self, words: &[&str]) -> Command {
        let mut command = self.place.leasehold(words);
        command.env("LEASEHOLD_URL", self.url());
        command
    }

    fn output(&self, words: &[&str]) -> Output {
        self.leasehold(words).output().unwrap()
    }

    fn json(&self, words: &[&str]) -> Value {
        let output = self.output(words);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }
}

#[test]
fn a_command_runs_under_the_lock_and_a_rival_waits_for_it() {
    let site = Site::new();
    let mut holder = site.place.start_command(
        "holder",
        site.leasehold(&["run", "a", "--", "sh", "-c", "touch began; sleep 1"]),
    );
    crate::support::until_exists(&site.place.path("began"));

    assert_eq!(code(&site.output(&["run", "a", "--wait", "0s", "--", "true"])), 75);
    let rival = site.output(&["run", "a", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);

    assert!(holder.end().success());
    assert_eq!(code(&rival), 0, "{rival:?}");
    assert!(out(&rival).trim().parse::<u64>().unwrap() > 1_000_000_000_000_000, "{rival:?}");
}

#[test]
fn a_lock_is_acquired_shown_renewed_and_released_by_single_commands() {
    let site = Site::new();
    let acquired = site.json(&["acquire", "a", "--json"]);
    let claim = acquired["claim"].as_str().unwrap();

    let shown = site.json(&["inspect", "a", "--json"]);
    assert_eq!(
        (&shown["holders"][0]["claim"], &shown["holders"][0]["token"]),
        (&acquired["claim"], &acquired["token"]),
        "{shown}"
    );
    let listed = until("the list", || {
        Some(site.json(&["list", "--json"])).filter(|list| list.to_string().contains(claim))
    });
    assert!(listed.to_string().contains("detached"), "{listed}");
    let renewed = site.output(&["renew", "a", "--claim", claim]);
    assert_eq!(code(&renewed), 0, "{renewed:?}");
    let released = site.output(&["release", "a", "--claim", claim]);
    assert_eq!(code(&released), 0, "{released:?}");
    assert!(site.json(&["inspect", "a", "--json"])["holders"].as_array().unwrap().is_empty());
}

#[test]
fn a_forced_release_ends_the_command() {
    let site = Site::new();
    let mut holder = site.place.start_command(
        "holder",
        site.leasehold(&["run", "a", "--", "sh", "-c", "touch began; sleep 60"]),
    );
    crate::support::until_exists(&site.place.path("began"));

    let forced = site.output(&["release", "a", "--force"]);

    assert_eq!(code(&forced), 0, "{forced:?}");
    assert_eq!(holder.end().code(), Some(70), "{}", site.place.read("holder.err"));
}

#[test]
fn doctor_names_the_server_that_does_not_vote() {
    let mut site = Site::new();
    assert_eq!(code(&site.output(&["list"])), 0);
    let healthy = site.json(&["doctor", "--json"]);
    let votes = |report: &Value| {
        let all = report["checks"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|check| check["id"] == "redlock.vote");
        all.map(|check| check["severity"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(votes(&healthy), ["ok", "ok", "ok"], "{healthy}");

    site.servers[1].kill();
    let place = format!("127.0.0.1:{}", site.servers[1].port());
    let output = site.output(&["doctor"]);
    assert!(
        out(&output).contains(&format!("{place} does not vote")),
        "{}{}",
        out(&output),
        err(&output)
    );

    site.servers[2].kill();
    assert_eq!(votes(&site.json(&["doctor", "--json"])), ["ok", "danger", "danger"]);
}

#[test]
fn four_servers_survive_one_failure_and_doctor_says_that_three_would_do() {
    let mut site = Site::with(4);
    assert_eq!(code(&site.output(&["run", "a", "--", "true"])), 0);
    let report = site.json(&["doctor", "--json"]);
    let even =
        report["checks"].as_array().unwrap().iter().find(|check| check["id"] == "redlock.even");
    assert!(
        even.is_some_and(|check| check["title"]
            .as_str()
            .unwrap()
            .contains("no more failures than 3")),
        "{report}"
    );

    site.servers[0].kill();
    assert_eq!(code(&site.output(&["run", "a", "--", "true"])), 0);
    site.servers[1].kill();
    assert_eq!(code(&site.output(&["run", "a", "--wait", "0s", "--", "true"])), 69);
}
