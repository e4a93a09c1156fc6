//! The options of `leasehold doctor`.

use super::StoreArgs;
use clap::Args;

/// `leasehold doctor`
#[derive(Clone, Debug, Args)]
#[command(after_help = DOCTOR_HELP, after_long_help = format!("{DOCTOR_HELP}\n\n{CHECKS_HELP}"))]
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
is nothing to say. What an \"id\" stands for does not change; --help lists them.";

const CHECKS_HELP: &str = "\
The IDs of the checks, some of which appear only with a finding. Those of Redis run on every \
Redlock server and every primary.
  A test lock: lock.mutex, lock.semaphore
  Versions: redis.version, postgres.version, mysql.version, kubernetes.version
  Topology: redis.role, redis.cluster, cluster.slots, cluster.node, sentinel.answer,
      sentinel.channels, sentinel.replicas, redlock.vote, redlock.even
  Data loss: redis.recovery, redis.eviction, redis.persistence, redis.fsync, postgres.fsync,
      mysql.flush
  Failover: redis.replicas, redis.replicas.wait, redis.min_replicas, postgres.standby,
      postgres.recovery, postgres.timeline, mysql.recovery, mysql.binlog, mysql.cluster
  Clocks: redis.clock, redis.replica_clocks, redis.clock_rate, objects.clock,
      objects.proxy_clock, kubernetes.proxy_clock
  Latency: redis.latency, redis.slow, postgres.latency, postgres.snapshot, mysql.latency,
      etcd.latency, zookeeper.latency, objects.latency, kubernetes.latency
  Writes: redis.memory, redis.disk, redis.writes, mysql.autoinc, mysql.counter,
      objects.conditions
  Connections: redis.connections, redis.idle_timeout, redis.pubsub_buffer, redis.push,
      postgres.push, tls.verify
  Permissions: redis.view, redis.rights.locks, redis.rights.looking, redis.rights.waiting,
      redis.rights.comfort, redis.rights.keys, redis.rights.channels, redis.rights.untried,
      kubernetes.rights, table.cleanup
  Redis keys: redis.counter, redis.names, redis.names.endless, redis.names.type,
      redis.names.foreign
  Where locks are stored: store.location, store.settings, postgres.schema, postgres.publication,
      mysql.database, mysql.empty, objects.endpoint, kubernetes.cluster
  Fallback: fallback.first, fallback.lock, fallback.changes, fallback.clients
  SQLite: sqlite.file_system, sqlite.directory, sqlite.space, sqlite.size, sqlite.file,
      sqlite.owner, sqlite.mode, sqlite.writable, sqlite.schema, sqlite.log, sqlite.integrity,
      sqlite.transaction
  This host: host.clock, host.clock_rate, host.sync, host.time_namespace, host.processes,
      host.cpu

A clock gets a warning if it is off by 1 s on Redis, 0.1 s on a Redis replica, 2 s on an HTTP \
proxy, or 60 s on object storage. A drift above 1 % is a danger. Latency gets a warning at 250 \
ms on Redis and 500 ms elsewhere. So does a command of 1 s in the last hour of the slow log, and \
CPU throttling in a quarter of all periods. The scan of Redis keys stops after 50,000 keys or 2 \
s, and SQLite's integrity check after 3 s.";
