//! `leasehold run` without Linux-only system calls, as on macOS, which a debug build can emulate.

use crate::support::{Place, Running, code, until_exists};

/// A command that ignores SIGTERM, with a process in the background. Both share an flock(2).
const GROUP: &str = "trap '' TERM; exec 9>group; flock 9; sleep 300 & touch up; sleep 301";

fn start(place: &Place, options: &[&str], script: &str) -> Running {
    let mut run = place.leasehold(&["run", "a"]);
    run.args(options).args(["--", "bash", "-c", script]).env("LEASEHOLD_PORTABLE", "1");
    place.start_command("holder", run)
}

fn the_next_holder_finds_nothing(place: &Place) {
    let next = place.output(&["run", "a", "--wait", "30s", "--", "flock", "-n", "group", "true"]);
    assert_eq!(code(&next), 0, "{next:?}");
}

#[test]
fn a_lease_that_runs_out_ends_the_process_group_in_time() {
    let place = Place::new();
    let mut holder = start(&place, &["--ttl", "3s", "--no-renew"], GROUP);
    until_exists(&place.path("up"));

    the_next_holder_finds_nothing(&place);
    assert_eq!(holder.end().code(), Some(70), "{}", place.read("holder.err"));
}

#[test]
fn a_killed_leasehold_leaves_no_process_of_the_group() {
    let place = Place::new();
    let holder = start(&place, &["--ttl", "3s"], GROUP);
    until_exists(&place.path("up"));

    holder.signal("KILL");
    the_next_holder_finds_nothing(&place);
}

#[test]
fn a_killed_keeper_leaves_no_process_of_the_group() {
    let place = Place::new();
    let mut holder = start(&place, &["--ttl", "30s"], GROUP);
    until_exists(&place.path("up"));

    crate::support::send(holder.only_child(), "KILL");
    assert_eq!(holder.end().code(), Some(70), "{}", place.read("holder.err"));
    the_next_holder_finds_nothing(&place);
}

#[test]
fn what_the_command_left_in_its_group_ends_before_the_release() {
    let place = Place::new();
    let mut holder = start(&place, &[], "exec 9>group; flock 9; sleep 300 & exit 7");

    assert_eq!(holder.end().code(), Some(7), "{}", place.read("holder.err"));
    the_next_holder_finds_nothing(&place);
}

#[test]
fn signals_reach_the_command_and_its_output_is_its_own() {
    let place = Place::new();
    let script = "trap 'echo told; exit 7' TERM; touch up; while :; do sleep 0.05; done";
    let mut holder = start(&place, &[], script);
    until_exists(&place.path("up"));

    holder.signal("TERM");
    assert_eq!(holder.end().code(), Some(7), "{}", place.read("holder.err"));
    assert_eq!(place.read("holder.out"), "told\n");
}
