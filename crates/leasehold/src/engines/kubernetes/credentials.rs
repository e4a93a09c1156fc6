//! Credentials for an API server, looked up for each request because tokens expire.

use crate::error::{Error, ErrorKind};
use crate::net::file;
use crate::world::World;
use chrono::DateTime;
use leasehold_core::Instant;
use serde_json::Value;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};

/// Where the credentials of a request come from.
pub(super) enum UserCredentials {
    /// The client has a certificate, or the server requires no authentication.
    None,
    /// The value of the `Authorization` header.
    Fixed(Secret),
    /// A token file, which Kubernetes rotates.
    File(PathBuf),
    Plugin(Box<Plugin>),
}

/// A string that must not appear in messages.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Secret(pub(super) Arc<str>);

impl Secret {
    pub(super) fn bearer(token: &str) -> Secret {
        Secret(format!("Bearer {}", token.trim()).into())
    }
}

/// The credentials of one request.
#[derive(Clone, Default)]
pub(super) struct Proof {
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<Secret>,
    /// A client certificate and its key, from an exec plugin.
    pub(super) certificate: Option<(Secret, Secret)>,
}

impl UserCredentials {
    /// Uses a token file. Fails with `Config` if it cannot be read.
    pub(super) fn in_file(path: PathBuf) -> Result<UserCredentials, Error> {
        token_in(&path, ErrorKind::Config)?;
        Ok(UserCredentials::File(path))
    }

    /// Returns the credentials to send.
    ///
    /// # Errors
    /// `Unavailable` if the file or the plugin currently provides none. `Config` or `Permission`
    /// for a plugin that has never worked and needs the user to act.
    pub(super) async fn proof(&self, world: &World) -> Result<Proof, Error> {
        let authorization = match self {
            UserCredentials::None => None,
            UserCredentials::Fixed(secret) => Some(secret.clone()),
            UserCredentials::File(path) => Some(token_in(path, ErrorKind::Unavailable)?),
            UserCredentials::Plugin(plugin) => return plugin.proof(world).await,
        };
        Ok(Proof { authorization, certificate: None })
    }

    /// Called when the server rejects the credentials. Returns true if there may be new ones.
    pub(super) async fn renew(&self) -> bool {
        match self {
            UserCredentials::None | UserCredentials::Fixed(_) => false,
            UserCredentials::File(_) => true,
            UserCredentials::Plugin(plugin) => plugin.login.lock().await.last.take().is_some(),
        }
    }
}

fn token_in(path: &std::path::Path, kind: ErrorKind) -> Result<Secret, Error> {
    let token = file::read_text(path).map_err(|error| {
        Error::new(kind, format!("the token in {} cannot be read", path.display())).caused_by(error)
    })?;
    Ok(Secret::bearer(&token))
}

/// A program that prints tokens or certificates, such as `aws eks get-token`.
pub(super) struct Plugin {
    command: PathBuf,
    arguments: Vec<String>,
    variables: Vec<(String, String)>,
    /// The kubeconfig's `installHint`.
    pub(super) install_hint: Option<String>,
    login: Mutex<Login>,
}

#[derive(Default)]
struct Login {
    last: Option<Printed>,
    has_worked: bool,
    /// The start time and the output of the current run. If it outlasts the request that started
    /// it, a later request gets the token.
    running: Option<(Instant, oneshot::Receiver<io::Result<Output>>)>,
}

#[derive(Clone)]
struct Printed {
    proof: Proof,
    /// Microseconds since 1970 by the host's clock, which the plugin uses too.
    end: Option<u64>,
}

/// A token is replaced this long before it expires.
const EARLY: u64 = 30_000_000;

/// How long requests wait for the plugin while the old token is still valid.
const SHORT_PATIENCE: Duration = Duration::from_millis(300);

/// How long a request without a valid token waits for the plugin: a little less than the connect
/// timeout, so that the error names the plugin rather than the server.
const PATIENCE: Duration = Duration::from_secs(8);

/// A plugin that has not exited by then is started again.
const LONGEST_RUN: Duration = Duration::from_secs(60);

impl Plugin {
    pub(super) fn new(
        command: PathBuf,
        arguments: Vec<String>,
        variables: Vec<(String, String)>,
    ) -> Plugin {
        Plugin { command, arguments, variables, install_hint: None, login: Mutex::default() }
    }

