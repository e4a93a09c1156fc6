//! The Rust teller, whose commands `suites/languages/orms/tellers.py` describes.

mod commands;
mod with_rusqlite;
mod with_sqlx;
mod with_tokio_postgres;

use commands::{BoxError, serve};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let layer = std::env::args().nth(1).ok_or("no layer")?;
    let url = std::env::args().nth(2).ok_or("no database")?;

    match layer.as_str() {
        "sqlx" if url.starts_with("mysql") => {
            serve::<sqlx::Error, _>(&url, with_sqlx::mysql::play).await
        }
        "sqlx" => serve::<sqlx::Error, _>(&url, with_sqlx::postgres::play).await,
        "tokio-postgres" => {
            serve::<tokio_postgres::Error, _>(&url, with_tokio_postgres::play).await
        }
        "rusqlite" => serve::<rusqlite::Error, _>(&url, with_rusqlite::play).await,
        _ => Err(format!("unknown layer {layer}").into()),
    }
}
