//! What `top` does while its store is down, frozen, or rejects it.

use super::*;

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn outage_is_shown_and_polling_resumes_afterwards() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &["--appendonly", "yes", "--appendfsync", "always"]);
    assert_eq!(
        code(
            &with_server(
                &server,
                dir.leasehold(&["acquire", "order:1", "--ttl", "10m"])
            )
            .output()
            .unwrap()
        ),
        0
    );

    let mut terminal = Terminal::start(with_server(&server, top(&dir)));
    terminal.expect_text("1 held");

    server.kill();
    let text = terminal.expect_text("store down since");
    assert_eq!(
        row_names(&text),
        ["order:1"],
        "the last snapshot stays visible: {text}"
    );

    let text = terminal.expect("the outage to last", |text| {
        (2..60).any(|seconds| text.contains(&format!("store down since {seconds}s")))
    });
    assert!(
        !text.contains("(resource"),
        "the error must not name a lock: {text}"
    );

    server.restart();
    terminal.expect("the store back", |text| {
        !text.contains("store down") && row_names(text) == ["order:1"]
    });
    assert_eq!(
        code(
            &with_server(
                &server,
                dir.leasehold(&["acquire", "order:2", "--ttl", "10m"])
            )
            .output()
            .unwrap()
        ),
        0
    );
    terminal.expect_text("order:2");

    server.freeze();
    terminal.expect_text("store down since");

    server.thaw();
    terminal.expect("the store back", |text| !text.contains("store down"));
    terminal.press("\x03");
    assert_eq!(
        terminal.wait().signal(),
        Some(libc::SIGINT),
        "so that a shell loop stops too"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn outage_and_its_end_are_shown_between_rare_refreshes() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &[]);
    let mut terminal = Terminal::start(with_server(
        &server,
        dir.leasehold(&["top", "--every", "1h"]),
    ));
    terminal.expect_text("waiting for the next refresh — data is");

    server.freeze();
    terminal.expect_text("store down since");
    server.thaw();
    terminal.expect("the store back", |text| !text.contains("store down"));
    server.kill();
    terminal.expect_text("store down since");

    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn waits_for_store_at_startup_and_hides_password() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &["--requirepass", "sesame"]);
    server.kill();
    let mut command = top(&dir);
    command.env(
        "LEASEHOLD_URL",
        format!("redis://:sesame@127.0.0.1:{}", server.port()),
    );
    let mut terminal = Terminal::start(command);
    terminal.expect_text("store down since");
    server.restart();
    terminal.expect_text("no lock is held");
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
    assert!(!String::from_utf8_lossy(&terminal.bytes()).contains("sesame"));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn fatal_error_is_printed_on_main_screen() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &["--requirepass", "sesame"]);
    let mut terminal = Terminal::start(with_server(&server, top(&dir)));
    assert_eq!(terminal.wait().code(), Some(77));
    terminal.expect_text("leasehold: redis");
    let mut terminal = Terminal::start(dir.leasehold(&["top", "--url", "nonsense:x"]));
    assert_eq!(terminal.wait().code(), Some(64));
}

#[test]
fn quit_works_while_store_is_unresponsive() {
    let dir = TestDir::new();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = top(&dir);
    command.env(
        "LEASEHOLD_URL",
        format!(
            "redis://127.0.0.1:{}",
            listener.local_addr().unwrap().port()
        ),
    );
    let mut terminal = Terminal::start(command);
    let text = terminal.expect_text("waiting for the store");
    assert!(text.contains("no data yet"), "{text}");
    terminal.press("q");
    assert_eq!(terminal.wait().code(), Some(0));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn flush_keeps_the_rows_until_its_recovery_is_over() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let url = server.plain_url();
    let job = dir.start(
        "job",
        &[
            "run", "job", "--url", &url, "--ttl", "5m", "--", "sleep", "300",
        ],
    );
    assert_eq!(
        code(&dir.output(&["acquire", "deploy", "--url", &url, "--ttl", "1h"])),
        0
    );
    let terminal = Terminal::start(with_url(&url, top(&dir)));
    terminal.expect_text("2 held");

    job.signal("STOP");
    server.query("FLUSHALL");

    terminal.expect("the recovery", |text| {
        text.contains("a recovery is under way") && row_names(text) == ["deploy", "job"]
    });
    job.signal("CONT");
    terminal.expect("its end", |text| {
        text.contains("1 lost or revoked") && row_names(text) == ["job"]
    });
}
