-- raise.lua: raises the token counter to the server's clock, so that tokens increase across
-- restarts and flushes.
-- KEYS    1 counter
-- ARGV    1 a minimum that may be ahead of the clock, 2 "high" to leave a low counter as it is
--         (both optional)
-- returns the counter, in µs since 1970 or above
-- O(1).
local COUNTER = KEYS[1]

-- The counter must never expire. And when memory is full, Redis rejects only a script's first
-- write, and never this one.
redis.call('PERSIST', COUNTER)

local time = redis.call('TIME')
local target = math.max(time[1] * 1000000 + time[2], tonumber(ARGV[1] or '0'))
local counter = tonumber(redis.call('GET', COUNTER) or '0')
if counter == nil then return redis.error_reply('WRONGTYPE the token counter is not a number') end

-- Both cases write, since durable locks wait until the replicas have this write.
local must_stay = counter >= target or ARGV[2] == 'high' and counter < MIN_COUNTER
if must_stay then return redis.call('INCRBY', COUNTER, '0') end
redis.call('SET', COUNTER, string.format('%.0f', target))
return target
