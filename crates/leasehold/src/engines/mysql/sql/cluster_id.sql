-- The ID that all nodes of a Galera cluster share.
SHOW GLOBAL STATUS LIKE 'wsrep_cluster_state_uuid'
