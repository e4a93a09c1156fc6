//! Compares Leasehold with other locks by one method, in any language and on any store.
//!
//! A *comparison* has a server, worker processes and several workloads, its *cases*. In each
//! *round* of a case, Leasehold and its *peers* run once each.

pub mod languages;
pub mod plan;
pub mod results;
pub mod rust_worker;
pub mod sample;
mod stores;
mod workers;

use crate::delay::DelayProxy;
use crate::system::{self, Conditions};
use crate::{Error, Options};
use languages::Language;
use leasehold_testkit::process::{TempFolder, wait_until};
use plan::{Case, Comparison, Contender, LockKind, MAX_LOCKS};
use results::{CaseRuns, Measurement};
use sample::Sample;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;
use workers::{Worker, Workers};

const QUICK_DURATION: Duration = Duration::from_millis(250);

/// Measures all cases of `comparison`. A safety violation is an error.
pub fn measure(comparison: &Comparison, options: &Options) -> Result<Measurement, Error> {
    comparison.language.build()?;
    let store = comparison
        .store
        .start(comparison.commits, &Case::own_locks(MAX_LOCKS).names())?;
    // The delayed cases of a comparison share one proxy, so that workers keep their connections.
    let delay = comparison.cases.iter().find_map(|case| case.delay);
    let proxy = delay
        .map(|delay| DelayProxy::start(store.port, delay))
        .transpose()?;

    let mut command = comparison.language.worker()?;
    if matches!(comparison.language, Language::Rust | Language::Java) {
        command.args([
            comparison.hold.as_micros().to_string(),
            options.workers.to_string(),
        ]);
        command.args(&store.replica_url);
    }
    let folder = TempFolder::new();
    let socket = folder.join("agent.sock");
    let agent = comparison
        .shares_agent
        .then(|| start_agent(&socket))
        .transpose()?;
    if agent.is_some() {
        command.env("LEASEHOLD_AGENT", &socket);
    }

    let mut race = Race {
        language: comparison.language,
        workers: Workers::new(command),
        contenders: comparison.contenders(),
        options,
    };
    if let Some(duration) = comparison.language.jit_warmup() {
        race.warm_up_jit(&store.url, &comparison.cases, duration)?;
    }

    let mut cases = Vec::new();
    for case in &comparison.cases {
        cases.push(race.measure(case, &store.url, case.delay.and(proxy.as_ref()))?);
    }

    let label = |contender: &Contender| contender.label(&race.workers.library).to_owned();
    Ok(Measurement {
        name: comparison.name.clone(),
        store: comparison.store,
        store_version: store.version.clone(),
        language: comparison.language,
        conditions: Conditions::current(),
        contenders: race.contenders.iter().map(label).collect(),
        cases,
    })
}

fn start_agent(socket: &Path) -> Result<Worker, Error> {
    let mut command = languages::isolated(system::binary_dir().join("leasehold"));
    let agent = Worker::start(command.args(["agent", "--quiet", "--socket"]).arg(socket))?;
    wait_until("the agent listens", || UnixStream::connect(socket).is_ok());
    Ok(agent)
}

/// Runs the contenders of one comparison in turns.
struct Race<'a> {
    language: Language,
    workers: Workers,
    contenders: Vec<Contender>,
    options: &'a Options,
}

impl Race<'_> {
    /// Exercises the code for both free and busy locks. Few callers leave CPU time to the compiler.
    fn warm_up_jit(&mut self, url: &str, cases: &[Case], duration: Duration) -> Result<(), Error> {
        let processes = cases.iter().map(|case| case.processes).max().unwrap_or(1);
        let workloads = if cases[0].kind == LockKind::Mutex {
            vec![
                (Case::one_lock(processes, 2), 0.3),
                (Case::own_locks(4), 0.7),
            ]
        } else {
            cases
                .iter()
                .map(|case| (*case, 1.0 / cases.len() as f64))
                .collect()
        };

        for (case, share) in workloads {
            let duration = duration.mul_f64(share);
            self.run_round(0, url, Case { duration, ..case })?;
        }
        Ok(())
    }

    fn measure(
        &mut self,
        case: &Case,
        url: &str,
        proxy: Option<&DelayProxy>,
    ) -> Result<CaseRuns, Error> {
        let url = proxy.map_or(url.to_owned(), |proxy| proxy.reroute(url));
        self.run_round(
            0,
            &url,
            Case {
                duration: self.language.case_warmup(),
                ..*case
            },
        )?;

        let mut runs = CaseRuns {
            case: *case,
            round_trips: Vec::new(),
            rounds: Vec::new(),
        };
        for round in 0..self.options.rounds() {
            if let Some(proxy) = proxy {
                runs.round_trips
                    .push(proxy.measure_round_trip()?.as_nanos() as f64);
            }
            runs.rounds.push(self.run_round(round, &url, *case)?);
        }
        Ok(runs)
    }

    /// Another contender starts each round, so that a drift in the machine's speed favours none.
    fn run_round(&mut self, round: usize, url: &str, mut case: Case) -> Result<Vec<Sample>, Error> {
        if self.options.quick {
            case.duration = case.duration.min(QUICK_DURATION);
        }

        let count = self.contenders.len();
        let mut samples = vec![Sample::default(); count];
        for index in (0..count).map(|turn| (round + turn) % count) {
            let contender = self.contenders[index];
            let holds = self.workers.run(contender, url, &case);
            samples[index] = holds
                .and_then(|holds| Sample::from_holds(&holds, &case))
                .map_err(|error| format!("{contender:?}, {}: {error}", case.label()))?;
        }
        Ok(samples)
    }
}
