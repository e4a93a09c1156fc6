//! The teller for Diesel and SeaORM, whose commands `suites/languages/orms/tellers.py` describes.

#[path = "../../../crates/leasehold-bench/examples/teller/commands.rs"]
mod commands;
mod with_diesel;
mod with_sea_orm;

use commands::{BoxError, serve};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let layer = std::env::args().nth(1).ok_or("no layer")?;
    let url = std::env::args().nth(2).ok_or("no database")?;

    match layer.as_str() {
        "diesel" => serve::<diesel::result::Error, _>(&url, with_diesel::play).await,
        "sea-orm" => serve::<sea_orm::DbErr, _>(&url, with_sea_orm::play).await,
        _ => Err(format!("unknown layer {layer}").into()),
    }
}
