//! Reports lock events to the `metrics` crate.

mod instruments;

use crate::observers::observer::{EventKind, LockEvent, Observer};
use instruments::{Instruments, count_server_failure};
use leasehold_core::ResourceName;
use metrics::{Recorder, SharedString};
use rustc_hash::FxHashMap;
use std::fmt;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

/// Includes [`OVERFLOW_GROUP`], which counts all resources beyond the limit.
const MAX_GROUPS: usize = 200;

const OVERFLOW_GROUP: &str = "(rest)";

type GroupFn = dyn Fn(&ResourceName) -> SharedString + Send + Sync;

/// Counts and times lock events with the `metrics` crate.
///
/// All metric names begin with `leasehold_`, and the
/// [manual](https://github.com/OWNER/leasehold/blob/main/docs/operations/telemetry.md) lists them.
/// Every counter is registered at zero on the first event, so that alerts see the first loss as an
/// increase. Resource names are not labels, since each would add a series to every metric: use
/// [`Metrics::by`] to group resources. Clients that share an observer are counted together.
///
/// It is called inline ([`Observer::is_inline`]), which is cheaper than sending the event to
/// another thread, so the recorder must not block. `metrics-exporter-prometheus` buffers each
/// timing until its next render or upkeep: run either every few seconds. It only exports histograms
/// if it is given [`Metrics::BUCKETS`].
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), leasehold::Error> {
/// use leasehold::Client;
/// use leasehold::observers::Metrics;
/// use std::sync::Arc;
///
/// // `order:123:pay` and `order:124:pay` are one group: `order`.
/// let kind = |name: &leasehold::ResourceName| name.as_str().split(':').next().unwrap_or_default().to_owned();
/// let client = Client::builder().observer(Arc::new(Metrics::new().by(kind))).connect("memory:").await?;
/// # let _ = client;
/// # Ok(())
/// # }
/// ```
pub struct Metrics {
    /// `None` for the global recorder.
    recorder: Option<Arc<dyn Recorder + Send + Sync>>,
    group_of: Option<Box<GroupFn>>,
    /// The metrics of all resources, if there are no groups.
    ungrouped: OnceLock<Instruments>,
    groups: RwLock<FxHashMap<SharedString, Arc<Instruments>>>,
}

impl Metrics {
    /// Upper bounds of the histograms' buckets, in seconds: from 100 µs to an hour.
    pub const BUCKETS: [f64; 18] = [
        0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0,
        15.0, 60.0, 300.0, 900.0, 3600.0,
    ];

    /// Reports to the global recorder (`metrics::set_global_recorder`), which must be installed
    /// before the first event.
    pub fn new() -> Metrics {
        Metrics {
            recorder: None,
            group_of: None,
            ungrouped: OnceLock::new(),
            groups: RwLock::default(),
        }
    }

    /// Reports to the given recorder.
    pub fn on(recorder: Arc<dyn Recorder + Send + Sync>) -> Metrics {
        Metrics {
            recorder: Some(recorder),
            ..Metrics::new()
        }
    }

    /// Groups resources: `group` maps a resource name to the `group` label of all its metrics.
    ///
    /// `group` must not block and must return few different values: from the 200th group on, all
    /// others are counted together as `(rest)`.
    pub fn by<T: Into<SharedString>>(
        mut self,
        group: impl Fn(&ResourceName) -> T + Send + Sync + 'static,
    ) -> Metrics {
        self.group_of = Some(Box::new(move |name| group(name).into()));
        self
    }

    /// Registers the metrics now, at zero, instead of at the first event. The success ratio follows
    /// with the first result. Does nothing with [`Metrics::by`], whose groups are not known yet.
    pub fn register(&self) {
        if self.group_of.is_none() {
            self.ungrouped();
        }
    }

    fn ungrouped(&self) -> &Instruments {
        self.ungrouped
            .get_or_init(|| self.with_recorder(|recorder| Instruments::register(recorder, None)))
    }

    fn for_group(&self, group: SharedString) -> Arc<Instruments> {
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        let found = groups.get(&group).cloned();
        let full = groups.len() >= MAX_GROUPS - 1;
        drop(groups);

        found.unwrap_or_else(|| {
            self.add_group(if full {
                SharedString::const_str(OVERFLOW_GROUP)
            } else {
                group
            })
        })
    }

    /// Registers a group unless it exists, so that racing threads get the same metrics.
    fn add_group(&self, group: SharedString) -> Arc<Instruments> {
        let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        let register = || {
            Arc::new(self.with_recorder(|recorder| Instruments::register(recorder, Some(&group))))
        };
        Arc::clone(groups.entry(group.clone()).or_insert_with(register))
    }

    fn with_recorder<T>(&self, work: impl FnOnce(&dyn Recorder) -> T) -> T {
        match &self.recorder {
            Some(recorder) => work(&**recorder),
            None => metrics::with_recorder(work),
        }
    }
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new()
    }
}

impl Observer for Metrics {
    fn on_event(&self, event: &LockEvent) {
        if let EventKind::ServerFailed(server) = event.kind() {
            return self.with_recorder(|recorder| count_server_failure(recorder, server));
        }

        self.with_recorder(|recorder| match &self.group_of {
            None => self.ungrouped().record(event, recorder),
            Some(group) => self
                .for_group(group(&event.resource))
                .record(event, recorder),
        });
    }

    fn is_inline(&self) -> bool {
        true
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}
