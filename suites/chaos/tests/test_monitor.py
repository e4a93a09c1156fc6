"""The evidence that an old primary still serves a client."""

from chaos.monitor import write_spans

OUTPUT = r"""OK
99.500000 [0 10.77.0.14:3001] "SET" "leasehold:job" "c1a1+" "NX" "PX" "30000"
100.250000 [0 10.77.0.14:3001] "SET" "leasehold:job" "c1a2+" "NX" "PX" "30000"
101.000000 [0 10.77.0.15:3002] "PING"
101.500000 [0 10.77.0.15:3002] "EVALSHA" "d6af" "2" "leasehold:\x01probe:9e37" "leasehold:\x01token"
102.750000 [0 10.77.0.14:3003] "EVALSHA" "18a1" "1" "leasehold:job" "c1a2+" "30000"
102.750100 [0 lua] "SET" "leasehold:job" "c1a2+" "PX" "30000"
103.000000 [0 10.77.0.16:3004] "GET" "leasehold:job"
"""


def test_only_writes_to_locks_after_the_failover_count() -> None:
    assert write_spans(OUTPUT.splitlines(), since=100) == {"10.77.0.14": (100.25, 102.75)}
