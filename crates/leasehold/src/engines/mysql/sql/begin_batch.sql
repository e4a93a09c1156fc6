-- Prepares put_batch.sql. On a read-only or unexpected server, the NULL time makes that statement fail, even for an administrator.
SET @leasehold_now = IF({writable}, {now}, NULL), @leasehold_log = '', @leasehold_version = CAST(NULL AS SIGNED)
