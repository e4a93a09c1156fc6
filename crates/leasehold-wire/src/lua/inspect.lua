-- inspect.lua: reads the holder and the waiters of a lock.
-- KEYS    1 lock, 2 queue, 3 queue entries
-- ARGV    1 maximum number of waiters to read
-- returns {value or '', left_ms (-1: no expiry, -2: free), now_us, {claim, left_us, …},
--         1 if the queue is longer than the maximum or else 0}
-- O(waiters read). Writes nothing.
-- The formats are explained in scripts.rs.
local LOCK = KEYS[1]
local QUEUE = KEYS[2]
local ENTRIES = KEYS[3]
local max_waiters = tonumber(ARGV[1])

local time = redis.call('TIME')
local now_us = time[1] * 1000000 + time[2]

local waiters = {}
for _, claim in ipairs(redis.call('LRANGE', QUEUE, 0, max_waiters - 1)) do
  local until_us = string.match(redis.call('HGET', ENTRIES, claim) or '', '^%d+ (%d+) ')
  if until_us and tonumber(until_us) > now_us then
    waiters[#waiters + 1] = claim
    waiters[#waiters + 1] = until_us - now_us
  end
end

local has_more = #redis.call('LRANGE', QUEUE, max_waiters, max_waiters)
return { redis.call('GET', LOCK) or '', redis.call('PTTL', LOCK), now_us, waiters, has_more }
