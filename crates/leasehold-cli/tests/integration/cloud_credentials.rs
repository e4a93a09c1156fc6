//! Cloud credential chains, against one fake server that acts as bucket, STS and metadata service.

use crate::support::{TestDir, code, err, wait_for, wait_for_file};
use leasehold_testkit::fake_bucket::FakeBucket;
use leasehold_testkit::web::{WebRequest, WebResponse};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

type EnvVars<'a> = &'a [(&'a str, &'a str)];

struct FakeCloud {
    dir: TestDir,
    address: String,
    /// The path and the `Authorization` header of each request.
    requests: Arc<Mutex<Vec<String>>>,
    /// The error code that STS returns instead of credentials.
    sts_error: Arc<Mutex<Option<&'static str>>>,
    _bucket: FakeBucket,
}

impl FakeCloud {
    fn start() -> FakeCloud {
        let bucket = FakeBucket::start();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let sts_error = Arc::new(Mutex::new(None));
        let error = Arc::clone(&sts_error);
        bucket.set_quirk(move |contents, request| {
            let authorization = request
                .headers
                .get("authorization")
                .map_or("", String::as_str);
            log.lock()
                .unwrap()
                .push(format!("{} {authorization}", request.path));
            issue_credentials(request, *error.lock().unwrap())
                .unwrap_or_else(|| contents.execute(request))
        });
        let address = bucket.url().split(['=', '&']).nth(1).unwrap().to_owned();
        FakeCloud {
            dir: TestDir::new(),
            address,
            requests,
            sts_error,
            _bucket: bucket,
        }
    }

    fn write_file(&self, name: &str, text: &str) -> String {
        let path = self.dir.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).unwrap();
        path.display().to_string()
    }

    /// Points every default cloud endpoint at the fake server.
    fn leasehold(&self, scheme: &str, args: &[&str], vars: EnvVars<'_>) -> Command {
        let mut command = self.dir.leasehold(args);
        let address = &self.address;
        let home = self.dir.path("");
        let host = address.trim_start_matches("http://");
        command
            .env_clear()
            .env("HOME", &home)
            .env("PATH", format!("{}bin:/usr/bin:/bin", home.display()));
        command.env(
            "LEASEHOLD_URL",
            format!("{scheme}://locks?endpoint={address}&account=a"),
        );
        command
            .env("AWS_METADATA_ENDPOINT", address)
            .env("AWS_ENDPOINT_URL_STS", format!("{address}/sts"));
        command
            .env("GCE_METADATA_HOST", host)
            .env("GCE_METADATA_IP", host);
        command
            .env("IDENTITY_ENDPOINT", format!("{address}/msi"))
            .envs(vars.iter().copied());
        command
    }

    /// Runs a command under a lock. Also returns the requests that it made.
    fn run(&self, scheme: &str, vars: EnvVars<'_>) -> (Output, String) {
        let output = self
            .leasehold(scheme, &["run", "a", "--wait", "20s", "--", "true"], vars)
            .output();
        (
            output.unwrap(),
            std::mem::take(&mut *self.requests.lock().unwrap()).join("\n"),
        )
    }

    fn count_requests(&self, pattern: &str) -> usize {
        self.requests
            .lock()
            .unwrap()
            .iter()
            .filter(|request| request.contains(pattern))
            .count()
    }
}

/// Serves a credentials request. AWS credentials expire so soon that each request refreshes them.
fn issue_credentials(request: &WebRequest, sts_error: Option<&str>) -> Option<WebResponse> {
    let expiry = humantime::format_rfc3339_seconds(SystemTime::now() + Duration::from_secs(290));
    let body = match (request.path.split(['/', '?']).nth(1)?, sts_error) {
        ("sts", Some(code)) => return Some(("400 -".into(), format!("<Code>{code}</Code>"))),
        ("sts", None) => format!(
            "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>OFSTS</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>{expiry}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>"
        ),
        ("container", _) => format!(
            r#"{{"AccessKeyId":"OFCONTAINER","SecretAccessKey":"s","Token":"t","Expiration":"{expiry}"}}"#
        ),
        ("msi", _) => r#"{"access_token":"OFHOST","expires_on":"99999999999"}"#.to_owned(),
        ("computeMetadata", _) => r#"{"access_token":"OFHOST","expires_in":3600}"#.to_owned(),
        ("latest", _) => return Some(("404 -".into(), String::new())),
        _ => return None,
    };
    Some(("200 OK".into(), body))
}

