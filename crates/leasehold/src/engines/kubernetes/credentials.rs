//! Credentials for an API server, looked up for each request because tokens expire.

use crate::error::{Error, ErrorCause, ErrorKind};
use crate::net::file;
use crate::runtime::Runtime;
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
    Exec(Box<ExecPlugin>),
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
pub(super) struct RequestAuth {
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<Secret>,
    /// A client certificate and its key, from an exec plugin.
    pub(super) certificate: Option<(Secret, Secret)>,
}

impl UserCredentials {
    /// Uses a token file. Fails with `Config` if it cannot be read.
    pub(super) fn from_file(path: PathBuf) -> Result<UserCredentials, Error> {
        read_token(&path, ErrorKind::Config)?;
        Ok(UserCredentials::File(path))
    }

    /// Returns the credentials to send.
    ///
    /// # Errors
    /// `Unavailable` if the file or the plugin currently provides none. `Config` or `Permission`
    /// for a plugin that has never worked and needs the user to act.
    pub(super) async fn current(&self, runtime: &Runtime) -> Result<RequestAuth, Error> {
        let authorization = match self {
            UserCredentials::None => None,
            UserCredentials::Fixed(secret) => Some(secret.clone()),
            UserCredentials::File(path) => Some(read_token(path, ErrorKind::Unavailable)?),
            UserCredentials::Exec(plugin) => return plugin.current(runtime).await,
        };
        Ok(RequestAuth {
            authorization,
            certificate: None,
        })
    }

    /// Called when the server rejects the credentials. Returns true if there may be new ones.
    pub(super) async fn invalidate(&self) -> bool {
        match self {
            UserCredentials::None | UserCredentials::Fixed(_) => false,
            UserCredentials::File(_) => true,
            UserCredentials::Exec(plugin) => plugin.state.lock().await.last.take().is_some(),
        }
    }
}

fn read_token(path: &std::path::Path, kind: ErrorKind) -> Result<Secret, Error> {
    let token = file::read_text(path).map_err(|error| {
        Error::new(
            kind,
            format!("the token in {} cannot be read", path.display()),
        )
        .with_cause(ErrorCause::Credentials)
        .caused_by(error)
    })?;
    Ok(Secret::bearer(&token))
}

/// A program that prints tokens or certificates, such as `aws eks get-token`.
pub(super) struct ExecPlugin {
    command: PathBuf,
    arguments: Vec<String>,
    env: Vec<(String, String)>,
    /// The kubeconfig's `installHint`.
    pub(super) install_hint: Option<String>,
    state: Mutex<PluginState>,
}

#[derive(Default)]
struct PluginState {
    last: Option<ExecCredential>,
    has_worked: bool,
    /// The start time and the output of the current run. If it outlasts the request that started
    /// it, a later request gets the token.
    running: Option<(Instant, oneshot::Receiver<io::Result<Output>>)>,
}

#[derive(Clone)]
struct ExecCredential {
    auth: RequestAuth,
    /// Microseconds since 1970 by the host's clock, which the plugin uses too.
    expires_at: Option<u64>,
}

/// A token is replaced this long before it expires.
const REFRESH_MARGIN_MICROS: u64 = 30_000_000;

/// How long requests wait for the plugin while the old token is still valid.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a request without a valid token waits for the plugin: a little less than the connect
/// timeout, so that the error names the plugin rather than the server.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(8);

/// A plugin that has not exited by then is started again.
const MAX_RUN_TIME: Duration = Duration::from_mins(1);

impl ExecPlugin {
    pub(super) fn new(
        command: PathBuf,
        arguments: Vec<String>,
        env: Vec<(String, String)>,
    ) -> ExecPlugin {
        ExecPlugin {
            command,
            arguments,
            env,
            install_hint: None,
            state: Mutex::default(),
        }
    }

    async fn current(&self, runtime: &Runtime) -> Result<RequestAuth, Error> {
        let mut state = self.state.lock().await;
        let valid_for = |last: &Option<ExecCredential>, margin: u64| {
            let is_fresh = |entry: &&ExecCredential| {
                entry
                    .expires_at
                    .is_none_or(|end| runtime.wall_micros() + margin < end)
            };
            last.as_ref()
                .filter(is_fresh)
                .map(|cached| cached.auth.clone())
        };

        if let Some(auth) = valid_for(&state.last, REFRESH_MARGIN_MICROS) {
            return Ok(auth);
        }

        let is_valid = valid_for(&state.last, 0).is_some();
        match self.run(&mut state, is_valid, runtime).await {
            Ok(credential) => {
                state.has_worked = true;
                Ok(state.last.insert(credential).auth.clone())
            }
            Err(error) if !state.has_worked => Err(error),

            // A plugin that has worked before may recover, so its failure counts as an outage. The
            // old token is used until it expires.
            Err(error) => valid_for(&state.last, 0)
                .ok_or(Error::unavailable(error.to_string()).with_causes_of([&error])),
        }
    }

