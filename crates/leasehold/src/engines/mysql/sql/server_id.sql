-- The ID of a MySQL server, or of a MariaDB server. Older versions of MariaDB have none.
SHOW GLOBAL VARIABLES WHERE Variable_name IN ('server_uuid', 'server_uid')