    async fn proof(&self, world: &World) -> Result<Proof, Error> {
        let mut login = self.login.lock().await;
        let lasting = |last: &Option<Printed>, span: u64| {
            let lasts = |it: &&Printed| it.end.is_none_or(|end| world.wall_micros() + span < end);
            last.as_ref().filter(lasts).map(|printed| printed.proof.clone())
        };
        if let Some(proof) = lasting(&login.last, EARLY) {
            return Ok(proof);
        }
        let is_valid = lasting(&login.last, 0).is_some();
        match self.run(&mut login, is_valid, world).await {
            Ok(printed) => {
                login.has_worked = true;
                Ok(login.last.insert(printed).proof.clone())
            }
            Err(error) if !login.has_worked => Err(error),
            Err(error) => lasting(&login.last, 0).ok_or(Error::unavailable(error.to_string())),
        }
    }

    async fn run(
        &self,
        login: &mut Login,
        has_token: bool,
        world: &World,
    ) -> Result<Printed, Error> {
        let now = world.now();
        let running = login.running.take().filter(|(begun, _)| now.since(*begun) < LONGEST_RUN);
        let running = match running {
            Some(running) => running,
            None => (now, self.start()?),
        };
        let (begun, output) = login.running.insert(running);
        let until = if has_token { *begun + SHORT_PATIENCE } else { now + PATIENCE };
        let Some(output) = world.until(until, output).await else {
            return Err(self.failed(ErrorKind::Unavailable, "it is still running"));
        };
        login.running = None;
        self.read(output.unwrap_or_else(|error| Err(io::Error::other(error))))
    }

    /// Runs the plugin, which may take seconds, on its own thread.
    fn start(&self) -> Result<oneshot::Receiver<io::Result<Output>>, Error> {
        let mut command = Command::new(&self.command);
        command.args(&self.arguments).envs(self.variables.iter().cloned()).stdin(Stdio::null());
        let (told, output) = oneshot::channel();
        // The client may have been dropped.
        World::thread("leasehold-login", move || drop(told.send(command.output())))
            .map_err(|error| self.failed(ErrorKind::Unavailable, &error.to_string()))?;
        Ok(output)
    }

    fn read(&self, output: io::Result<Output>) -> Result<Printed, Error> {
        let output = output.map_err(|error| self.not_started(&error))?;
        if output.status.success() {
            let why = "it printed no ExecCredential with a token or a certificate";
            return printed(&output.stdout).ok_or_else(|| self.failed(ErrorKind::Config, why));
        }
        let complaint = String::from_utf8_lossy(&output.stderr);
        let has = |words: &&str| complaint.to_lowercase().contains(*words);
        let kind = match output.status.code() {
            // A shell's codes for a program that is missing or not executable.
            Some(126 | 127) => ErrorKind::Config,
            _ if NEEDS_LOGIN.iter().any(has) => ErrorKind::Permission,
            _ => ErrorKind::Unavailable,
        };
        Err(self.failed(kind, complaint.trim().lines().last().unwrap_or("it failed")))
    }

    fn not_started(&self, error: &io::Error) -> Error {
        let hint = self.install_hint.as_deref().unwrap_or("install it, or correct PATH");
        let hint = hint.split_whitespace().collect::<Vec<_>>().join(" ");
        match error.kind() {
            io::ErrorKind::NotFound => {
                self.failed(ErrorKind::Config, &format!("it is not installed: {hint}"))
            }
            io::ErrorKind::WouldBlock
            | io::ErrorKind::OutOfMemory
            | io::ErrorKind::ExecutableFileBusy => {
                self.failed(ErrorKind::Unavailable, &error.to_string())
            }
            _ => self.failed(ErrorKind::Config, &format!("it cannot be run: {error}")),
        }
    }

    fn failed(&self, kind: ErrorKind, why: &str) -> Error {
        let name = self.command.display();
        Error::new(kind, format!("{name}, the kubeconfig's exec plugin, returned no token: {why}"))
    }
}

/// What the clouds' plugins print if the user must log in. Any other failure may be transient.
const NEEDS_LOGIN: [&str; 7] = [
    "log in",
    "az login",
    "auth login",
    "sso login",
    "sso session",
    "unable to locate credentials",
    "could not be found",
];

