//! A counter shared by processes: `cargo run -p leasehold --example counter URL FILE SECONDS`.

use leasehold::blocking::Client;
use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs};

/// Increments the number in the file repeatedly for `time`. Returns the number of increments.
pub(crate) fn increment(url: &str, file: &Path, time: Duration) -> Result<u32, Box<dyn Error>> {
    let client = Client::connect(url)?;
    let lock = client.mutex("counter")?;
    let deadline = Instant::now() + time;
    let mut count = 0;
    while Instant::now() < deadline {
        let guard = lock.acquire()?;
        let number: u64 = fs::read_to_string(file)?.trim().parse()?;
        fs::write(file, format!("{}\n", number + 1))?;
        guard.release()?;
        count += 1;
    }
    Ok(count)
}

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [url, file, seconds] = &args[..] else {
        return Err("usage: URL FILE SECONDS".into());
    };
    println!(
        "{}",
        increment(
            url,
            Path::new(file),
            Duration::from_secs_f64(seconds.parse()?)
        )?
    );
    Ok(())
}
