//! The options of `leasehold doctor`.

use super::StoreArgs;
use clap::Args;

/// `leasehold doctor`
#[derive(Clone, Debug, Args)]
#[command(after_help = DOCTOR_HELP)]
pub struct Doctor {
    #[command(flatten)]
    pub store: StoreArgs,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// Print every check, including notes and those that passed
    #[arg(short, long, conflicts_with = "quiet")]
    pub verbose: bool,
}

const DOCTOR_HELP: &str = "\
Finds settings of a store and of this host that endanger locks, and takes a throw-away mutex and \
semaphore through their whole life. If all is well, it prints one \
line, which says where the locks are. Each finding shows the observation, its effect on locks and waiters (docs/reference/guarantees.md), and \
the remedy: commands that an administrator of the store can paste into a shell.

What it does to the store: it reads; it writes only under names that begin with leasehold-doctor: \
and a random number, removes them again, and if this program is killed they expire after 30 s. Like any client, it creates the tables and the token counter that all locks share. Existing locks are not touched. It takes about a second; if the store does not answer for 2 s, it exits with 69.

Severity: a danger breaks a guarantee, or locks do not work at all; a warning may become a danger; a note \
is worth knowing, and is shown with --verbose or beside a warning or danger.

Exit codes: 0 nothing, or notes only · 1 warnings · 2 dangers · 64 bad usage · 69 store unreachable \
· 77 permission refused

Examples:
  leasehold doctor --url redis://localhost
  leasehold doctor --verbose
  leasehold doctor --json | jq -r '.checks[] | select(.severity == \"danger\") | .do'

JSON: {\"store\", \"checks\": [{\"id\", \"severity\", \"title\", \"seen\", \"means\", \"do\"}], \"worst\", \"exit_code\"}
\"severity\" and \"worst\" are \"ok\", \"note\", \"warning\" or \"danger\"; \"means\" and \"do\" are null where there \
is nothing to say. What an \"id\" stands for does not change; docs/operations/operating.md lists them.";