fn printed(output: &[u8]) -> Option<Printed> {
    let credential: Value = serde_json::from_slice(output).ok()?;
    let text = |name: &str| credential["status"][name].as_str().filter(|text| !text.is_empty());
    let secret = |name: &str| Some(Secret(text(name)?.into()));
    let proof = Proof {
        authorization: text("token").map(Secret::bearer),
        certificate: secret("clientCertificateData").zip(secret("clientKeyData")),
    };
    let end = text("expirationTimestamp").and_then(|end| DateTime::parse_from_rfc3339(end).ok());
    let end = end.and_then(|end| u64::try_from(end.timestamp_micros()).ok());
    (proof.authorization.is_some() || proof.certificate.is_some()).then_some(Printed { proof, end })
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;
    use std::fs;

    impl Plugin {
        async fn token(&self, world: &World) -> Result<String, Error> {
            Ok(self.proof(world).await?.authorization.unwrap().0.replace("Bearer ", ""))
        }
    }

    fn plugin(script: &str) -> Plugin {
        let variables = vec![("ANSWER".to_owned(), "t7".to_owned())];
        Plugin::new("sh".into(), vec!["-c".into(), script.into()], variables)
    }

    #[tokio::test]
    async fn a_program_prints_a_token_which_is_used_until_it_ends() {
        let (world, folder) = (World::with_thread("login").unwrap(), tempfile::tempdir().unwrap());
        let runs = folder.path().join("runs");
        let script = |end: &str| {
            format!(
                r#"echo >> {}; echo "{{\"status\":{{\"token\":\"$ANSWER\",\"expirationTimestamp\":\"{end}\"}}}}""#,
                runs.display()
            )
        };
        for (end, expected) in [("2999-01-01T00:00:00Z", 1), ("1999-01-01T00:00:00Z", 3)] {
            let plugin = plugin(&script(end));
            assert_eq!(plugin.token(&world).await.unwrap(), "t7");
            assert_eq!(plugin.token(&world).await.unwrap(), "t7");
            assert_eq!(fs::read_to_string(&runs).unwrap().lines().count(), expected, "{end}");
        }
    }

    #[tokio::test]
    async fn a_program_that_needs_longer_than_one_request_serves_the_next() {
        let (world, folder) = (World::with_thread("login").unwrap(), tempfile::tempdir().unwrap());
        let (runs, go) = (folder.path().join("runs"), folder.path().join("go"));
        let plugin = plugin(&format!(
            r#"echo >> {}; until [ -e {} ]; do sleep 0.05; done; echo '{{"status":{{"token":"t7"}}}}'"#,
            runs.display(),
            go.display()
        ));
        for _ in 0..2 {
            assert!(
                World::within(Duration::from_millis(200), plugin.token(&world)).await.is_none()
            );
        }
        fs::write(&go, "").unwrap();
        assert_eq!(plugin.token(&world).await.unwrap(), "t7");
        assert_eq!(fs::read_to_string(&runs).unwrap().lines().count(), 1);
    }

    #[tokio::test]
    async fn a_token_is_used_until_it_expires_while_its_program_fails() {
        let (world, plugin) = (World::with_thread("login").unwrap(), plugin("exit 127"));
        let proof = Proof { authorization: Some(Secret::bearer("old")), certificate: None };
        assert_eq!(plugin.token(&world).await.unwrap_err().kind(), ErrorKind::Config);
        let expire_at = async |end| {
            let last = Some(Printed { proof: proof.clone(), end: Some(end) });
            *plugin.login.lock().await = Login { last, has_worked: true, running: None };
        };

        expire_at(world.wall_micros() + EARLY - 1).await;
        assert_eq!(plugin.token(&world).await.unwrap(), "old");
        expire_at(0).await;
        assert_eq!(plugin.token(&world).await.unwrap_err().kind(), ErrorKind::Unavailable);
    }

    #[tokio::test]
    async fn a_program_that_fails_is_named_with_its_complaint() {
        let world = World::with_thread("login").unwrap();
        let error = plugin("echo log in first >&2; exit 1").token(&world).await.unwrap_err();
        assert!(error.to_string().contains("sh, ") && error.to_string().ends_with("log in first"));
    }
}
