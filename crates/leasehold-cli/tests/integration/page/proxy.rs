//! The dashboard behind nginx, with basic authentication.

use super::{Site, TOKEN, WIDE, force_release, sign_in};
use crate::support::browser::Browser;
use crate::support::metrics::Served;
use crate::support::{Running, until};
use leasehold_testkit::process::free_port;
use std::fs;
use std::net::TcpStream;
use std::process::Command;

/// Starts nginx as one process. It forwards the `Host` header under `/locks/`, but not `/bare/`.
fn nginx(site: &Site, served: &Served) -> (Running, u16) {
    let (port, upstream) = (free_port(), served.address);
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let folders = folders.map(|name| format!("{name}_temp_path {name};")).concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{ access_log off; {folders}
            server {{ listen 127.0.0.1:{port}; auth_basic Locks; auth_basic_user_file users;
                location /locks/ {{ proxy_pass http://{upstream}/; proxy_set_header Host $http_host; }}
                location /bare/ {{ proxy_pass http://{upstream}/; }}
        }} }}"
    );
    fs::write(site.place.path("nginx.conf"), config).unwrap();
    fs::write(site.place.path("users"), "ann:{PLAIN}secret\n").unwrap();
    let mut command = Command::new("sh");
    let script = r#"PATH=$PATH:/usr/sbin; exec nginx -e stderr -p "$PWD" -c nginx.conf"#;
    command.args(["-c", script]).current_dir(site.place.path(""));
    let process = site.place.start_command("nginx", command);
    until("nginx", || TcpStream::connect(("127.0.0.1", port)).ok());
    (process, port)
}

#[test]
fn a_lock_is_force_released_behind_basic_authentication_once_the_host_header_is_forwarded() {
    let site = Site::new();
    let served = site.serve(&["--token-file", "token", "--allow-release"]);
    let (_nginx, port) = nginx(&site, &served);
    let mut holder = site.run("holder", "order:1");
    let mut browser = Browser::start(&site.place, WIDE);
    let address = |path| format!("http://ann:secret@127.0.0.1:{port}/{path}/#lock=order:1");

    browser.open(&address("bare"));
    sign_in(&mut browser, "pässwörd-鎖-0123456789");
    browser.expect(&["Wrong token: a token has only ASCII characters"]);
    sign_in(&mut browser, TOKEN);
    force_release(&mut browser);
    browser.expect(&["proxy_set_header Host $http_host;"]);
    assert!(!holder.has_ended());

    browser.open(&address("locks"));
    force_release(&mut browser);
    browser.expect_in("#past tr", &["holder", "Revoked"]);
    assert_eq!(holder.end().code(), Some(70));
    assert_eq!(browser.errors, Vec::<String>::new());
}
