//! No lock waits for the reader of a log.

use crate::support::{Process, TestDir, code, err, out, wait_for, wait_for_file};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use std::io::{PipeReader, PipeWriter, Read, Write, pipe};
use std::process::Stdio;
use std::time::Duration;

/// A log whose buffer is full, so that each write to it blocks.
struct StalledLog {
    reader: PipeReader,
    writer: PipeWriter,
}

impl StalledLog {
    fn new() -> StalledLog {
        let (reader, mut writer) = pipe().unwrap();
        fcntl_setfl(&writer, OFlags::NONBLOCK).unwrap();
        while writer.write(b"\n").is_ok() {}
        fcntl_setfl(&writer, OFlags::empty()).unwrap();
        StalledLog { reader, writer }
    }

    fn start(&self, dir: &TestDir, args: &[&str]) -> Process {
        let mut command = dir.leasehold(args);
        command
            .stdout(Stdio::piped())
            .stderr(self.writer.try_clone().unwrap());
        Process(command.spawn().unwrap())
    }
}

fn count(dir: &TestDir, role: &str) -> usize {
    dir.inspect("a")[role].as_array().unwrap().len()
}

fn start_holder(dir: &TestDir) -> Process {
    let script = "touch held; exec sleep 600";
    let holder = dir.start("holder", &["run", "a", "--", "sh", "-c", script]);
    wait_for_file(&dir.path("held"));
    holder
}

/// A waiter reports its wait after a second.
fn wait_for_message(waiter: &Process) {
    wait_for("the waiter's message", || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", waiter.pid())).ok()?;
        let mut names = threads.flatten().map(|thread| thread.path().join("comm"));
        let is_writer = |name| std::fs::read(name).is_ok_and(|name| name == b"leasehold-log\n");
        names.any(is_writer).then_some(())
    });
}

#[test]
fn job_past_its_max_runtime_is_terminated_and_released() {
    let dir = TestDir::new();
    let log = StalledLog::new();

    let args = ["run", "a", "--max-runtime", "1s", "--", "sleep", "600"];
    let status = log.start(&dir, &args).wait();

    assert_eq!(status.code(), Some(124));
    assert_eq!(count(&dir, "holders"), 0);
    assert!(!fcntl_getfl(&log.writer).unwrap().contains(OFlags::NONBLOCK));
}

#[test]
#[cfg(target_os = "linux")]
fn waiter_starts_its_job_and_obeys_signals() {
    for verb in ["run", "elect"] {
        let dir = TestDir::new();
        let log = StalledLog::new();
        let holder = start_holder(&dir);
        let script = "touch started; exec sleep 600";
        let mut waiter = log.start(&dir, &[verb, "a", "--", "sh", "-c", script]);
        wait_for_message(&waiter);

        holder.signal("TERM");
        wait_for_file(&dir.path("started"));
        waiter.signal("TERM");

        waiter.wait();
        assert_eq!(count(&dir, "holders"), 0, "{verb}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn acquire_prints_its_result() {
    let dir = TestDir::new();
    let log = StalledLog::new();
    let holder = start_holder(&dir);
    let mut waiter = log.start(&dir, &["acquire", "a", "--ttl", "10m"]);
    wait_for_message(&waiter);

    holder.signal("TERM");

    assert_eq!(waiter.wait().code(), Some(0));
    let mut result = String::new();
    let mut stdout = waiter.0.stdout.take().unwrap();
    stdout.read_to_string(&mut result).unwrap();
    assert!(result.contains("claim="), "{result}");
}

#[test]
#[cfg(target_os = "linux")]
fn messages_arrive_once_the_log_is_read_again() {
    let dir = TestDir::new();
    let log = StalledLog::new();
    let holder = start_holder(&dir);
    let script = "touch started; exec sleep 600";
    let args = ["run", "a", "--max-runtime", "3s", "--", "sh", "-c", script];
    let mut waiter = log.start(&dir, &args);
    wait_for_message(&waiter);
    holder.signal("TERM");
    wait_for_file(&dir.path("started"));

    let StalledLog { mut reader, writer } = log;
    drop(writer);
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();

    waiter.wait();
    let position = |words| {
        text.find(words)
            .unwrap_or_else(|| panic!("{}", text.trim()))
    };
    assert!(position("waiting") < position("terminating the command"));
}

#[test]
fn slow_log_gets_the_last_message_after_the_release() {
    let dir = TestDir::new();
    let log = StalledLog::new();
    let script = "touch started; exec sleep 600";
    let args = ["run", "a", "--max-runtime", "1s", "--", "sh", "-c", script];
    let mut job = log.start(&dir, &args);
    wait_for_file(&dir.path("started"));
    wait_for("the release", || {
        (count(&dir, "holders") == 0).then_some(())
    });
    let StalledLog { mut reader, writer } = log;
    drop(writer);

    // The reader frees no page of the pipe for longer than the process waits for a stalled log.
    for _ in 0..24 {
        reader.read_exact(&mut [0; 32]).unwrap();
        std::thread::sleep(Duration::from_millis(500));
    }
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();

    assert_eq!(job.wait().code(), Some(124));
    assert!(text.contains("terminating the command"), "{}", text.trim());
}

#[test]
fn signal_ends_the_wait_for_a_slow_log() {
    let dir = TestDir::new();
    let mut log = StalledLog::new();
    let script = "touch started; exec sleep 600";
    let args = ["run", "a", "--max-runtime", "1s", "--", "sh", "-c", script];
    let mut job = log.start(&dir, &args);
    wait_for_file(&dir.path("started"));
    wait_for("the release", || {
        (count(&dir, "holders") == 0).then_some(())
    });

    // At this rate, the log would have room only after several minutes.
    let status = wait_for("the exit", || {
        job.signal("TERM");
        log.reader.read_exact(&mut [0]).unwrap();
        std::thread::sleep(Duration::from_millis(100));
        job.0.try_wait().unwrap()
    });

    assert_eq!(status.code(), Some(124));
}

#[test]
fn commands_that_only_report_an_error_exit() {
    let dir = TestDir::new();
    let log = StalledLog::new();

    for args in [&["entrypoint", "/missing"][..], &["agent", "--url", "x://"]] {
        let expected = dir.output(args);
        assert!(!err(&expected).is_empty() && out(&expected).is_empty());

        assert_eq!(log.start(&dir, args).wait().code(), Some(code(&expected)));
    }
}
