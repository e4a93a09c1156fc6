//! The loop that acquires and releases a lock during a run, and its record of each hold.

use crate::Error;
use crate::clock;
use crate::contenders::Locker;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// One hold. Instants are nanoseconds of the host's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The index of the task in its process.
    pub task: u64,
    /// Before the request.
    pub queued: u64,
    /// After the grant.
    pub start: u64,
    /// Before the release.
    pub end: u64,
    /// The fencing token, or 0 if there is none.
    pub token: u64,
}

const RECORD_SIZE: usize = 40;

impl Record {
    fn fields(&self) -> [u64; 5] {
        [self.task, self.queued, self.start, self.end, self.token]
    }

    fn from_bytes(bytes: &[u8]) -> Record {
        let field = |index: usize| {
            u64::from_le_bytes(
                bytes[index * 8..index * 8 + 8]
                    .try_into()
                    .expect("a field has eight bytes"),
            )
        };
        Record {
            task: field(0),
            queued: field(1),
            start: field(2),
            end: field(3),
            token: field(4),
        }
    }
}

/// Writes `records` in the binary format that [`read`] expects.
pub fn write(records: &[Record], writer: &mut impl Write) -> io::Result<()> {
    let bytes: Vec<u8> = records
        .iter()
        .flat_map(Record::fields)
        .flat_map(u64::to_le_bytes)
        .collect();
    writer.write_all(&bytes)
}

/// Reads `count` records.
pub fn read(count: usize, reader: &mut impl Read) -> io::Result<Vec<Record>> {
    let mut bytes = vec![0; count * RECORD_SIZE];
    reader.read_exact(&mut bytes)?;
    Ok(bytes.chunks(RECORD_SIZE).map(Record::from_bytes).collect())
}

/// How long a lock is held: uniformly distributed between the two bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldTime {
    pub min_us: u64,
    pub max_us: u64,
}

impl HoldTime {
    pub const NONE: HoldTime = HoldTime {
        min_us: 0,
        max_us: 0,
    };

    pub const fn ms(min: u64, max: u64) -> HoldTime {
        HoldTime {
            min_us: min * 1_000,
            max_us: max * 1_000,
        }
    }

    fn sample(self, rng: &mut u64) -> Duration {
        // xorshift, for every contender: good enough to keep polls and holds out of phase.
        *rng ^= *rng << 13;
        *rng ^= *rng >> 7;
        *rng ^= *rng << 17;
        Duration::from_micros(self.min_us + *rng % (self.max_us - self.min_us + 1))
    }
}

/// The schedule of a run, and how long a lock is held.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// When the tasks start their warm-up.
    pub start: u64,
    /// When the measurement starts.
    pub warmup_end: u64,
    /// When the measurement ends. No task requests the lock after that.
    pub end: u64,
    pub hold: HoldTime,
}

/// The records of one task. They are shared, so that they are not lost if the task hangs.
pub type RecordLog = Arc<Mutex<Vec<Record>>>;

/// Acquires and releases one lock until the plan ends.
pub async fn run_task<S: Locker>(
    task: u64,
    mut lock: S,
    plan: Plan,
    log: RecordLog,
) -> Result<(), Error> {
    let mut rng = 0x9e37_79b9_7f4a_7c15 ^ (task + 1) << 20 ^ u64::from(std::process::id());
    sleep(
        S::IS_BLOCKING,
        Duration::from_nanos(plan.start.saturating_sub(clock::now())),
    )
    .await;
    loop {
        let queued = clock::now();
        if queued >= plan.end {
            return Ok(());
        }
        let token = lock.acquire().await?;
        let start = clock::now();
        sleep(S::IS_BLOCKING, plan.hold.sample(&mut rng)).await;
        let end = clock::now();
        // Record before the release, so that a hold counts even if its release never completes.
        log.lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(Record {
                task,
                queued,
                start,
                end,
                token,
            });
        lock.release().await?;
    }
}

async fn sleep(is_blocking: bool, duration: Duration) {
    match (duration.is_zero(), is_blocking) {
        (true, _) => {}
        (false, true) => std::thread::sleep(duration),
        (false, false) => tokio::time::sleep(duration).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip() {
        let records: Vec<Record> = (0..5)
            .map(|n| Record {
                task: n,
                queued: 1,
                start: 2,
                end: u64::MAX,
                token: n << 50,
            })
            .collect();
        let mut bytes = Vec::new();
        write(&records, &mut bytes).unwrap();

        assert_eq!(read(5, &mut bytes.as_slice()).unwrap(), records);
        assert!(read(6, &mut bytes.as_slice()).is_err());
    }

    #[test]
    fn hold_times_are_sampled_within_bounds() {
        let mut rng = 1;
        let samples: Vec<Duration> = (0..1_000)
            .map(|_| HoldTime::ms(1, 20).sample(&mut rng))
            .collect();

        assert!(
            samples
                .iter()
                .all(|time| (1..=20).contains(&time.as_millis()))
        );
        assert!(
            samples.iter().max().unwrap().as_millis() > 15
                && samples.iter().min().unwrap().as_millis() < 5
        );
        assert!(HoldTime::NONE.sample(&mut rng).is_zero());
    }
}
