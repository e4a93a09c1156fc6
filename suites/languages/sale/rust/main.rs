//! The Rust buyer of the sale, whose commands `suites/languages/sale/buyers.py` describes.

mod guide;

use leasehold::Client;
use leasehold::fence::{Fence, SqlFence};
use redis::Commands;
use sqlx::{MySqlPool, PgPool};
use std::error::Error;
use std::time::Duration;
use std::{env, io};

type Outcome = Result<&'static str, Box<dyn Error>>;

const TTL: Duration = Duration::from_secs(4);

struct Buyer {
    locks: Client,
    postgres: PgPool,
    mariadb: MySqlPool,
    redis: redis::Connection,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut buyer = Buyer::connect().await?;

    while let Some(line) = read_line() {
        let command: Vec<&str> = line.split(' ').collect();
        match buyer.execute(&command).await {
            Ok(outcome) => println!("{outcome}"),
            Err(error) if error.to_string().contains("newer") => println!("stale"),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn read_line() -> Option<String> {
    io::stdin().lines().next()?.ok()
}

fn pause(report: &str) {
    println!("{report}");
    read_line();
}

/// Buys one piece, with a PostgreSQL or MySQL pool.
macro_rules! buy_in_sql {
    ($pool:expr, $fences:expr, $dialect:ident, $record:expr) => {{
        let mut transaction = $pool.begin().await?;
        for (name, fence) in $fences {
            let SqlFence {
                sql,
                resource,
                token,
                claim,
                ..
            } = fence.$dialect(name);
            let statement = sqlx::query(sql).bind(resource).bind(token).bind(claim);
            statement.execute(&mut *transaction).await?;
        }

        let read = sqlx::query_scalar("SELECT pieces FROM stock");
        let pieces: i32 = read.fetch_one(&mut *transaction).await?;
        pause("read");
        if pieces == 0 {
            return Ok("sold-out");
        }

        let update = sqlx::AssertSqlSafe(format!("UPDATE stock SET pieces = {}", pieces - 1));
        sqlx::query(update).execute(&mut *transaction).await?;
        $record.execute(&mut *transaction).await?;
        transaction.commit().await?;
        Ok("sold")
    }};
}

impl Buyer {
    async fn connect() -> Result<Buyer, Box<dyn Error>> {
        let mut builder = Client::builder();
        if let Ok(fallback) = env::var("LEASEHOLD_FALLBACK") {
            builder = builder.fallback(fallback);
        }

        Ok(Buyer {
            locks: builder.connect(&env::var("LEASEHOLD_URL")?).await?,
            postgres: PgPool::connect(&env::var("POSTGRES_URL")?).await?,
            mariadb: MySqlPool::connect(&env::var("MARIADB_URL")?).await?,
            redis: redis::Client::open(env::var("REDIS_URL")?)?.get_connection()?,
        })
    }

    async fn execute(&mut self, command: &[&str]) -> Outcome {
        let &[verb, store, purchase, ref names @ ..] = command else {
            return self.run_guide().await;
        };

        let guards = self
            .locks
            .lock_all(names)?
            .with(|lock| lock.ttl(TTL))
            .acquire()
            .await?;
        pause(&format!("locked {}", guards.guards()[0].token()));

        let fences = if verb == "fenced" {
            guards.fences()?
        } else {
            Vec::new()
        };
        let outcome = self.buy(store, purchase, fences).await;

        // Whatever the release finds, the outcome stands.
        let _ = guards.release().await;
        outcome
    }

    async fn buy(&mut self, store: &str, purchase: &str, fences: Vec<(&str, Fence)>) -> Outcome {
        match store {
            "postgres" => {
                let record = sqlx::query("INSERT INTO ledger VALUES ($1)").bind(purchase);
                buy_in_sql!(self.postgres, fences, sql, record)
            }
            "mariadb" => {
                let record = sqlx::query("INSERT INTO ledger VALUES (?)").bind(purchase);
                buy_in_sql!(self.mariadb, fences, mysql, record)
            }
            _ => self.buy_in_redis(purchase, fences.first().map(|(_, fence)| *fence)),
        }
    }

    fn buy_in_redis(&mut self, purchase: &str, fence: Option<Fence>) -> Outcome {
        let [get, mut set] = match fence.map(|fence| fence.redis("stock")) {
            Some(fence) => [fence.read_script, fence.script].map(|script| {
                let arguments = (
                    &fence.value_key,
                    &fence.fence_key,
                    &fence.token,
                    &fence.claim,
                );
                redis::cmd("EVAL").arg(script).arg(2).arg(arguments).clone()
            }),
            None => ["GET", "SET"].map(|name| redis::cmd(name).arg("stock").clone()),
        };

        let pieces: i32 = get.query(&mut self.redis)?;
        pause("read");
        if pieces == 0 {
            return Ok("sold-out");
        }

        set.arg(pieces - 1).exec(&mut self.redis)?;
        let () = self.redis.rpush("ledger", purchase)?;
        Ok("sold")
    }

    async fn run_guide(&mut self) -> Outcome {
        let guard = self.locks.mutex("account:7")?.acquire().await?;
        guide::withdraw_in_redis(&guard, &mut self.redis)?;
        Ok("done")
    }
}
