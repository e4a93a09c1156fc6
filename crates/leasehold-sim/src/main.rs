//! The command behind `cargo xtask sim`.
//!
//! A scenario is one simulated run, which a `Campaign` generates from a seed. The command searches a
//! range of seeds, replays one, or plays deadlocks, overloads or a crowd of waiters. It fails if a guarantee
//! is violated.

use clap::{Parser, Subcommand};
use leasehold_sim::{
    Campaign, Control, CrowdFigures, NestedSearch, NestedWorkload, Overload, Scenario,
    SearchOptions, SearchResult, Size, StoreKind, Timeline, run, run_traced, shrink,
};
use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Plays random scenarios in virtual time, and checks the guarantees.
#[derive(Parser)]
#[command(name = "cargo xtask sim", bin_name = "cargo xtask sim")]
struct Args {
    /// Replays this seed and prints its timeline, after shrinking the scenario if it fails.
    #[arg(long, conflicts_with_all = ["from", "seeds"])]
    seed: Option<u64>,
    /// Adds every request to the timeline.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Replays the scenario as it was generated.
    #[arg(long, requires = "seed")]
    no_shrink: bool,
    /// The first seed.
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    from: u64,
    /// How many seeds to play.
    #[arg(long, value_name = "N", default_value_t = 2000)]
    seeds: u64,
    /// Scenarios of 10 to 200 clients, instead of 2 to 6.
    #[arg(long)]
    crowds: bool,
    /// Prints each seed's digest, which changes with any request, or with its time.
    #[arg(long, conflicts_with = "seed")]
    digests: bool,
    /// Plays the overloads of the seeds instead, and prints their figures and digests.
    #[arg(long, conflicts_with_all = ["seed", "crowds", "control"])]
    overloads: bool,
    /// Plays nested workloads instead, and checks their deadlocks.
    #[arg(long, conflicts_with_all = ["crowds", "overloads", "digests", "no_shrink", "redis", "fail_fast"])]
    deadlocks: bool,
    /// Gives every client a deliberate bug.
    #[arg(long, value_enum, value_name = "BUG")]
    control: Option<Control>,
    #[command(flatten)]
    search: SearchOptions,
    #[command(subcommand)]
    scenario: Option<FixedScenario>,
}

impl Args {
    fn seed_range(&self) -> Range<u64> {
        self.from..self.from.saturating_add(self.seeds)
    }
}

#[derive(Subcommand)]
enum FixedScenario {
    /// Plays a crowd of waiters for one mutex instead, and prints its figures.
    Crowd {
        /// The store.
        store: StoreKind,
        /// Its round trip, in milliseconds.
        round_trip_ms: u64,
        /// How many clients wait.
        waiters: u32,
        /// How long each of them holds the lock, in milliseconds.
        #[arg(default_value_t = 1000)]
        work_ms: u64,
    },
}

fn main() -> ExitCode {
    let args = Args::parse();
    let size = if args.crowds {
        Size::Crowd
    } else {
        Size::Small
    };
    let campaign = Campaign {
        size,
        control: args.control,
    };
    let passed = match (&args.scenario, args.seed) {
        (Some(scenario), seed) => run_crowd(scenario, seed.unwrap_or(0), args.trace),
        (None, Some(seed)) if args.deadlocks => replay_nested(seed, &args),
        (None, None) if args.deadlocks => search_nested(&args),
        (None, Some(seed)) => replay(campaign, seed, &args),
        (None, None) if args.overloads => run_overloads(args.seed_range()),
        (None, None) => search(campaign, &args),
    };
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run_crowd(scenario: &FixedScenario, seed: u64, is_traced: bool) -> bool {
    let FixedScenario::Crowd {
        store,
        round_trip_ms,
        waiters,
        work_ms,
    } = *scenario;
    let [round_trip, work] = [round_trip_ms, work_ms].map(Duration::from_millis);
    let scenario = Scenario {
        seed,
        ..Scenario::crowd(store, round_trip, waiters, work)
    };
    let history = if is_traced {
        run_traced(&scenario)
    } else {
        run(&scenario)
    };
    if is_traced {
        println!("{}", Timeline(&scenario, &history));
    }
    history
        .violations
        .iter()
        .take(5)
        .for_each(|violation| println!("{violation:?}"));
    println!(
        "{:.3?} in {:.0?}",
        CrowdFigures::from_history(&history),
        history.end
    );
    history.violations.is_empty()
}

fn run_overloads(seeds: Range<u64>) -> bool {
    let mut has_passed = true;
    for seed in seeds {
        for broken in Overload::generate(seed).check() {
            println!("  broken: {broken}");
            has_passed = false;
        }
    }
    has_passed
}

fn replay_nested(seed: u64, args: &Args) -> bool {
    let workload = NestedWorkload::generate(seed, args.control);
    let history = if args.trace {
        workload.run_traced()
    } else {
        workload.run()
    };

    print!("{}", workload.timeline(&history));
    history.run.violations.is_empty()
}

fn search_nested(args: &Args) -> bool {
    let NestedSearch { failures, counts } = NestedWorkload::search(args.seed_range(), args.control);

    for (seed, violation) in &failures {
        let scenario = NestedWorkload::generate(*seed, args.control).scenario;
        println!(
            "seed {seed}: {:?} at {:?}: {:?}: {}",
            scenario.store, scenario.round_trip, violation.guarantee, violation.details
        );
    }
    println!("{} failed; {counts:?}", failures.len());
    if let Some((seed, _)) = failures.first() {
        let command = NestedWorkload::replay_command(*seed, args.control);
        println!("replay: {command}");
    }
    failures.is_empty()
}

fn replay(campaign: Campaign, seed: u64, args: &Args) -> bool {
    let mut scenario = campaign.scenario(seed);
    let violation = run(&scenario).violations.into_iter().next();
    if let Some(violation) = &violation
        && !args.no_shrink
    {
        scenario = shrink(scenario, violation.guarantee);
    }
    let history = if args.trace {
        run_traced(&scenario)
    } else {
        run(&scenario)
    };
    let requests: u64 = history.requests.iter().sum();
    let writes = history.writes;
    let digest = history.digest();
    println!(
        "{}{requests} requests, {writes:?}, digest {digest:016x}",
        Timeline(&scenario, &history)
    );
    violation.is_none()
}

fn search(campaign: Campaign, args: &Args) -> bool {
    let started = Instant::now();
    let SearchResult {
        scenarios,
        failures,
        digests,
        waiting,
    } = campaign.search_with(args.seed_range(), args.search);
    let elapsed = started.elapsed();
    if args.digests {
        for (seed, digest) in digests {
            println!("seed {seed}: digest {digest:016x}");
        }
    }
    for (seed, violation) in &failures {
        let scenario = campaign.scenario(*seed);
        let store = scenario.store;
        let round_trip = scenario.round_trip;
        println!(
            "seed {seed}: {store:?} at {round_trip:?}: {:?}: {}",
            violation.guarantee, violation.details
        );
    }
    println!(
        "{scenarios} scenarios in {elapsed:.1?}, {} failed; {waiting}",
        failures.len()
    );
    if let Some((seed, violation)) = failures.first()
        && !args.search.fail_fast
    {
        println!("\n{}", campaign.report(*seed, violation));
    }
    failures.is_empty()
}
