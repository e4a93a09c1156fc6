-- Creates a record, appends a queue entry to it, or replaces it.
-- On a read-only server, the NULL time base makes the statement fail, even for an administrator.
-- Each assignment sees the results of those before it, so their order matters.
-- params: name, time base or NULL, record, then those of the placeholders `may` and `appends`, the queue entry
INSERT INTO leasehold_lock (name, time_base, body) VALUES (?, IF({writable}, COALESCE(?, {now}), NULL), ?) ON DUPLICATE KEY UPDATE
  token_base = IF({may}, IF({appends}, IF(token_base = 0, version, token_base), 0), token_base),
  version = IF({may}, VALUES(version) + 0 * LAST_INSERT_ID(IF({appends}, 0, VALUES(version))), version),
  body = IF(version = VALUES(version), IF({appends}, CONCAT(body, '+', {now} - time_base, ' ', ?), VALUES(body)), body),
  time_base = IF(version = VALUES(version) AND body = VALUES(body), VALUES(time_base), time_base)
