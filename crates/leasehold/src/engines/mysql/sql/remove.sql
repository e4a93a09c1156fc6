-- Removes free records, unless a client has used them since. A scan would wait for other locks' rows.
DELETE leasehold_lock FROM leasehold_lock FORCE INDEX (PRIMARY)
WHERE name IN ({names}) AND version + 0 = CASE name {versions} END AND body = '' AND {writable}
