# Alerts for Leasehold, for Prometheus: load it by `rule_files`. What each metric means is in telemetry.md.
# The thresholds are starting points: adjust them to how long your locks are held.
groups:
  # Metrics of applications in any language, which telemetry.md defines.
  - name: leasehold-clients
    rules:
      - alert: LeaseholdLockLost
        expr: sum by (job, instance, cause) (increase(leasehold_losses_total{cause!="ended"}[5m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} lost locks ({{ $labels.cause }})"
          description: "A lock was lost without a release, so two holders may have overlapped. See docs/operations/on-call.md, 'Why a lock was lost'."
      - alert: LeaseholdHoldOutlivedItsLimit
        expr: sum by (job, instance) (increase(leasehold_losses_total{cause="ended"}[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} held locks until max_hold, or a fixed lease, ran out"
          description: "Its work takes longer than its lock lasts. Raise max_hold or the ttl, or find out why it is slow."
      - alert: LeaseholdNearMaxHold
        expr: sum by (job, instance) (increase(leasehold_near_max_hold_total[15m])) > 0
        labels:
          severity: info
        annotations:
          summary: "{{ $labels.instance }} holds locks for more than 80 % of their max_hold"
      - alert: LeaseholdInDoubt
        expr: sum by (job, instance) (increase(leasehold_in_doubt_total[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not renew locks for two thirds of their lease"
          description: "The store, the network or the process is too slow. With a third of the lease more, these locks are lost. See docs/operations/on-call.md, 'Store outages'."
      - alert: LeaseholdStoreUnavailable
        expr: sum by (job, instance) (increase(leasehold_failures_total{cause="unavailable"}[5m])) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot acquire locks: the store does not answer"
          description: "Locks that are held are lost unless it comes back in time. See docs/operations/on-call.md, 'Store outages'."
      - alert: LeaseholdAcquireSlow
        # The range is shorter than `for`, so that the grant to a standby does not raise it.
        expr: |
          histogram_quantile(0.99, sum by (job, le) (rate(leasehold_acquire_seconds_bucket{outcome="granted"}[5m]))) > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1 % of the acquires of {{ $labels.job }} wait for more than 5 s"
      - alert: LeaseholdReleaseSlow
        expr: |
          histogram_quantile(0.99, sum by (job, le) (rate(leasehold_release_seconds_bucket[10m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The store takes more than 0.5 s to answer 1 % of the releases of {{ $labels.job }}"
      - alert: LeaseholdManyRefused
        expr: |
          sum by (job) (rate(leasehold_failures_total{cause=~"held|timeout"}[15m]))
            / sum by (job) (rate(leasehold_attempts_total[15m])) > 0.5
        for: 15m
        labels:
          severity: info
        annotations:
          summary: "More than half of the attempts of {{ $labels.job }} find their lock held until they give up"

  # Metrics of `leasehold serve`.
  - name: leasehold-store
    rules:
      - alert: LeaseholdStoreDown
        expr: leasehold_store_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The store that {{ $labels.instance }} monitors is unreachable"
          description: "See docs/operations/on-call.md, 'Store outages'."
      - alert: LeaseholdReplicaStall
        expr: leasehold_store_replica_stalls > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Redis grants no locks, because a replica does not respond"
          description: "Holders keep their locks. The dashboard names the primary. See docs/stores/redis.md, 'Wait for replicas'."
      - alert: LeaseholdServeDown
        expr: absent(leasehold_store_up)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "`leasehold serve` is not scraped, so alerts about the store are silent"
          description: "Start it, or correct its address in Prometheus."
      - alert: LeaseholdStoreLockLost
        expr: increase(leasehold_store_losses_total{cause!="revoked"}[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Locks were lost in the store of {{ $labels.instance }} ({{ $labels.cause }})"
          description: "The dashboard names the locks and their holders. See docs/operations/on-call.md, 'Why a lock was lost'."
      - alert: LeaseholdDeadlock
        # A certain deadlock has ended by itself. A likely one may be a long wait of a correct program.
        expr: leasehold_store_deadlocks > 0 or increase(leasehold_store_deadlock_victims_total[10m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Deadlock in the store of {{ $labels.instance }}"
          description: "The dashboard shows the cycle. See docs/operations/on-call.md, 'Deadlocks'."
      - alert: LeaseholdQueueLong
        # The standbys of an election wait too, but none is blocked, and its leader rarely changes.
        expr: |
          leasehold_resource_waiters > 50
            and on (instance, resource) (leasehold_resource_blocked_waiters > 0 or increase(leasehold_resource_hand_offs_total[5m]) > 10)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} clients wait for the lock {{ $labels.resource }}"
          description: "See docs/operations/on-call.md, 'Find the lock holder'."
      - alert: LeaseholdLockOverloaded
        # Its queue can be short or empty. Most scrapes must show the overload, so that bursts do not count.
        expr: |
          count_over_time(leasehold_resource_overloaded[5m]) / ignoring (resource) group_left count_over_time(leasehold_store_up[5m]) > 0.75
            and on (instance, resource) (max_over_time(leasehold_resource_blocked_waiters[5m]) > 0 or increase(leasehold_resource_hand_offs_total[1h]) > 10)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "More clients wait for the lock {{ $labels.resource }} than it can serve"
          description: "`leasehold inspect` shows only some of them. See docs/operations/on-call.md, 'Requests time out'."
      - alert: LeaseholdHeldLong
        expr: |
          leasehold_resource_hold_seconds > 3600
            and on (instance, resource) leasehold_resource_waiters > 0
            and on (instance, resource) (leasehold_resource_blocked_waiters > 0 or increase(leasehold_resource_hand_offs_total[1d]) > 100)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The lock {{ $labels.resource }} has been held for {{ $value | humanizeDuration }}, and others wait"
          description: "`leasehold inspect` shows the holder. See docs/operations/on-call.md, 'Find the lock holder'."

  # Metrics of `leasehold run --metrics-file`.
  - name: leasehold-jobs
    rules:
      - alert: LeaseholdJobLostItsLock
        # For an hour, since the next run writes the file anew.
        expr: max_over_time(leasehold_run_lost[1h]) == 1
        labels:
          severity: critical
        annotations:
          summary: "A run of {{ $labels.name }} on {{ $labels.instance }} lost its lock"
          description: "Its command was terminated. See docs/operations/on-call.md, 'Why a lock was lost'."
      - alert: LeaseholdJobFailed
        expr: leasehold_run_success == 0 and on (instance, name) leasehold_run_refused == 0
        labels:
          severity: warning
        annotations:
          summary: "The last run of {{ $labels.name }} on {{ $labels.instance }} failed"
          description: "leasehold_run_exit_code has its exit code. See docs/operations/on-call.md, 'Handling errors'."
      - alert: LeaseholdJobRefusedAllDay
        # A run that is refused replaces the file of the one that was granted, so the past is asked.
        expr: max by (name) (max_over_time(leasehold_run_granted[1d])) == 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} was granted its lock on no host for a day: does an old run hang?"
          description: "`leasehold inspect` shows the holder. See docs/operations/on-call.md, 'Find the lock holder'."
      - alert: LeaseholdJobNotRun
        expr: max by (name) (leasehold_run_timestamp_seconds) < time() - 86400
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} was started on no host for a day"
