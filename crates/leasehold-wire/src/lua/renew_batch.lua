-- renew_batch.lua: extends the leases of several locks without a lock delay. It never shortens one.
-- KEYS    1 and all following: a lock
-- ARGV    for each lock, the value that its claim has set, and then its ttl_ms
-- returns the positions of the locks that have another value. They need renew.lua.
-- O(locks).
local call = redis.call
local skipped = {}

for position = 1, #KEYS do
  local lock = KEYS[position]
  local own_value = ARGV[2 * position - 1]
  local ttl_ms = ARGV[2 * position]

  -- With pcall, a key of another type does not fail the other locks. A waiter appends a zero.
  local value = redis.pcall('GET', lock)
  if value ~= own_value and value ~= own_value .. '0' then
    skipped[#skipped + 1] = position
  elseif call('PTTL', lock) < tonumber(ttl_ms) then
    call('PEXPIRE', lock, ttl_ms)
  end
end

return skipped
