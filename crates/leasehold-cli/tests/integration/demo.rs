//! `leasehold demo` shows what a lock and a fence prevent, and leaves nothing behind.

use crate::support::server::Server;
use crate::support::{TestDir, children, code, err, out, wait_for};
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

/// Returns a demo whose temporary files go to the directory `tmp`.
pub fn demo(dir: &TestDir, args: &[&str]) -> Command {
    fs::create_dir_all(dir.path("tmp")).unwrap();
    let mut command = dir.leasehold(&[&["demo"], args].concat());
    command.env("TMPDIR", dir.path("tmp"));
    command
}

/// Asserts that the demo has left no file, and has not opened the store in `LEASEHOLD_URL`.
pub fn assert_no_files(dir: &TestDir) {
    assert_eq!(fs::read_dir(dir.path("tmp")).unwrap().count(), 0);
    assert!(!dir.path("locks.db").exists() && !dir.path("home").exists());
}

pub fn assert_exited(processes: &[i32]) {
    for pid in processes {
        assert!(!Path::new(&format!("/proc/{pid}")).exists(), "{pid}");
    }
}

/// Returns the stock, the sales and the oversold items in a row of the table.
fn row(text: &str, title: &str) -> [u64; 3] {
    let prefix = format!("{title}  ");
    let cells = text.lines().find_map(|line| line.strip_prefix(&prefix));
    let mut cells = cells.unwrap_or_else(|| panic!("{text}")).split_whitespace();
    [0; 3].map(|_| cells.next().unwrap().parse().unwrap())
}

/// A process that is paused while it writes the lock file blocks all others. So only the test on
/// Redis demands that the paused buyer oversells.
#[test]
fn default_demo_needs_no_server() {
    let dir = TestDir::new();

    let output = demo(&dir, &[]).output().unwrap();

    let text = out(&output);
    assert_eq!((code(&output), err(&output).as_str()), (0, ""), "{text}");
    let [stock, sold, oversold] = row(&text, "without a lock");
    assert!(oversold > 0 && sold == stock + oversold, "{text}");
    assert_eq!(row(&text, "with a lock and a fence"), [200, 200, 0]);

    assert!(
        text.contains(&format!("buyers oversold {oversold} items")),
        "{text}"
    );
    assert!(
        text.ends_with("the shop sold exactly 200 items.\n"),
        "{text}"
    );
    assert!(text.lines().all(|line| line.len() <= 80), "{text}");
    assert_no_files(&dir);
}

#[test]
fn smallest_counts_work() {
    let dir = TestDir::new();
    let counts = ["--processes", "3", "--buyers", "1", "--stock", "1"];

    let output = demo(&dir, &counts).output().unwrap();

    assert_eq!(code(&output), 0, "{output:?}");
    assert_eq!(row(&out(&output), "with a lock and a fence"), [1, 1, 0]);
}

#[test]
fn signal_leaves_no_process_or_file() {
    for (signal, expected) in [("INT", 130), ("HUP", 129)] {
        let dir = TestDir::new();
        let mut process = dir.start_command("demo", demo(&dir, &["--stock", "1000"]));
        let buyers = wait_for("the buyers", || {
            Some(children(process.pid())).filter(|buyers| buyers.len() == 4)
        });

        process.signal(signal);

        assert_eq!(process.wait().code(), Some(expected));
        assert_exited(&buyers);
        assert_no_files(&dir);
    }
}

#[test]
fn interrupt_after_a_kill_does_not_clean_a_temporary_store() {
    let errors = interrupt_after_a_kill(&[]);

    assert!(!errors.contains("waiting for"), "{errors}");
}

#[test]
fn interrupt_after_a_kill_explains_its_wait_for_a_users_store() {
    let store = TestDir::new();
    let url = format!("sqlite:{}", store.path("locks.db").display());

    let errors = interrupt_after_a_kill(&["--url", &url]);

    assert!(errors.contains("waiting for a killed buyer"), "{errors}");
}

/// Interrupts the dashboard's slow sale once a buyer was killed. Returns the demo's stderr.
fn interrupt_after_a_kill(options: &[&str]) -> String {
    let dir = TestDir::new();
    let slow_sale = ["--dashboard", "--listen", "127.0.0.1:0", "--stock", "9"];
    let mut process = dir.start_command("demo", demo(&dir, &[&slow_sale, options].concat()));
    wait_for("the last fast sale", || {
        let text = dir.read("demo.out");
        text.contains("and a fence...").then_some(())
    });

    // Only the slow sale has a server beside its four buyers.
    for count in [5, 4] {
        wait_for("the demo's processes", || {
            (children(process.pid()).len() == count).then_some(())
        });
    }
    process.signal("INT");

    assert_eq!(process.wait().code(), Some(130));
    dir.read("demo.err")
}

#[test]
fn unusable_store_is_reported_before_the_first_sale() {
    let dir = TestDir::new();

    for (url, expected) in [
        ("memory:", 64),
        ("nope://x", 64),
        ("redis://127.0.0.1:1", 69),
    ] {
        let output = demo(&dir, &["--url", url]).output().unwrap();

        assert_eq!(
            (code(&output), out(&output).as_str()),
            (expected, ""),
            "{output:?}"
        );
    }
}

#[test]
fn busy_port_is_reported_before_the_first_sale() {
    let dir = TestDir::new();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other.local_addr().unwrap().to_string();

    let output = demo(&dir, &["--dashboard", "--listen", &address])
        .output()
        .unwrap();

    assert_eq!(
        (code(&output), out(&output).as_str()),
        (64, ""),
        "{output:?}"
    );
    assert!(
        err(&output).contains(&format!("--listen {address}: ")),
        "{output:?}"
    );
    assert_no_files(&dir);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn only_the_fence_sells_exactly_the_stock() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);

    let output = demo(&dir, &["--stock", "20", "--url", &server.url()])
        .output()
        .unwrap();

    let text = out(&output);
    assert_eq!(code(&output), 0, "{output:?}");
    let [stock, sold, oversold] = row(&text, "with a lock");
    assert!(oversold > 0 && sold == stock + oversold, "{text}");
    assert!(
        text.contains(&format!("and so oversold {oversold} item")),
        "{text}"
    );
    assert_eq!(row(&text, "with a lock and a fence"), [20, 20, 0]);
    assert!(
        text.contains("The fence rejected the paused buyer"),
        "{text}"
    );

    wait_for("only the token counter", || {
        let keys = server.keys();
        (keys.len() == 1 && keys[0].ends_with("token")).then_some(())
    });
}
