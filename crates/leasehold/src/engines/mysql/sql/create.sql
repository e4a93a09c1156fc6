-- Acquires a free lock, or appends a queue entry to a record of the same format.
-- On a read-only server, the NULL time base makes the statement fail, even for an administrator.
-- Each assignment sees the results of those before it, so their order matters.
-- params: name, record, then the queue entry or '' three times
INSERT INTO leasehold_lock (name, time_base, body) VALUES (?, IF({writable}, {now}, NULL), ?) ON DUPLICATE KEY UPDATE
  token_base = IF({may}, IF(body = '', 0, IF(token_base = 0, version, token_base)), token_base) + {check_version},
  version = IF({may}, VALUES(version) + 0 * LAST_INSERT_ID(IF(body = '', VALUES(version), 0)), version),
  time_base = IF(version = VALUES(version) AND body = '', VALUES(time_base), time_base),
  body = IF(version = VALUES(version), IF(body = '', VALUES(body), CONCAT(body, '+', {now} - time_base, ' ', ?)), body)
