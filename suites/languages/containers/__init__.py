"""Programs that hold a lock in a container, which is a PID namespace with `leasehold entrypoint`.

Each program acquires the lock that its argument names, in the store `LEASEHOLD_URL`, and prints
`held`. It has no handler for SIGTERM of its own, and crashes when it reads a line.
"""
