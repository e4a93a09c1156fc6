//! The options of a client, and how it connects.

use super::Client;
use crate::driver::{self, Driver, DriverParts, EventRouter, Observers};
use crate::engine::{ClientInfo, Context, Engine, FirstPause};
use crate::engines::{self, FallbackOptions, fallback::Fallback};
use crate::error::Error;
use crate::lock::session::ClientSession;
use crate::observers::observer::Observer;
use crate::runtime::{ClientLookups, Runtime};
use crate::url::{CredentialSource, Credentials, Provider, Url};
use leasehold_core::Timing;
use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

/// Applies to [`ClientBuilder::label`] and [`ClientBuilder::program`].
const MAX_LABEL_BYTES: usize = 4096;

/// A builder for a [`Client`] with custom options.
#[derive(Clone, Default)]
#[must_use = "a builder does nothing until it connects"]
pub struct ClientBuilder {
    label: Option<String>,
    program: Option<String>,
    pid: Option<u32>,
    timing: Timing,
    observers: Vec<Arc<dyn Observer>>,
    fallback: Option<Fallback>,
    read_only: bool,
    credentials: Option<Provider>,
    lookups: Option<ClientLookups>,
    first_pause: FirstPause,
}

impl ClientBuilder {
    /// Sets the label that `list` and `inspect` show for this client. At most 4,096 bytes.
    pub fn label(mut self, label: impl Into<Option<String>>) -> ClientBuilder {
        self.label = label.into();
        self
    }

    /// Sets the program name that `list` and `inspect` show for this client. Default: the name of
    /// the executable file.
    pub fn program(mut self, program: impl Into<Option<String>>) -> ClientBuilder {
        self.program = program.into();
        self
    }

    /// Sets the process id that `list` and `inspect` show for this client, if it holds locks for
    /// another process. Default: that of this process.
    pub fn pid(mut self, pid: impl Into<Option<u32>>) -> ClientBuilder {
        self.pid = pid.into();
        self
    }

    /// Sets the clock drift bound, and the safety margin that is subtracted from every deadline.
    pub fn timing(mut self, timing: Timing) -> ClientBuilder {
        self.timing = timing;
        self
    }

    /// Adds an observer, which receives all events of this client's locks. Several clients may
    /// share one.
    pub fn observer(mut self, observer: Arc<dyn Observer>) -> ClientBuilder {
        self.observers.push(observer);
        self
    }

    /// Records the client's lookups of host names in `lookups`. For the agent, which explains a
    /// timeout while the client is still connecting.
    #[doc(hidden)]
    pub fn lookups(mut self, lookups: ClientLookups) -> ClientBuilder {
        self.lookups = Some(lookups);
        self
    }

    /// Reports to `first_pause` if connecting waits for the store. For the CLI's timeouts.
    #[doc(hidden)]
    pub fn first_pause(mut self, first_pause: FirstPause) -> ClientBuilder {
        self.first_pause = first_pause;
        self
    }

    /// Restricts the client to inspecting, listing and watching locks. It creates nothing in the
    /// store and needs only read privileges; a store that was never used appears empty. Any other
    /// call fails with [`ErrorKind::Config`](crate::ErrorKind::Config). Default: false.
    pub fn read_only(mut self, read_only: bool) -> ClientBuilder {
        self.read_only = read_only;
        self
    }

