//! Measurements other than cycles: competing processes, idle waiters, long queues, memory and more.

pub mod control;
#[cfg(feature = "rivals")]
pub mod databases;
#[cfg(feature = "rivals")]
mod etcd_lock;
pub mod held;
pub mod idle;
pub mod memory;
pub mod queue;
pub mod redlock;
pub mod rival;
#[cfg(feature = "rivals")]
pub mod stores;
#[cfg(feature = "rivals")]
mod zookeeper_lock;

use crate::contenders::Kind;
use crate::keeper::Status;
use crate::placement::Placement;
use crate::run::Process;
use crate::server::Server;
use crate::table::Section;
use crate::worker::Spec;
use crate::{Fault, Options};

/// The function that measures a section.
pub type Measure = fn(&mut Server, &Options) -> Result<Section, Fault>;

/// All sections, with the names that `--only` is matched against.
pub const ALL: &[(&str, Measure)] = &[
    ("control/cross", control::measure),
    ("rival/cross", rival::measure),
    ("queue/cross", queue::measure),
    ("idle/cross", idle::measure),
    ("held/cross", held::measure),
    ("memory/cross", memory::measure),
    ("redlock-distance/cross", redlock::distance),
    ("redlock-crowd/cross", redlock::crowd),
    #[cfg(feature = "rivals")]
    ("stores/cross", stores::measure),
    #[cfg(feature = "rivals")]
    (databases::NAME, databases::measure),
];

/// A client process that executes one step at a time.
pub struct Keeper(Process);

impl Keeper {
    /// Starts a process, and waits until it is connected.
    pub fn start(
        server: &Server,
        kind: Kind,
        keys: Vec<String>,
        options: &Options,
    ) -> Result<Keeper, Fault> {
        let spec = Spec { kind, url: server.url(), keys, workers: options.workers };
        let mut keeper = Keeper(Process::start("step-worker", &spec)?);
        keeper.hear()?;
        Ok(keeper)
    }

    /// Sends one step to the process, and waits for its status.
    pub fn step(&mut self, step: &str) -> Result<Status, Fault> {
        self.0.tell(step)?;
        self.hear()
    }

    fn hear(&mut self) -> Result<Status, Fault> {
        Ok(serde_json::from_str(&self.0.hear()?)?)
    }

    pub fn end(self) -> Result<(), Fault> {
        self.0.end()
    }
}

/// Flushes the server, and pins it to its own CPU.
pub fn fresh(server: &mut Server) -> Result<(), Fault> {
    server.place(Placement::Cross)?;
    server.reset()
}

pub fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(str::to_owned).to_vec()
}
