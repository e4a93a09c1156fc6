-- Removes a free record, unless a client has used it since.
-- params: name, version
DELETE FROM leasehold_lock WHERE name = ? AND version = ? AND body = '' AND {writable}
