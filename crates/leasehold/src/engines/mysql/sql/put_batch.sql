-- Writes any number of records, in one statement and so in one commit.
-- A create acquires a free lock, or appends a queue entry to a record of the same format. A swap replaces the record that was read.
-- Only an INSERT can draw a version. The row of a swap has an empty body, so that a deleted record is never inserted again:
-- another client may have held the lock meanwhile, and the old holder must learn of its loss.
-- For each existing row, logs the position of its name, and the new version if the record was replaced.
--
-- Each assignment sees the results of those before it, so their order matters. After the first, token_base is 0 unless the write appends.
-- The later ones take a row that has the drawn version for a success. If it had that version before, an overflow aborts the statement.
--
-- The server reserves one version per row when the statement begins. But after a row with a newer version, MariaDB continues
-- from that one, with numbers that belong to other writes. So at such a row, the statement sets @leasehold_version,
-- and the remaining rows count on from there, within the reserved range.
INSERT INTO leasehold_lock (name, version, time_base, body) VALUES {rows} ON DUPLICATE KEY UPDATE
  token_base = IF(VALUES(version) > version AND {may}, IF({appends}, IF(token_base = 0, version, token_base), 0), token_base)
    + 0 * (9223372036854775807 + (version = VALUES(version)))
    + IF(version > VALUES(version), 0 * (@leasehold_version := VALUES(version)), 0),
  version = IF(VALUES(version) > version AND {may}, VALUES(version), version),
  body = IF(version = VALUES(version), IF(token_base = 0, {body}, CONCAT(body, '+', @leasehold_now - time_base, ' ', {entry})), body),
  time_base = IF(version = VALUES(version) AND token_base = 0, VALUES(time_base), time_base) + 0 * LENGTH(@leasehold_log :=
    CONCAT(@leasehold_log, FIELD(name, {names}), ':', IF(version = VALUES(version) AND token_base = 0, version, 0), ' '))
