-- The settings of a session on Galera. A balancer may send a client's connections to different nodes,
-- so each statement first waits until its node has applied the cluster's earlier writes.
-- The server must not repeat put_batch.sql by itself, since that would skip begin_batch.sql and reuse versions.
SET SESSION wsrep_sync_wait = 7, wsrep_retry_autocommit = 0