#[test]
fn run_survives_sts_throttling_and_outage() {
    let cloud = FakeCloud::start();
    let token = cloud.write_file("token", "j");
    let role = [
        ("AWS_ROLE_ARN", "r"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &*token),
    ];
    let script = "touch up; until test -e enough; do sleep 0.05; done";
    let set_sts_error = |code| *cloud.sts_error.lock().unwrap() = code;

    set_sts_error(Some("Throttling"));
    let command = cloud.leasehold("s3", &["run", "a", "--", "sh", "-c", script], &role);
    let mut holder = cloud.dir.start_command("holder", command);
    wait_for("a second request to STS", || {
        (cloud.count_requests("/sts") > 1).then_some(())
    });
    set_sts_error(None);
    wait_for_file(&cloud.dir.path("up"));
    set_sts_error(Some("AccessDenied"));
    std::thread::sleep(Duration::from_millis(200));
    cloud.write_file("enough", "");

    assert_eq!(
        holder.wait().code(),
        Some(0),
        "{}",
        cloud.dir.read("holder.err")
    );
    set_sts_error(None);
    let next = cloud
        .leasehold("s3", &["run", "a", "--wait", "0", "--", "true"], &role)
        .output();
    assert_eq!(code(&next.unwrap()), 0, "the release needs no STS");
    set_sts_error(Some("InvalidIdentityToken"));
    let (rejected, _) = cloud.run("s3", &role);
    assert!(
        code(&rejected) == 77 && err(&rejected).contains("InvalidIdentityToken"),
        "{rejected:?}"
    );
}

#[test]
fn aws_credential_chain_matches_aws_cli() {
    let cloud = FakeCloud::start();
    let container = format!("{}/container", cloud.address);
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*container);

    let (mistyped, requests) = cloud.run("s3", &[("AWS_PROFILE", "prodd")]);
    assert!(code(&mistyped) == 64 && err(&mistyped).contains("\"prodd\"") && requests.is_empty());
    let (disabled, requests) = cloud.run("s3", &[("AWS_EC2_METADATA_DISABLED", "true")]);
    assert!(code(&disabled) == 77 && requests.is_empty(), "{disabled:?}");
    let (_, requests) = cloud.run(
        "s3",
        &[container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "T")],
    );
    assert!(
        requests.starts_with("/container T") && requests.contains("=OFCONTAINER/"),
        "{requests}"
    );
    assert!(cloud.run("s3", &[container]).1.contains("=OFCONTAINER/"));
    cloud.write_file(
        ".aws/credentials",
        "[default]\naws_access_key_id=OFFILE\naws_secret_access_key=s",
    );
    let empty_vars =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION"].map(|name| (name, ""));
    let (output, requests) = cloud.run("s3", &empty_vars);
    assert!(
        code(&output) == 0 && requests.contains("=OFFILE/"),
        "{output:?}"
    );
}

/// Returns a command's requests, up to its first one to the bucket. The command is then killed with
/// requests in flight, so each call has a server of its own.
fn first_requests(scheme: &str, vars: EnvVars<'_>) -> String {
    let cloud = FakeCloud::start();
    let token =
        r#"{"accessToken":"OFAZ","tokenType":"Bearer","expiresOn":"2999-01-01 00:00:00.000000"}"#;
    cloud.write_file("bin/az", &format!("#!/bin/sh\necho '{token}'"));
    cloud.write_file(
        ".azure/azureProfile.json",
        "\u{feff}{\"subscriptions\": []}",
    );
    cloud.write_file("task/azureProfile.json", "{\"subscriptions\": [{}]}");

    let command = cloud.leasehold(scheme, &["inspect", "a"], vars);
    let _running = cloud.dir.start_command("inspect", command);
    wait_for("a request to the bucket", || {
        (cloud.count_requests("/locks/") > 0).then_some(())
    });
    cloud.requests.lock().unwrap().join("\n")
}

#[test]
fn google_and_azure_use_host_identity_unless_logged_in() {
    let unrelated = [
        ("SERVICE_ACCOUNT", "a@b.c"),
        ("GOOGLE_APPLICATION_CREDENTIALS", ""),
    ];
    assert!(first_requests("gs", &unrelated).contains("Bearer OFHOST"));
    assert!(first_requests("az", &[("AZURE_STORAGE_ACCOUNT_KEY", "")]).contains("Bearer OFHOST"));
    assert!(first_requests("az", &[("AZURE_CONFIG_DIR", "task")]).contains("Bearer OFAZ"));
    let connection_string = [(
        "AZURE_STORAGE_CONNECTION_STRING",
        "AccountName=a;AccountKey=a2V5",
    )];
    assert!(first_requests("az", &connection_string).contains("SharedKey a:"));
}
