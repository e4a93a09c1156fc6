//! libpq's TLS variables and default files: each setup is tried with `psql` and with Leasehold.

use crate::support::{TestDir, err, out};
use Outcome::{Encrypted, Failed, Plain, Unverified};
use leasehold_testkit::postgres::{PostgresServer, find_program};
use leasehold_testkit::process::TempFolder;
use leasehold_testkit::tool::Tool;
use std::fs;
use std::process::{Command, Output};

/// The server's certificate is for `localhost`. No certificate is signed by `other.crt`.
const CERTIFICATES_SCRIPT: &str = "
    set -e
    key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    for ca in ca other; do
        openssl req -x509 $key -days 2 -subj /CN=$ca -keyout $ca.key -out $ca.crt
    done
    echo subjectAltName=DNS:localhost >ext
    for name in localhost by_cert; do
        openssl req $key -subj /CN=$name -keyout $name.key -out $name.csr
        openssl x509 -req -days 2 -in $name.csr -CA ca.crt -CAkey ca.key -extfile ext -out $name.crt
    done
    echo basicConstraints=CA:FALSE >ext
    openssl x509 -req -days 2 -in localhost.csr -CA ca.crt -CAkey ca.key -extfile ext -out common_name.crt
    chmod 600 *.key
    if [ $(id -u) = 0 ]; then chown postgres localhost.key; fi";

const HBA_RULES: &str = "\
    hostssl all by_cert all cert\n\
    hostnossl all by_cert all reject\n\
    hostssl all cert_or_plain all cert\n\
    hostssl all by_password all scram-sha-256\n\
    hostnossl all by_password all reject";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Failed,
    Plain,
    Encrypted,
    /// Encrypted, and Leasehold warns that the server is not verified.
    Unverified,
}

/// A connection string, its environment, and the outcome with Leasehold.
///
/// A word of the environment is `VARIABLE=VALUE`, or `NAME<FILE` for a file in `~/.postgresql`.
type Setup = (&'static str, &'static str, Outcome);

const BY_NAME: &str = "postgres://app@localhost:PORT/postgres";
const BY_ADDRESS: &str = "postgres://app@127.0.0.1:PORT/postgres";
const BY_CERT: &str = "postgres://by_cert@localhost:PORT/postgres";
const BY_PASSWORD: &str = "postgres://by_password:secret@localhost:PORT/postgres";
const KEYWORDS: &str = "host=localhost port=PORT dbname=postgres user=app";
const REQUIRE: &str = "postgres://app@localhost:PORT/postgres?sslmode=require";
const VERIFY_FULL: &str = "postgres://app@localhost:PORT/postgres?sslmode=verify-full";

#[test]
fn modes_and_root_certificates_work_as_in_psql() {
    TestEnv::with_tls(&[]).assert_same_as_psql(&[
        (BY_NAME, "", Encrypted),
        (BY_NAME, "PGSSLMODE=disable", Plain),
        (BY_NAME, "PGSSLMODE=prefer", Encrypted),
        (BY_NAME, "PGSSLMODE=required", Failed),
        (BY_NAME, "PGSSLMODE=require", Unverified),
        (KEYWORDS, "PGSSLMODE=require", Unverified),
        (BY_NAME, "PGREQUIRESSL=1", Unverified),
        (
            BY_NAME,
            "PGSSLMODE=require PGSSLROOTCERT=missing.crt",
            Unverified,
        ),
        (
            BY_ADDRESS,
            "PGSSLMODE=require PGSSLROOTCERT=ca.crt",
            Encrypted,
        ),
        (BY_NAME, "PGSSLMODE=require PGSSLROOTCERT=other.crt", Failed),
        (BY_NAME, "PGSSLMODE=require root.crt<other.crt", Failed),
        (BY_ADDRESS, "PGSSLMODE=verify-ca root.crt<ca.crt", Encrypted),
        (
            BY_NAME,
            "PGSSLMODE=verify-ca PGSSLROOTCERT=missing.crt",
            Failed,
        ),
        (BY_NAME, "PGSSLMODE=verify-full", Failed),
        (BY_NAME, "PGSSLMODE=verify-full root.crt<ca.crt", Encrypted),
        (BY_ADDRESS, "PGSSLMODE=verify-full root.crt<ca.crt", Failed),
        (
            BY_NAME,
            "PGSSLMODE=verify-full PGSSLROOTCERT=other.crt root.crt<ca.crt",
            Failed,
        ),
        (VERIFY_FULL, "PGSSLMODE=require", Failed),
        (VERIFY_FULL, "PGSSLROOTCERT=ca.crt", Encrypted),
        (VERIFY_FULL, "root.crt<ca.crt", Encrypted),
        (VERIFY_FULL, "root.crt<other.crt", Failed),
        (REQUIRE, "PGSSLMODE=disable PGSSLROOTCERT=ca.crt", Encrypted),
        (
            "postgres://app@localhost:PORT/postgres?sslmode=disable",
            "PGSSLMODE=require",
            Plain,
        ),
    ]);
}

