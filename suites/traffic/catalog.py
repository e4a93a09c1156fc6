"""The workloads. Each service runs once below and once above its lock's capacity."""

from dataclasses import replace

from traffic.workload import Phase, Workload

LOADS = {"below": Phase(8, 0.8), "above": Phase(14, 2)}
SERVICES = [
    Workload("redis", "mutex", [], clients=8, hold=0.05, timeout=0.3),
    Workload("redis", "read-write", [], capacity=65536, hold=0.2, copies=2),
    Workload("postgres", "mutex", [], clients=8, callers="skewed"),
    Workload("postgres", "weighted", [], capacity=4, hold=0.2, copies=2),
    Workload("mariadb", "semaphore", [], capacity=4, hold=0.2, callers="patient"),
    Workload("etcd", "mutex", [], round_trip=0.004, callers="cancelling"),
    Workload("redis", "transfer", [], round_trip=0.01),
]
WORKLOADS = {
    f"{service.store}-{service.kind}-{side}": replace(service, phases=[phase])
    for side, phase in LOADS.items()
    for service in SERVICES
}

# Hundreds wait in the remaining workloads. Polling for them all would overload the machine.
CROWD = Workload("redis", "semaphore", [], capacity=4, hold=0.4, has_polled_rival=False)
WORKLOADS["long-timeouts"] = replace(CROWD, store="postgres", phases=[Phase(25, 3)], timeout=8)

BURST = [Phase(2, 0.2), Phase(5, 25), Phase(5, 0), Phase(12, 0.3, "after the burst")]
WORKLOADS["burst-beside-jobs"] = replace(
    CROWD, phases=BURST, clients=2, round_trip=0.004, timeout=5, workers=20, worker_clients=1
)

# The backlog's timeouts end after the slow spell, when the lock could serve all waiters at once.
SLOW_SPELL = [Phase(7, 4), Phase(1, 4, "backlog"), Phase(1, 4), Phase(3, 0.4, hold_factor=0)]
WORKLOADS["slow-spell"] = replace(
    CROWD, phases=SLOW_SPELL, capacity=2, hold=0.2, clients=3, round_trip=0, timeout=3, copies=4
)

# In arrival order, a turn comes within about 14 s.
POOL = replace(CROWD, phases=[Phase(40, 0)], clients=0, hold=1, worker_timeout=20)
WORKLOADS["redis-patient-workers"] = replace(
    POOL, capacity=30, round_trip=0.02, workers=400, worker_clients=2
)
WORKLOADS["postgres-patient-workers"] = replace(
    POOL, store="postgres", capacity=15, round_trip=0.008, workers=200, worker_clients=8
)
