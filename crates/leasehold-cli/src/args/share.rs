//! The options `--shared` and `--permits`.

use super::options::{Permits, Share};
use clap::Args;

/// How much of each lock to take. Without an option, all of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
pub struct ShareArgs {
    /// Take a read lock, which is shared with other --shared holders and excludes all others
    #[arg(long, conflicts_with = "permits")]
    pub shared: bool,
    /// Use the lock as a semaphore, and take K of its N permits: 1/5 (or just 5) allows five
    /// holders
    #[arg(long, value_name = "K/N", value_parser = parse_permits)]
    pub permits: Option<Permits>,
}

impl From<ShareArgs> for Share {
    fn from(args: ShareArgs) -> Share {
        if args.shared {
            Share::Reader
        } else {
            args.permits.map_or(Share::Mutex, Share::Permits)
        }
    }
}

fn parse_permits(text: &str) -> Result<Permits, String> {
    let (count, capacity) = text.split_once('/').unwrap_or(("1", text));
    let number = |text: &str| text.trim().parse::<u32>();
    match (number(count), number(capacity)) {
        (Ok(count), Ok(capacity)) if (1..=capacity).contains(&count) => {
            Ok(Permits { count, capacity })
        }
        _ => Err("write 1/5 to take one of five permits".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_parse_as_fraction_or_capacity() {
        let one_of_five = Permits {
            count: 1,
            capacity: 5,
        };
        for text in ["1/5", "1 / 5", " 1/ 5 ", "5"] {
            assert_eq!(parse_permits(text), Ok(one_of_five), "{text}");
        }
        for text in ["5/1", "0/5", "0", "", "/", "one", "1/5/9", "-1/5", "1.5"] {
            assert!(parse_permits(text).unwrap_err().contains("1/5"), "{text}");
        }
    }
}
