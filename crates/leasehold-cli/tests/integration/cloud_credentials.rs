//! Cloud credential chains, against one fake server that acts as bucket, STS and metadata service.

use crate::support::{Place, code, err, until, until_exists};
use leasehold_testkit::fake_bucket::FakeBucket;
use leasehold_testkit::web::{WebRequest, WebResponse};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

type Variables<'a> = &'a [(&'a str, &'a str)];

struct Cloud {
    place: Place,
    address: String,
    /// The path and the `Authorization` header of each request.
    requests: Arc<Mutex<Vec<String>>>,
    /// The error code that STS returns instead of credentials.
    sts_failure: Arc<Mutex<Option<&'static str>>>,
    _bucket: FakeBucket,
}

impl Cloud {
    fn start() -> Cloud {
        let (bucket, requests) = (FakeBucket::start(), Arc::new(Mutex::new(Vec::new())));
        let (seen, sts_failure) = (Arc::clone(&requests), Arc::new(Mutex::new(None)));
        let failure = Arc::clone(&sts_failure);
        bucket.set_quirk(move |contents, request| {
            let authorization = request.headers.get("authorization").map_or("", String::as_str);
            seen.lock().unwrap().push(format!("{} {authorization}", request.path));
            issued(request, *failure.lock().unwrap()).unwrap_or_else(|| contents.execute(request))
        });
        let address = bucket.url().split(['=', '&']).nth(1).unwrap().to_owned();
        Cloud { place: Place::new(), address, requests, sts_failure, _bucket: bucket }
    }

    fn file(&self, name: &str, text: &str) -> String {
        let path = self.place.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).unwrap();
        path.display().to_string()
    }

    /// Points every default cloud endpoint at the fake server.
    fn leasehold(&self, scheme: &str, words: &[&str], variables: Variables<'_>) -> Command {
        let (mut command, address) = (self.place.leasehold(words), &self.address);
        let (home, host) = (self.place.path(""), address.trim_start_matches("http://"));
        command
            .env_clear()
            .env("HOME", &home)
            .env("PATH", format!("{}bin:/usr/bin:/bin", home.display()));
        command.env("LEASEHOLD_URL", format!("{scheme}://locks?endpoint={address}&account=a"));
        command
            .env("AWS_METADATA_ENDPOINT", address)
            .env("AWS_ENDPOINT_URL_STS", format!("{address}/sts"));
        command.env("GCE_METADATA_HOST", host).env("GCE_METADATA_IP", host);
        command.env("IDENTITY_ENDPOINT", format!("{address}/msi")).envs(variables.iter().copied());
        command
    }

    /// Runs a command under a lock. Also returns the requests that it made.
    fn run(&self, scheme: &str, variables: Variables<'_>) -> (Output, String) {
        let output = self
            .leasehold(scheme, &["run", "a", "--wait", "20s", "--", "true"], variables)
            .output();
        (output.unwrap(), std::mem::take(&mut *self.requests.lock().unwrap()).join("\n"))
    }

    fn count(&self, words: &str) -> usize {
        self.requests.lock().unwrap().iter().filter(|request| request.contains(words)).count()
    }
}

/// Serves a credentials request. AWS credentials expire so soon that each request refreshes them.
fn issued(request: &WebRequest, sts_failure: Option<&str>) -> Option<WebResponse> {
    let end = humantime::format_rfc3339_seconds(SystemTime::now() + Duration::from_secs(290));
    let body = match (request.path.split(['/', '?']).nth(1)?, sts_failure) {
        ("sts", Some(code)) => return Some(("400 -".into(), format!("<Code>{code}</Code>"))),
        ("sts", None) => format!(
            "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>OFSTS</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>{end}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>"
        ),
        ("container", _) => format!(
            r#"{{"AccessKeyId":"OFCONTAINER","SecretAccessKey":"s","Token":"t","Expiration":"{end}"}}"#
        ),
        ("msi", _) => r#"{"access_token":"OFHOST","expires_on":"99999999999"}"#.to_owned(),
        ("computeMetadata", _) => r#"{"access_token":"OFHOST","expires_in":3600}"#.to_owned(),
        ("latest", _) => return Some(("404 -".into(), String::new())),
        _ => return None,
    };
    Some(("200 OK".into(), body))
}

