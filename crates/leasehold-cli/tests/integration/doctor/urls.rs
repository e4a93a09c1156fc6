//! How `leasehold doctor` uses a URL's database, prefix, password and certificate.

use super::{HEALTHY_CONFIG, Report, TestEnv, doctor_at, run_remedy};
use crate::support::server::Server;
use crate::support::{TestDir, code, err, out};
use leasehold_testkit::process::free_port;
use leasehold_testkit::tool::Tool;
use std::process::Command;

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn checks_use_database_and_prefix_of_url() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    env.server.query("SELECT 3\r\nRPUSH app*:list x");

    let report_for = |suffix: &str| {
        Report::parse(&doctor_at(
            &env.dir,
            &format!("{}{suffix}", env.server.plain_url()),
            &["--json"],
        ))
    };
    assert_eq!(
        (
            report_for("/3").problems(),
            report_for("?prefix=app*:").problems()
        ),
        (vec![], vec![])
    );

    let report = report_for("/3?prefix=app*:");
    assert_eq!(report.problems(), ["redis.names.type"]);

    run_remedy(report.remedy("redis.names.type"));
    assert_eq!(report_for("/3?prefix=app*:").problems(), [""; 0]);
    assert_eq!(
        code(&doctor_at(
            &env.dir,
            &format!("{}/99", env.server.plain_url()),
            &[]
        )),
        64
    );

    env.server
        .query("ACL SETUSER app on >pw ~app\\*:* &app\\*:* +@all -select");
    let url = format!(
        "{}/3?prefix=app*:",
        env.server.plain_url().replace("//", "//app:pw@")
    );
    let rejected = doctor_at(&env.dir, &url, &[]);
    assert!(
        code(&rejected) == 77 && err(&rejected).contains("ACL SETUSER app +select"),
        "{rejected:?}"
    );

    env.server.query("ACL SETUSER app +select");
    assert_eq!(
        Report::parse(&doctor_at(&env.dir, &url, &["--json"])).problems(),
        [""; 0]
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn wrong_password_exits_77_and_is_never_printed() {
    let env = TestEnv::new(&["--requirepass", "right"]);
    let doctor_as = |user: &str| {
        doctor_at(
            &env.dir,
            &env.server.plain_url().replace("//", &format!("//{user}@")),
            &["--json"],
        )
    };

    let wrong = doctor_as("u:hunter2");
    assert_eq!(code(&wrong), 77, "{wrong:?}");

    let anonymous = env.doctor(&[]);
    assert_eq!(code(&anonymous), 77, "{anonymous:?}");

    // Monitoring gets JSON with the error's exit code, and stderr has the message.
    let rejected = Report::parse(&wrong);
    assert_eq!(
        (rejected.severity("store"), rejected.json["worst"].as_str()),
        ("danger", Some("danger")),
        "{}",
        rejected.json
    );
    assert!(
        rejected.check("store")["seen"]
            .as_str()
            .unwrap()
            .contains("refuses this user or password"),
        "{}",
        rejected.json
    );
    assert!(
        err(&wrong).contains("refuses this user or password"),
        "{wrong:?}"
    );

    let good = doctor_as(":right");
    let verbose = doctor_at(
        &env.dir,
        &env.server.plain_url().replace("//", "//:right@"),
        &["-v"],
    );

    for output in [&wrong, &anonymous, &good, &verbose] {
        let printed = format!("{}{}", out(output), err(output));
        assert!(
            !printed.contains("hunter2") && !printed.contains(":right"),
            "{printed}"
        );
    }

    assert_eq!(
        Report::parse(&good).json["store"],
        format!("redis://…@127.0.0.1:{}", env.server.port())
    );

    for (url, expected) in [
        ("nope://u:hunter2@h", 64),
        ("redis://u:hunter2@127.0.0.1:1", 69),
        ("redis://u:hunter2@h?prefx=1", 64),
    ] {
        let output = doctor_at(&env.dir, url, &[]);
        assert_eq!(code(&output), expected, "{output:?}");
        assert!(!err(&output).contains("hunter2"), "{output:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn untrusted_certificate_is_reported_and_trusted_one_works() {
    Tool::Openssl.require();
    let dir = TestDir::new();
    let key = dir.path("key.pem");
    let cert = dir.path("cert.pem");

    let openssl = Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=localhost",
            "-keyout",
        ])
        .arg(&key)
        .arg("-out")
        .arg(&cert)
        .args([
            "-addext",
            "subjectAltName=DNS:localhost,IP:127.0.0.1",
            "-addext",
            "basicConstraints=critical,CA:FALSE",
        ])
        .output()
        .unwrap();
    assert!(openssl.status.success(), "{openssl:?}");

    let tls_port = free_port();
    let args = [
        "--tls-port",
        &tls_port.to_string(),
        "--tls-auth-clients",
        "no",
        "--appendonly",
        "yes",
    ];
    let files = [
        "--tls-cert-file",
        cert.to_str().unwrap(),
        "--tls-key-file",
        key.to_str().unwrap(),
    ];
    let ca = ["--tls-ca-cert-file", cert.to_str().unwrap()];
    let _server = Server::start(&dir, &[&args[..], &files, &ca].concat());
    let url = format!("rediss://127.0.0.1:{tls_port}");
    let untrusted = doctor_at(&dir, &url, &[]);
    assert_eq!(code(&untrusted), 64, "{untrusted:?}");
    assert!(
        err(&untrusted).contains("certificate is not trusted") && err(&untrusted).contains("?ca="),
        "{untrusted:?}"
    );

    let report = Report::parse(&doctor_at(
        &dir,
        &format!("{url}?ca={}", cert.display()),
        &["--json"],
    ));
    assert_eq!(report.problems(), [""; 0], "{}", report.json);
    assert_eq!(
        report.remedy("redis.fsync"),
        format!("redis-cli --tls -h 127.0.0.1 -p {tls_port} CONFIG SET appendfsync always")
    );
}