    /// Starts the plugin unless it is already running, and waits for its output. With a valid token
    /// (`has_token`), the wait counts from the plugin's start, so that a slow plugin delays only
    /// the first requests.
    async fn run(
        &self,
        state: &mut PluginState,
        has_token: bool,
        runtime: &Runtime,
    ) -> Result<ExecCredential, Error> {
        let now = runtime.now();
        let running = state
            .running
            .take()
            .filter(|(started, _)| now.since(*started) < MAX_RUN_TIME);
        let running = match running {
            Some(running) => running,
            None => (now, self.start()?),
        };
        let (started, output) = state.running.insert(running);

        let deadline = if has_token {
            *started + REFRESH_TIMEOUT
        } else {
            now + LOGIN_TIMEOUT
        };
        let Some(output) = runtime.timeout_at(deadline, output).await else {
            return Err(self.plugin_error(ErrorKind::Unavailable, "it is still running"));
        };

        state.running = None;
        self.parse_output(output.unwrap_or_else(|error| Err(io::Error::other(error))))
    }

    /// Runs the plugin, which may take seconds, on its own thread.
    fn start(&self) -> Result<oneshot::Receiver<io::Result<Output>>, Error> {
        let mut command = Command::new(&self.command);
        command
            .args(&self.arguments)
            .envs(self.env.iter().cloned())
            .stdin(Stdio::null());

        let (sender, output) = oneshot::channel();
        // The client may have been dropped.
        Runtime::thread("leasehold-login", move || {
            drop(sender.send(command.output()))
        })
        .map_err(|error| self.plugin_error(ErrorKind::Unavailable, &error.to_string()))?;
        Ok(output)
    }

    fn parse_output(&self, output: io::Result<Output>) -> Result<ExecCredential, Error> {
        let output = output.map_err(|error| self.spawn_error(&error))?;
        if output.status.success() {
            let reason = "it printed no ExecCredential with a token or a certificate";
            return parse_credential(&output.stdout)
                .ok_or_else(|| self.plugin_error(ErrorKind::Config, reason));
        }

        let stderr = String::from_utf8_lossy(&output.stderr);
        let mentions = |phrase: &&str| stderr.to_lowercase().contains(*phrase);
        let kind = match output.status.code() {
            // A shell's codes for a program that is missing or not executable.
            Some(126 | 127) => ErrorKind::Config,
            _ if LOGIN_REQUIRED_PHRASES.iter().any(mentions) => ErrorKind::Permission,
            _ => ErrorKind::Unavailable,
        };
        Err(self.plugin_error(kind, stderr.trim().lines().last().unwrap_or("it failed")))
    }

    fn spawn_error(&self, error: &io::Error) -> Error {
        let hint = self
            .install_hint
            .as_deref()
            .unwrap_or("install it, or correct PATH");
        let hint = hint.split_whitespace().collect::<Vec<_>>().join(" ");

        match error.kind() {
            io::ErrorKind::NotFound => {
                self.plugin_error(ErrorKind::Config, &format!("it is not installed: {hint}"))
            }
            io::ErrorKind::WouldBlock
            | io::ErrorKind::OutOfMemory
            | io::ErrorKind::ExecutableFileBusy => {
                self.plugin_error(ErrorKind::Unavailable, &error.to_string())
            }
            _ => self.plugin_error(ErrorKind::Config, &format!("it cannot be run: {error}")),
        }
    }

    fn plugin_error(&self, kind: ErrorKind, reason: &str) -> Error {
        let name = self.command.display();
        Error::new(
            kind,
            format!("{name}, the kubeconfig's exec plugin, returned no token: {reason}"),
        )
    }
}

/// What the clouds' plugins print if the user must log in. Any other failure may be transient.
const LOGIN_REQUIRED_PHRASES: [&str; 7] = [
    "log in",
    "az login",
    "auth login",
    "sso login",
    "sso session",
    "unable to locate credentials",
    "could not be found",
];