#[test]
fn logins_over_tls_work_as_in_psql() {
    TestEnv::with_tls(&[]).assert_same_as_psql(&[
        (BY_CERT, "PGSSLMODE=require", Failed),
        (
            BY_CERT,
            "PGSSLMODE=require PGSSLCERT=by_cert.crt PGSSLKEY=by_cert.key",
            Unverified,
        ),
        (
            BY_CERT,
            "PGSSLMODE=prefer postgresql.crt<by_cert.crt postgresql.key<by_cert.key",
            Encrypted,
        ),
        (
            BY_CERT,
            "PGSSLCERT=by_cert.crt PGSSLKEY=by_cert.key",
            Encrypted,
        ),
        (
            "postgres://by_cert@localhost:PORT/postgres?sslcert=by_cert.crt",
            "PGSSLMODE=require PGSSLKEY=by_cert.key",
            Unverified,
        ),
        (
            "postgres://by_cert@localhost:PORT/postgres?sslkey=by_cert.key",
            "PGSSLMODE=require PGSSLCERT=by_cert.crt",
            Unverified,
        ),
        (
            BY_NAME,
            "PGSSLMODE=require PGSSLCERT=missing.crt PGSSLKEY=missing.key",
            Unverified,
        ),
        (
            BY_NAME,
            "PGSSLMODE=require PGSSLCERT=missing.crt",
            Unverified,
        ),
        (BY_PASSWORD, "", Encrypted),
        (BY_PASSWORD, "PGCHANNELBINDING=require", Unverified),
        (
            BY_PASSWORD,
            "PGCHANNELBINDING=require PGSSLMODE=disable",
            Failed,
        ),
        (BY_NAME, "PGCHANNELBINDING=require", Failed),
        (
            "host=localhost port=PORT dbname=postgres user=cert_or_plain",
            "",
            Plain,
        ),
        (
            "postgres://cert_or_plain@localhost:PORT/postgres",
            "PGSSLMODE=require",
            Failed,
        ),
    ]);
}

#[test]
fn demand_for_encryption_never_ends_in_plain_text() {
    TestEnv::without_tls().assert_same_as_psql(&[
        (BY_NAME, "", Plain),
        (KEYWORDS, "", Plain),
        (KEYWORDS, "PGGSSENCMODE=disable", Plain),
        (BY_NAME, "PGSSLROOTCERT=ca.crt", Plain),
        (BY_NAME, "PGSSLMODE=require", Failed),
        (KEYWORDS, "PGREQUIRESSL=1", Failed),
        (KEYWORDS, "PGCHANNELBINDING=require", Failed),
        (KEYWORDS, "PGGSSENCMODE=require", Failed),
        (BY_NAME, "PGGSSENCMODE=require PGSSLMODE=disable", Failed),
    ]);
}

