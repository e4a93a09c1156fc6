//! The dashboard behind nginx, with basic authentication.

use super::{TOKEN, TestEnv, VIEWPORT, force_release, sign_in};
use crate::support::browser::Browser;
use crate::support::metrics::ServeProcess;
use crate::support::{Process, wait_for};
use leasehold_testkit::process::free_port;
use leasehold_testkit::tool::Tool;
use std::fs;
use std::net::TcpStream;
use std::process::Command;

/// Starts nginx as one process. It forwards the `Host` header under `/locks/`, but not `/bare/`.
fn start_nginx(env: &TestEnv, serve: &ServeProcess) -> (Process, u16) {
    Tool::Nginx.require();
    let port = free_port();
    let upstream = serve.address;
    let temp_paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temp_paths = temp_paths
        .map(|name| format!("{name}_temp_path {name};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{ access_log off; {temp_paths}
            server {{ listen 127.0.0.1:{port}; auth_basic Locks; auth_basic_user_file users;
                location /locks/ {{ proxy_pass http://{upstream}/; proxy_set_header Host $http_host; }}
                location /bare/ {{ proxy_pass http://{upstream}/; }}
        }} }}"
    );
    fs::write(env.dir.path("nginx.conf"), config).unwrap();
    fs::write(env.dir.path("users"), "ann:{PLAIN}secret\n").unwrap();
    let mut command = Command::new("sh");
    let script = r#"PATH=$PATH:/usr/sbin; exec nginx -e stderr -p "$PWD" -c nginx.conf"#;
    command.args(["-c", script]).current_dir(env.dir.path(""));
    let process = env.dir.start_command("nginx", command);
    wait_for("nginx", || TcpStream::connect(("127.0.0.1", port)).ok());
    (process, port)
}

#[test]
fn force_release_behind_proxy_needs_forwarded_host() {
    let env = TestEnv::new();
    let serve = env.serve(&["--token-file", "token", "--allow-release"]);
    let (_nginx, port) = start_nginx(&env, &serve);
    let mut holder = env.run("holder", "order:1");
    let mut browser = Browser::start(&env.dir, VIEWPORT);
    let url = |path| format!("http://ann:secret@127.0.0.1:{port}/{path}/#lock=order:1");

    browser.open(&url("bare"));
    sign_in(&mut browser, "pässwörd-鎖-0123456789");
    browser.expect(&["Wrong token: a token has only ASCII characters"]);
    sign_in(&mut browser, TOKEN);
    force_release(&mut browser);
    browser.expect(&["proxy_set_header Host $http_host;"]);
    assert!(!holder.has_exited());

    browser.open(&url("locks"));
    force_release(&mut browser);
    browser.expect_in("#past tr", &["holder", "Revoked"]);
    assert_eq!(holder.wait().code(), Some(70));
    assert_eq!(browser.errors, Vec::<String>::new());
}
