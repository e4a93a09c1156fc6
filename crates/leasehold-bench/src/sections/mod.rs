//! Measurements other than cycles: competing processes, idle waiters, long queues, memory and more.

pub mod control;
pub mod held;
pub mod idle;
pub mod memory;
pub mod queue;
pub mod redlock;
pub mod renewals;
pub mod rival;
pub mod sets;
#[cfg(feature = "rivals")]
pub mod stores;
#[cfg(feature = "rivals")]
mod zookeeper_lock;

use crate::contenders::{Kind, TTL};
use crate::placement::Placement;
use crate::run::Process;
use crate::server::Server;
use crate::step_worker::Status;
use crate::table::Section;
use crate::worker::Spec;
use crate::{Error, Options};

/// The function that measures a section.
pub type MeasureFn = fn(&mut Server, &Options) -> Result<Section, Error>;

/// All sections, with the names that `--only` is matched against.
pub const ALL: &[(&str, MeasureFn)] = &[
    ("control/cross", control::measure),
    ("rival/cross", rival::measure),
    ("queue/cross", queue::measure),
    ("idle/cross", idle::measure),
    ("held/cross", held::measure),
    (renewals::NAME, renewals::measure),
    (sets::NAME, sets::measure),
    ("memory/cross", memory::measure),
    ("redlock-distance/cross", redlock::measure_distance),
    ("redlock-crowd/cross", redlock::measure_crowd),
    #[cfg(feature = "rivals")]
    ("stores/cross", stores::measure),
];

/// A client process that executes one step at a time.
pub struct StepWorker(Process);

impl StepWorker {
    /// Starts a process, and waits until it is connected.
    pub fn start(
        server: &Server,
        kind: Kind,
        keys: Vec<String>,
        options: &Options,
    ) -> Result<StepWorker, Error> {
        StepWorker::start_with(&Spec {
            kind,
            url: server.url(),
            keys,
            workers: options.workers,
            ttl: TTL,
        })
    }

    /// Like [`StepWorker::start`], with every setting.
    pub fn start_with(spec: &Spec) -> Result<StepWorker, Error> {
        let mut worker = StepWorker(Process::start("step-worker", spec)?);
        worker.read_status()?;
        Ok(worker)
    }

    /// Sends one step to the process, and waits for its status.
    pub fn step(&mut self, step: &str) -> Result<Status, Error> {
        self.0.send_line(step)?;
        self.read_status()
    }

    fn read_status(&mut self) -> Result<Status, Error> {
        Ok(serde_json::from_str(&self.0.read_line()?)?)
    }

    pub fn finish(self) -> Result<(), Error> {
        self.0.finish()
    }
}

/// Flushes the server, and pins it to its own CPU.
pub fn prepare_server(server: &mut Server) -> Result<(), Error> {
    server.pin(Placement::Cross)?;
    server.reset()
}

pub fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(str::to_owned).to_vec()
}