#[test]
fn minimum_protocol_version_works_as_in_psql() {
    TestEnv::with_tls(&["ssl_max_protocol_version=TLSv1.2"]).assert_same_as_psql(&[
        (
            BY_NAME,
            "PGSSLMODE=require PGSSLMINPROTOCOLVERSION=TLSv1.2",
            Unverified,
        ),
        (
            BY_NAME,
            "PGSSLMODE=require PGSSLMINPROTOCOLVERSION=TLSv1.3",
            Failed,
        ),
    ]);
}

/// Following psql would change the TLS of these URLs. `SSL_CERT_FILE` replaces the system's roots.
#[test]
fn url_keeps_its_meaning_where_psql_differs() {
    let env = TestEnv::with_tls(&[]);

    for (setup, with_psql) in [
        ((REQUIRE, "", Failed), Encrypted),
        ((REQUIRE, "PGSSLMODE=require", Failed), Encrypted),
        (
            (
                VERIFY_FULL,
                "SSL_CERT_FILE=ca.crt root.crt<other.crt",
                Encrypted,
            ),
            Failed,
        ),
        (
            (
                VERIFY_FULL,
                "SSL_CERT_FILE=ca.crt postgresql.crt<other.crt",
                Encrypted,
            ),
            Failed,
        ),
    ] {
        env.assert_outcomes(setup, with_psql);
    }
}

#[test]
fn switch_of_another_driver_does_not_override_the_environment() {
    let url = "jdbc:postgresql://localhost:PORT/postgres?user=app&useSSL=false";

    let output = TestEnv::without_tls().leasehold(url, "PGSSLMODE=require", &["list"]);

    assert!(err(&output).contains("TLS"), "{output:?}");
    assert!(!output.status.success());
}

/// What `psql` does here depends on its version, and on that of TLS.
#[test]
fn certificate_for_another_server_does_not_break_prefer() {
    let env = TestEnv::with_tls(&[]);

    let output = env.leasehold(
        KEYWORDS,
        "postgresql.crt<other.crt postgresql.key<other.key",
        &["list"],
    );

    assert!(output.status.success(), "{output:?}");
}

#[test]
fn common_name_counts_only_under_the_users_own_ca() {
    let env = TestEnv::start("common_name.crt", &["ssl=on"]);

    for (environment, is_accepted) in [
        ("SSL_CERT_FILE=ca.crt", false),
        ("SSL_CERT_FILE=ca.crt root.crt<other.crt", false),
        ("SSL_CERT_FILE=ca.crt root.crt<ca.crt", true),
        ("SSL_CERT_FILE=other.crt root.crt<ca.crt", true),
    ] {
        let output = env.leasehold(VERIFY_FULL, environment, &["list"]);

        assert_eq!(
            output.status.success(),
            is_accepted,
            "{environment}: {output:?}"
        );
        assert_eq!(err(&output).contains("for another host"), !is_accepted);
    }
}

#[test]
fn messages_name_the_cause() {
    let env = TestEnv::with_tls(&[]);
    let wrong_password = "host=localhost port=PORT dbname=postgres user=by_password password=x";

    for (text, environment, expected) in [
        (wrong_password, "", "refuses this user or password"),
        (
            BY_NAME,
            "PGSSLMODE=require",
            "is not verified (PGSSLMODE=require)",
        ),
        (
            BY_NAME,
            "PGSSLMODE=require PGSSLCERT=by_cert.crt",
            "by_cert.crt is not used",
        ),
        (
            BY_NAME,
            "PGSSLMODE=require PGSSLCRL=ca.crt",
            "revocation list ca.crt is not checked",
        ),
    ] {
        let stderr = err(&env.leasehold(text, environment, &["list"]));

        assert_eq!(
            stderr.matches(expected).count(),
            1,
            "{environment}: {stderr}"
        );
    }

    let report = out(&env.leasehold(BY_NAME, "PGSSLMODE=require", &["doctor"]));
    assert!(report.contains("tls.verify"), "{report}");
}

struct TestEnv {
    server: PostgresServer,
    certificates: TempFolder,
}

impl TestEnv {
    fn with_tls(settings: &[&str]) -> TestEnv {
        TestEnv::start("localhost.crt", &[&["ssl=on"], settings].concat())
    }

