//! Who a client is to an API server, for each request anew: tokens expire.

use crate::error::Error;
use crate::world::World;
use chrono::DateTime;
use leasehold_core::Instant;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use std::{fmt, fs, io};
use tokio::sync::{Mutex, oneshot};

/// Where the token of a request comes from.
#[derive(Debug)]
pub(super) enum Credentials {
    /// The client has a certificate, or the server asks for no user.
    None,
    Token(Secret),
    /// Kubernetes writes a new token into it now and then.
    File(PathBuf),
    Plugin(Plugin),
}

/// A token that no message shows.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Secret(String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl From<&str> for Secret {
    fn from(token: &str) -> Secret {
        Secret(token.trim().to_owned())
    }
}

impl Credentials {
    /// The token to send, if there is one.
    ///
    /// # Errors
    /// Unavailable, if a file or a program gives none at present.
    pub(super) async fn token(&self, world: &World) -> Result<Option<String>, Error> {
        match self {
            Credentials::None => Ok(None),
            Credentials::Token(Secret(token)) => Ok(Some(token.clone())),
            Credentials::File(path) => {
                let read = fs::read_to_string(path).map_err(|error| {
                    let why = format!("the token in {} cannot be read", path.display());
                    Error::unavailable(why).caused_by(error)
                })?;
                Ok(Some(read.trim().to_owned()))
            }
            Credentials::Plugin(plugin) => plugin.token(world).await.map(Some),
        }
    }

    /// The server refuses the token. True if there may be a new one.
    pub(super) async fn renew(&self) -> bool {
        match self {
            Credentials::None | Credentials::Token(_) => false,
            Credentials::File(_) => true,
            Credentials::Plugin(plugin) => plugin.login.lock().await.last.take().is_some(),
        }
    }
}

/// A program that prints tokens, such as `aws eks get-token`.
#[derive(Debug)]
pub(super) struct Plugin {
    command: PathBuf,
    arguments: Vec<String>,
    variables: Vec<(String, String)>,
    /// That of the objects which it reads and prints.
    version: String,
    login: Mutex<Login>,
}

#[derive(Debug, Default)]
struct Login {
    last: Option<Printed>,
    /// When the program was started, and where its output comes. It may need longer than the
    /// request that wanted the token: then a later one gets it.
    running: Option<(Instant, oneshot::Receiver<io::Result<Output>>)>,
}

#[derive(Clone, Debug)]
struct Printed {
    token: Secret,
    /// Microseconds since 1970 by the host's clock, as the program counts too.
    end: Option<u64>,
}

/// A token is replaced so many microseconds before its end.
const EARLY: u64 = 30_000_000;

/// How long a client waits for the program when it connects: a little less than for the server, so
/// that the error names the one that is slow.
const PATIENCE: Duration = Duration::from_secs(8);

/// A program that has not ended by then is started again.
const LONGEST_RUN: Duration = Duration::from_secs(60);

impl Plugin {
    pub(super) fn new(
        command: PathBuf,
        arguments: Vec<String>,
        variables: Vec<(String, String)>,
        version: String,
    ) -> Plugin {
        Plugin { command, arguments, variables, version, login: Mutex::default() }
    }

    async fn token(&self, world: &World) -> Result<String, Error> {
        let mut login = self.login.lock().await;
        let is_valid =
            |printed: &&Printed| printed.end.is_none_or(|end| world.wall_micros() + EARLY < end);
        if let Some(printed) = login.last.as_ref().filter(is_valid) {
            return Ok(printed.token.0.clone());
        }
        let now = world.now();
        let running = login.running.take().filter(|(begun, _)| now.since(*begun) < LONGEST_RUN);
        let running = match running {
            Some(running) => running,
            None => (now, self.start()?),
        };
        let (_, output) = login.running.insert(running);
        let Some(output) = world.until(now + PATIENCE, output).await else {
            return Err(self.failed("it has not ended yet"));
        };
        login.running = None;
        let printed = self.read(output.unwrap_or_else(|error| Err(io::Error::other(error))))?;
        login.last = Some(printed.clone());
        Ok(printed.token.0)
    }

    /// Starts the program, which may take seconds, on a thread of its own.
    fn start(&self) -> Result<oneshot::Receiver<io::Result<Output>>, Error> {
        let info = json!({
            "apiVersion": self.version, "kind": "ExecCredential", "spec": { "interactive": false },
        });
        let mut command = Command::new(OsString::from(&self.command));
        command
            .args(&self.arguments)
            .envs(self.variables.iter().cloned())
            .env("KUBERNETES_EXEC_INFO", info.to_string())
            .stdin(Stdio::null());
        let (told, output) = oneshot::channel();
        // The client may have ended.
        World::thread("leasehold-login", move || drop(told.send(command.output())))
            .map_err(|error| self.failed(&error.to_string()))?;
        Ok(output)
    }

    fn read(&self, output: io::Result<Output>) -> Result<Printed, Error> {
        let output = output.map_err(|error| self.failed(&error.to_string()))?;
        if !output.status.success() {
            let complaint = String::from_utf8_lossy(&output.stderr);
            return Err(self.failed(complaint.trim().lines().last().unwrap_or("it failed")));
        }
        printed(&output.stdout).ok_or_else(|| self.failed("it printed none"))
    }

    fn failed(&self, why: &str) -> Error {
        let name = self.command.display();
        Error::unavailable(format!("{name}, which the kubeconfig names, gives no token: {why}"))
    }
}

fn printed(output: &[u8]) -> Option<Printed> {
    let credential: Value = serde_json::from_slice(output).ok()?;
    let status = &credential["status"];
    let token = Secret::from(status["token"].as_str()?);
    let end = status["expirationTimestamp"].as_str();
    let end = end.and_then(|end| DateTime::parse_from_rfc3339(end).ok());
    Some(Printed { token, end: end.and_then(|end| u64::try_from(end.timestamp_micros()).ok()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plugin(script: &str) -> Plugin {
        let variables = vec![("ANSWER".to_owned(), "t7".to_owned())];
        Plugin::new("sh".into(), vec!["-c".into(), script.into()], variables, "v1".into())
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
    async fn a_program_that_fails_is_named_with_its_complaint() {
        let world = World::with_thread("login").unwrap();
        let error = plugin("echo log in first >&2; exit 1").token(&world).await.unwrap_err();
        assert!(error.to_string().contains("sh, ") && error.to_string().ends_with("log in first"));
    }
}
