"""The deployments under test: their servers, their faults and their promises."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from chaos.faults import COMMON_FAULTS, QUORUM_FAULTS
from chaos.promises import DATABASE_PAUSE, REDIS_PAUSE, Promises
from chaos.stores.base import Store
from chaos.stores.consensus import Etcd, ZooKeeper
from chaos.stores.databases import Fallback, Galera, MovingAddress, PostgresPair
from chaos.stores.redis import Cluster, Redlock, Sentinel


@dataclass(frozen=True)
class Topology:
    """A store, and how the clients use it."""

    store: type[Store]
    promises: Promises
    faults: Sequence[str] = COMMON_FAULTS
    url_options: str = ""
    durable: bool = False
    """Whether each grant and renewal waits for one replica."""
    mutexes_only: bool = False
    has_background_load: bool = True
    """Whether `leasehold verify` runs beside the clients."""


# The manual admits that a failover can promote a replica that lacks a durable lock. These faults
# never make one lag, so two holders would be the client's fault.
DURABLE_REDIS = Promises(
    failover_loses_releases=True, pause=REDIS_PAUSE, pauses_for_late_client=True
)
REPLICATED_REDIS = replace(DURABLE_REDIS, failover_loses_writes=True)

TOPOLOGIES = {
    "sentinel": Topology(Sentinel, REPLICATED_REDIS),
    "sentinel-durable": Topology(Sentinel, DURABLE_REDIS, durable=True),
    # No grant waits for a replica, so only the recovery prevents a second holder.
    "sentinel-async": Topology(Sentinel, REPLICATED_REDIS, url_options="?replicas=0"),
    "cluster": Topology(Cluster, replace(REPLICATED_REDIS, tokens_per_lock=True)),
    "cluster-durable": Topology(
        Cluster, replace(DURABLE_REDIS, tokens_per_lock=True), durable=True
    ),
    "redlock": Topology(
        Redlock,
        Promises(tokens_per_lock=True),
        faults=(*COMMON_FAULTS, "hide-member", "restart-majority"),
        mutexes_only=True,
    ),
    "etcd": Topology(
        Etcd, Promises(runs_abandoned_requests=True, expires_from_first_sight=True), QUORUM_FAULTS
    ),
    "zookeeper": Topology(ZooKeeper, Promises(runs_abandoned_requests=True), QUORUM_FAULTS),
    "postgres": Topology(PostgresPair, Promises(pause=DATABASE_PAUSE)),
    "moving-address": Topology(MovingAddress, Promises(pause=DATABASE_PAUSE)),
    "galera": Topology(Galera, Promises()),
    # The long holds of `verify` would keep the locks in the database, and each process that it
    # kills would delay the next switch by a minute (stores/fallback.md).
    "fallback": Topology(Fallback, Promises(switches_stores=True), has_background_load=False),
}