#[test]
fn a_lock_outlasts_sts_and_a_throttled_start_is_waited_for() {
    let cloud = Cloud::start();
    let token = cloud.file("token", "j");
    let role = [("AWS_ROLE_ARN", "r"), ("AWS_WEB_IDENTITY_TOKEN_FILE", &*token)];
    let script = "touch up; until test -e enough; do sleep 0.05; done";
    let fail = |code| *cloud.sts_failure.lock().unwrap() = code;

    fail(Some("Throttling"));
    let command = cloud.leasehold("s3", &["run", "a", "--", "sh", "-c", script], &role);
    let mut holder = cloud.place.start_command("holder", command);
    until("a second request to STS", || (cloud.count("/sts") > 1).then_some(()));
    fail(None);
    until_exists(&cloud.place.path("up"));
    fail(Some("AccessDenied"));
    std::thread::sleep(Duration::from_millis(200));
    cloud.file("enough", "");

    assert_eq!(holder.end().code(), Some(0), "{}", cloud.place.read("holder.err"));
    fail(None);
    let free = cloud.leasehold("s3", &["run", "a", "--wait", "0", "--", "true"], &role).output();
    assert_eq!(code(&free.unwrap()), 0, "the release needs no STS");
    fail(Some("InvalidIdentityToken"));
    let (refused, _) = cloud.run("s3", &role);
    assert!(code(&refused) == 77 && err(&refused).contains("InvalidIdentityToken"), "{refused:?}");
}

#[test]
fn aws_credentials_are_those_of_its_own_tools() {
    let cloud = Cloud::start();
    let container = format!("{}/container", cloud.address);
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*container);

    let (mistyped, requests) = cloud.run("s3", &[("AWS_PROFILE", "prodd")]);
    assert!(code(&mistyped) == 64 && err(&mistyped).contains("\"prodd\"") && requests.is_empty());
    let (disabled, requests) = cloud.run("s3", &[("AWS_EC2_METADATA_DISABLED", "true")]);
    assert!(code(&disabled) == 77 && requests.is_empty(), "{disabled:?}");
    let (_, requests) = cloud.run("s3", &[container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "T")]);
    assert!(
        requests.starts_with("/container T") && requests.contains("=OFCONTAINER/"),
        "{requests}"
    );
    assert!(cloud.run("s3", &[container]).1.contains("=OFCONTAINER/"));
    cloud.file(".aws/credentials", "[default]\naws_access_key_id=OFFILE\naws_secret_access_key=s");
    let empty = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION"].map(|name| (name, ""));
    let (output, requests) = cloud.run("s3", &empty);
    assert!(code(&output) == 0 && requests.contains("=OFFILE/"), "{output:?}");
}

#[test]
fn google_and_azure_use_the_hosts_identity_unless_there_is_a_login() {
    let cloud = Cloud::start();
    let first_requests = |scheme: &str, variables: Variables<'_>| {
        cloud.requests.lock().unwrap().clear();
        let command = cloud.leasehold(scheme, &["inspect", "a"], variables);
        let _running = cloud.place.start_command("inspect", command);
        until("a request to the bucket", || (cloud.count("/locks/") > 0).then_some(()));
        cloud.requests.lock().unwrap().join("\n")
    };
    let token =
        r#"{"accessToken":"OFAZ","tokenType":"Bearer","expiresOn":"2999-01-01 00:00:00.000000"}"#;
    cloud.file("bin/az", &format!("#!/bin/sh\necho '{token}'"));
    cloud.file(".azure/azureProfile.json", "\u{feff}{\"subscriptions\": []}");
    cloud.file("task/azureProfile.json", "{\"subscriptions\": [{}]}");
    let task = cloud.place.path("task").display().to_string();

    let unrelated = [("SERVICE_ACCOUNT", "a@b.c"), ("GOOGLE_APPLICATION_CREDENTIALS", "")];
    assert!(first_requests("gs", &unrelated).contains("Bearer OFHOST"));
    assert!(first_requests("az", &[("AZURE_STORAGE_ACCOUNT_KEY", "")]).contains("Bearer OFHOST"));
    assert!(first_requests("az", &[("AZURE_CONFIG_DIR", &task)]).contains("Bearer OFAZ"));
    let string = [("AZURE_STORAGE_CONNECTION_STRING", "AccountName=a;AccountKey=a2V5")];
    assert!(first_requests("az", &string).contains("SharedKey a:"));
}
