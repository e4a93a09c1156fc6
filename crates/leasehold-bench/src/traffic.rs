//! Measures which share of a service's requests gets its lock in time, with `suites/traffic`.

use crate::comparisons::languages::isolated;
use crate::table::Section;
use crate::{Error, system};
use serde::{Deserialize, Serialize};
use std::process::Stdio;

/// The name of this benchmark.
pub const NAME: &str = "traffic";

/// The results at one load.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct LoadResult {
    /// The rate of requests, as a multiple of the lock's capacity.
    pub load: f64,
    pub requests: Shares,
    /// The writers of the read-write lock.
    pub writers: Shares,
}

/// The share of some requests that each lock served in time, from 0 to 1.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Shares {
    pub leasehold: f64,
    pub polled: f64,
    pub perfect_queue: f64,
}

/// Returns the results by rising load. A safety violation is an error.
pub fn measure() -> Result<Vec<LoadResult>, Error> {
    let output = isolated(system::in_target("python/bin/python"))
        .args(["-B", "-m", "traffic.shares"])
        .arg(system::binary_dir().join("leasehold"))
        .current_dir("suites")
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err(format!("the replay ended with {}", output.status).into());
    }

    Ok(serde_json::from_slice(&output.stdout)?)
}

pub fn to_section(results: &[LoadResult]) -> Section {
    Section {
        name: NAME.into(),
        intro: "The share of a service's requests that gets the lock within its timeout.".into(),
        rows: rows(results),
        checks: Vec::new(),
    }
}

/// Returns a header, and a row for each load.
pub fn rows(results: &[LoadResult]) -> Vec<Vec<String>> {
    let header = ["Load", "Leasehold", "Polled lock", "Perfect queue"];
    let mut rows = vec![header.map(String::from).to_vec()];
    for LoadResult { load, requests, .. } in results {
        rows.push(vec![
            format!("{load} × the lock's capacity"),
            percent(requests.leasehold),
            percent(requests.polled),
            percent(requests.perfect_queue),
        ]);
    }
    rows
}

pub fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}