    fn without_tls() -> TestEnv {
        TestEnv::start("localhost.crt", &["ssl=off"])
    }

    fn start(certificate: &str, settings: &[&str]) -> TestEnv {
        Tool::Openssl.require();
        let certificates = TempFolder::new();
        let mut script = Command::new("sh");
        let output = script
            .args(["-c", CERTIFICATES_SCRIPT])
            .current_dir(&*certificates)
            .output();
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");

        let files = [
            ("key", "localhost.key"),
            ("cert", certificate),
            ("ca", "ca.crt"),
        ]
        .map(|(kind, file)| format!("ssl_{kind}_file={}", certificates.join(file).display()));
        let files = files.each_ref().map(String::as_str);
        let server = PostgresServer::start_with(&[settings, &files].concat());

        for user in ["app", "by_cert", "by_password", "cert_or_plain"] {
            server.query(&format!(
                "CREATE ROLE {user} LOGIN SUPERUSER PASSWORD 'secret'"
            ));
        }
        server.prepend_hba_rule(HBA_RULES);
        TestEnv {
            server,
            certificates,
        }
    }

    fn assert_same_as_psql(&self, setups: &[Setup]) {
        for &(text, environment, outcome) in setups {
            let with_psql = if outcome == Unverified {
                Encrypted
            } else {
                outcome
            };
            self.assert_outcomes((text, environment, outcome), with_psql);
        }
    }

    fn assert_outcomes(&self, (text, environment, outcome): Setup, with_psql: Outcome) {
        let mut psql = Command::new(find_program("psql"));
        let own_session = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
        psql.args(["-XAtw", "-c", own_session])
            .arg(self.with_port(text));
        let output = self.run(psql, environment);
        assert_eq!(
            outcome_of(&output),
            with_psql,
            "psql {text} with {environment}: {output:?}"
        );

        // While the lock is held, another session sees whether its connections are encrypted.
        let sessions = "SELECT DISTINCT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
            WHERE application_name = 'leasehold' AND backend_start > ";
        let query = format!("{sessions} '{}'", self.server.query("SELECT now()")[0]);
        let psql = find_program("psql").display().to_string();
        let observer = ["env", "-i", &psql, "-XAt", "-c", &query, &self.server.url()];
        // A rejected connection fails at once, so the wait only limits a wrong outcome.
        let args = [&["run", "a", "--wait", "20s", "--"][..], &observer].concat();
        let output = self.leasehold(text, environment, &args);
        assert_eq!(
            outcome_of(&output),
            outcome,
            "{text} with {environment}: {output:?}"
        );
    }

    fn leasehold(&self, text: &str, environment: &str, args: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_leasehold"));
        command
            .args([args[0], "--url", &self.with_port(text)])
            .args(&args[1..]);
        self.run(command, environment)
    }

    /// Runs `command` among the certificates, with a new home directory.
    fn run(&self, mut command: Command, environment: &str) -> Output {
        let home = TestDir::new();
        fs::create_dir(home.path(".postgresql")).unwrap();
        command
            .env_clear()
            .env("HOME", home.path(""))
            .env("PATH", std::env::var_os("PATH").unwrap());

        for word in environment.split_whitespace() {
            if let Some((name, file)) = word.split_once('<') {
                fs::copy(
                    self.certificates.join(file),
                    home.path(".postgresql").join(name),
                )
                .unwrap();
            }
            command.envs(word.split_once('='));
        }
        command.current_dir(&*self.certificates).output().unwrap()
    }

    fn with_port(&self, text: &str) -> String {
        text.replace("PORT", &self.server.port().to_string())
    }
}

fn outcome_of(output: &Output) -> Outcome {
    match &*out(output) {
        "" if !output.status.success() => Failed,
        "f\n" => Plain,
        "t\n" if err(output).contains("is not verified") => Unverified,
        "t\n" => Encrypted,
        _ => panic!("{output:?}"),
    }
}
