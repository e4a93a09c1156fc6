//! The options of `leasehold agent`.

use super::StoreArgs;
use crate::os::listener::IS_INHERITED;
use clap::Args;
use std::path::PathBuf;

/// `leasehold agent`
#[derive(Clone, Debug, Args)]
#[command(after_help = AGENT_HELP)]
pub struct Agent {
    #[command(flatten)]
    pub store: StoreArgs,
    /// Serve every client that connects to this Unix socket, or named pipe on Windows, until SIGTERM
    #[arg(long, value_name = "PATH", conflicts_with_all = IS_INHERITED.then_some("detach"))]
    pub socket: Option<PathBuf>,
    /// The permissions of the socket: a user who may write to it may use the agent [default: 600]
    #[arg(long, value_name = "MODE", requires = "socket", value_parser = parse_mode)]
    pub mode: Option<u32>,
    /// Serve in the background. For clients that start an agent of their own
    #[arg(long)]
    pub detach: bool,
}

const AGENT_HELP: &str = "\
The agent holds locks for programs in other languages, such as Python. It reads requests and writes \
responses as lines of JSON; docs/internals/protocol.md describes them.

Without --socket, it serves one client on its standard input and output. If its standard input is a listening socket, it serves \
every client of the same user there instead, and exits when the last connection closes.

If a client exits, its locks are released at once. On Linux, a lock first waits up to one TTL for the \
processes that the client started under it. After SIGTERM, the agent accepts no new clients, and exits \
once the last lock is released.

Examples:
  leasehold agent --socket /run/leasehold/agent.sock --url redis://localhost
      for all programs of a host; they find it by LEASEHOLD_AGENT=/run/leasehold/agent.sock
  leasehold agent --socket /shared/agent.sock --mode 666
      beside a container that runs as another user

Exit codes: 0 its last client disconnected · 64 the socket's path cannot be used, or bad usage";

fn parse_mode(text: &str) -> Result<u32, String> {
    match u32::from_str_radix(text, 8) {
        Ok(mode) if mode <= 0o777 => Ok(mode),
        _ => Err("expected an octal mode as for chmod, such as 660".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_octal() {
        assert_eq!(parse_mode("660"), Ok(0o660));
        for invalid in ["", "u+w", "888", "1777"] {
            assert!(parse_mode(invalid).is_err(), "{invalid}");
        }
    }
}
