-- Prepares put_batch.sql. On a server that takes no writes, NULL for the time rejects its rows, also for an administrator.
SET @leasehold_now = IF({writable}, {now}, NULL), @leasehold_log = ''
