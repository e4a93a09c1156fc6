-- raise.lua: raises the token counter to the server's clock, so that tokens increase across
-- restarts and flushes.
-- KEYS    1 counter
-- ARGV    1 a minimum that may be ahead of the clock, 2 "high" to leave a low counter as it is,
--         3 the counter of a Cluster's node, which overrides that unless it is low too (all optional)
-- returns the counter, in µs since 1970 or above unless it was left low
-- O(1).
local COUNTER = KEYS[1]

-- The counter must never expire. And when memory is full, Redis rejects only a script's first
-- write, and never this one.
redis.call('PERSIST', COUNTER)

local time = redis.call('TIME')
local target = math.max(time[1] * 1000000 + time[2], tonumber(ARGV[1] or '0'))
local counter = tonumber(redis.call('GET', COUNTER) or '0')
if counter == nil then return redis.error_reply('WRONGTYPE the token counter is not a number') end

local must_stay_low = counter < MIN_COUNTER and ARGV[2] == 'high'
if must_stay_low and ARGV[3] then
  -- That key is in another slot, which some servers do not let a script read.
  must_stay_low = (tonumber(redis.pcall('GET', ARGV[3]) or '0') or 0) < MIN_COUNTER
end

-- An open recovery has lowered the counter, which may have been ahead of the clock.
local recovery, has_recovery = string.gsub(COUNTER, 'token$', 'recovery')
if not must_stay_low and has_recovery > 0 and counter > 0 and counter < MIN_COUNTER then
  target = math.max(target, tonumber(redis.pcall('HGET', recovery, 'high') or '0') or 0)
end

-- Both cases write, since durable locks wait until the replicas have this write.
if counter >= target or must_stay_low then return redis.call('INCRBY', COUNTER, '0') end
redis.call('SET', COUNTER, string.format('%.0f', target))
return target