    /// Sets a PostgreSQL or MySQL database that serves locks while Redis is down. **The database
    /// must always be up: Redis makes locks faster, not more available.**
    ///
    /// All clients must use the same two stores. Default: no fallback.
    /// The [manual](https://github.com/OWNER/leasehold/blob/main/docs/stores/fallback.md)
    /// describes each kind of outage.
    ///
    /// # Guarantees
    /// Mutual exclusion holds whichever store each process can reach, as long as neither store
    /// loses data and neither clock jumps forward. If Redis loses data, its holders restore their
    /// locks, as they do without a fallback.
    ///
    /// Tokens increase across both stores and exceed 2^53: store them as a BIGINT, not as a double.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example() -> Result<(), leasehold::Error> {
    /// use leasehold::Client;
    ///
    /// let client = Client::builder().fallback("postgres://db/app").connect("redis://cache").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn fallback(mut self, fallback: impl Into<Fallback>) -> ClientBuilder {
        self.fallback = Some(fallback.into());
        self
    }

    /// Supplies the password for each new connection to Redis, PostgreSQL, MySQL, etcd or
    /// ZooKeeper, in place of the one in the URL. Use it for rotated passwords and IAM tokens.
    /// Other stores and a fallback database ignore it.
    ///
    /// `provider` runs on its own thread, one call at a time, and may block. The first connection
    /// waits up to 10 s for it, and fails if it fails. Later connections wait 500 ms, and otherwise
    /// try the previous credentials. Once the client has connected, rejected credentials count as
    /// an outage for 30 s, so that waiters survive a rotation.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example() -> Result<(), leasehold::Error> {
    /// use leasehold::{Client, Credentials};
    ///
    /// let token = || Ok(Credentials::password(std::fs::read_to_string("/run/token")?.trim()));
    /// let client = Client::builder().credentials(token).connect("rediss://app@cache").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn credentials<P>(mut self, provider: P) -> ClientBuilder
    where
        P: Fn() -> Result<Credentials, Box<dyn StdError + Send + Sync>> + Send + Sync + 'static,
    {
        self.credentials = Some(Arc::new(provider));
        self
    }

    /// Connects to the store at `url`; see [`Client::connect`].
    ///
    /// # Errors
    /// Same as [`Client::connect`].
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections and leaves nothing in the store.
    pub async fn connect(self, url: &str) -> Result<Client, Error> {
        self.connect_to(&Url::parse(url)?).await
    }

    /// Like [`ClientBuilder::connect`], for a URL that is already parsed. For the CLI.
    ///
    /// # Errors
    /// Same as [`Client::connect`].
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections and leaves nothing in the store.
    #[doc(hidden)]
    pub async fn connect_to(mut self, url: &Url) -> Result<Client, Error> {
        let provider = self.credentials.take();
        let provider = provider.filter(|_| url.scheme.has_password());
        let fallback = self.fallback.as_ref().map(Fallback::database).transpose()?;
        let timing = self.timing;

        let urls = [url].into_iter().chain(fallback.iter().flatten());
        let url_warnings: Vec<String> = urls.flat_map(Url::warnings).collect();

        let open = |context: Context| async move {
            let source = match provider {
                Some(provider) => CredentialSource::start(provider, &context.runtime).await?,
                None => CredentialSource::default(),
            };

            let credentials = source.clone();
            let engine = match fallback {
                Some(database) => {
                    let options = FallbackOptions {
                        database,
                        timing,
                        credentials,
                    };
                    engines::open_both(url, options, context).await
                }
                None => engines::open_with_credentials(url, credentials, context).await,
            };

            // From here on, rejected credentials first count as an outage: see `credentials`. If
            // `engine` is an error, this is harmless, since no engine is left to use the source.
            source.mark_connected();
            engine
        };

        Ok(Client {
            url_warnings: url_warnings.into(),
            ..self.connect_with(open).await?
        })
    }

    /// Connects with the engine that `engine` opens. For the simulator and the tests.
    ///
    /// # Errors
    /// The errors of `engine`, and [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the
    /// process has run out of threads or file descriptors.
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections and leaves nothing in the store.
    #[doc(hidden)]
    pub async fn connect_with<F>(self, engine: impl FnOnce(Context) -> F) -> Result<Client, Error>
    where
        F: Future<Output = Result<Arc<dyn Engine>, Error>>,
    {
        for (option, text) in [("label", &self.label), ("program name", &self.program)] {
            if let Some(length) = text
                .as_ref()
                .map(String::len)
                .filter(|len| *len > MAX_LABEL_BYTES)
            {
                let message =
                    format!("the {option} must be at most {MAX_LABEL_BYTES} bytes, got {length}");
                return Err(Error::config(message));
            }
        }

        let os_error = |error| {
            Error::unavailable("cannot create more threads or open more files").caused_by(error)
        };
        driver::start_threads().map_err(os_error)?;
        let lookups = self.lookups.unwrap_or_default();
        let runtime = Runtime::with_lookups("leasehold-driver", lookups).map_err(os_error)?;

        let router = EventRouter::default();
        let mut client_info = ClientInfo::this_process(self.label);
        client_info.program = self.program.unwrap_or(client_info.program);
        client_info.pid = self.pid.unwrap_or(client_info.pid);

        let context = Context {
            runtime: runtime.clone(),
            client: Runtime::unique_id(),
            client_info: client_info.clone(),
            events: router.event_sender().with_read_only(self.read_only),
            labels: router.labels.clone(),
            first_pause: self.first_pause,
            is_in_fallback: false,
        };
        let client_id = context.client;

        let mut stop_on_drop = StopOnDrop(Some(runtime.clone()));
        let engine = engine(context).await?;
        stop_on_drop.0 = None;

        let timing = self.timing;
        let observers = Observers::new(self.observers);
        let driver = Driver::start(
            DriverParts {
                engine,
                runtime,
                client_id,
                client_info,
                timing,
                observers,
            },
            &router,
        );

        Ok(Client {
            session: ClientSession::new(driver, self.read_only),
            url_warnings: Arc::default(),
        })
    }
}

/// Stops the driver thread if opening the engine fails or is cancelled.
struct StopOnDrop(Option<Runtime>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(runtime) = &self.0 {
            runtime.stop();
        }
    }
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder")
            .field("label", &self.label)
            .field("timing", &self.timing)
            .finish_non_exhaustive()
    }
}