fn parse_credential(output: &[u8]) -> Option<ExecCredential> {
    let json: Value = serde_json::from_slice(output).ok()?;
    let text = |name: &str| {
        json["status"][name]
            .as_str()
            .filter(|text| !text.is_empty())
    };
    let secret = |name: &str| Some(Secret(text(name)?.into()));

    let auth = RequestAuth {
        authorization: text("token").map(Secret::bearer),
        certificate: secret("clientCertificateData").zip(secret("clientKeyData")),
    };

    let expiry =
        text("expirationTimestamp").and_then(|expiry| DateTime::parse_from_rfc3339(expiry).ok());
    let expires_at =
        expiry.and_then(|expires_at| u64::try_from(expires_at.timestamp_micros()).ok());

    (auth.authorization.is_some() || auth.certificate.is_some())
        .then_some(ExecCredential { auth, expires_at })
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;
    use std::fs;

    impl ExecPlugin {
        async fn token(&self, runtime: &Runtime) -> Result<String, Error> {
            Ok(self
                .current(runtime)
                .await?
                .authorization
                .unwrap()
                .0
                .replace("Bearer ", ""))
        }
    }

    fn plugin(script: &str) -> ExecPlugin {
        let env = vec![("ANSWER".to_owned(), "t7".to_owned())];
        ExecPlugin::new("sh".into(), vec!["-c".into(), script.into()], env)
    }

    #[tokio::test]
    async fn plugin_token_is_cached_until_it_expires() {
        let runtime = Runtime::with_thread("login").unwrap();
        let folder = tempfile::tempdir().unwrap();
        let runs = folder.path().join("runs");
        let script = |end: &str| {
            format!(
                r#"echo >> {}; echo "{{\"status\":{{\"token\":\"$ANSWER\",\"expirationTimestamp\":\"{end}\"}}}}""#,
                runs.display()
            )
        };

        for (end, expected) in [("2999-01-01T00:00:00Z", 1), ("1999-01-01T00:00:00Z", 3)] {
            let plugin = plugin(&script(end));
            assert_eq!(plugin.token(&runtime).await.unwrap(), "t7");
            assert_eq!(plugin.token(&runtime).await.unwrap(), "t7");
            assert_eq!(
                fs::read_to_string(&runs).unwrap().lines().count(),
                expected,
                "{end}"
            );
        }
    }

    #[tokio::test]
    async fn slow_plugin_run_serves_a_later_request() {
        let runtime = Runtime::with_thread("login").unwrap();
        let folder = tempfile::tempdir().unwrap();
        let runs = folder.path().join("runs");
        let gate = folder.path().join("go");
        let plugin = plugin(&format!(
            r#"echo >> {}; until [ -e {} ]; do sleep 0.05; done; echo '{{"status":{{"token":"t7"}}}}'"#,
            runs.display(),
            gate.display()
        ));

        for _ in 0..2 {
            assert!(
                Runtime::timeout(Duration::from_millis(200), plugin.token(&runtime))
                    .await
                    .is_none()
            );
        }

        fs::write(&gate, "").unwrap();
        assert_eq!(plugin.token(&runtime).await.unwrap(), "t7");
        assert_eq!(fs::read_to_string(&runs).unwrap().lines().count(), 1);
    }

    #[tokio::test]
    async fn valid_token_is_still_used_while_plugin_fails() {
        let runtime = Runtime::with_thread("login").unwrap();
        let plugin = plugin("exit 127");
        let auth = RequestAuth {
            authorization: Some(Secret::bearer("old")),
            certificate: None,
        };
        assert_eq!(
            plugin.token(&runtime).await.unwrap_err().kind(),
            ErrorKind::Config
        );
        let expire_at = async |end| {
            let last = Some(ExecCredential {
                auth: auth.clone(),
                expires_at: Some(end),
            });
            *plugin.state.lock().await = PluginState {
                last,
                has_worked: true,
                running: None,
            };
        };

        expire_at(runtime.wall_micros() + REFRESH_MARGIN_MICROS - 1).await;
        assert_eq!(plugin.token(&runtime).await.unwrap(), "old");
        expire_at(0).await;
        assert_eq!(
            plugin.token(&runtime).await.unwrap_err().kind(),
            ErrorKind::Unavailable
        );
    }

    #[tokio::test]
    async fn plugin_error_names_command_and_stderr() {
        let runtime = Runtime::with_thread("login").unwrap();
        let error = plugin("echo log in first >&2; exit 1")
            .token(&runtime)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("sh, ") && error.to_string().ends_with("log in first"));
    }

    #[test]
    fn unreadable_token_is_not_taken_for_a_network_error() {
        let folder = tempfile::tempdir().unwrap();

        let result = read_token(&folder.path().join("token"), ErrorKind::Unavailable);

        assert!(result.is_err_and(|error| error.has_cause(ErrorCause::Credentials)));
    }
}
