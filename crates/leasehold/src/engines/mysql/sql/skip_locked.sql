-- A syntax error on a server that cannot skip locked rows: before MySQL 8.0.1 and MariaDB 10.6. The others also have NOWAIT.
SELECT 1 FROM DUAL FOR UPDATE SKIP LOCKED
