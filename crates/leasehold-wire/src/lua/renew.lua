-- renew.lua: extends a lease to the full TTL from now. It never grants or shortens one.
-- KEYS    1 lock; except on a Cluster also 2 queue, 3 token counter
-- ARGV    1 claim, 2 ttl_ms, 3 delay_ms, 4 queue, 5 token counter, 6 number of tokens to reserve
-- returns {LOST}, {LOST_AND_FREE}, or {RENEWED or RENEWED_WITH_WAITERS, last token, count}.
--         With a count of 0, that token is the counter on a Cluster, and otherwise 0
-- O(1).
-- Runs after value.lua. The formats are explained in scripts.rs.
local LOST = 0
local LOST_AND_FREE = 1
local RENEWED = 2
local RENEWED_WITH_WAITERS = 3

-- While a Cluster moves a slot, the queue and the counter may be on another server than the lock.
-- The lease must still be renewed, so they are passed in ARGV and read with pcall. Until the move
-- is over, there are no tokens, and the reply may be wrong about waiters.
local LOCK = KEYS[1]
local QUEUE = ARGV[4]
local COUNTER = ARGV[5]

local call = redis.call
local claim = ARGV[1]
local ttl_ms = tonumber(ARGV[2])
local delay_ms = ARGV[3]
local wanted_tokens = tonumber(ARGV[6])

local value = call('GET', LOCK)
local left_ms = call('PTTL', LOCK)
if not value then return { LOST_AND_FREE } end

local mark, holder, old_delay_ms = string.match(value, HOLD_PATTERN)
if holder ~= claim or mark ~= ACTIVE then return { LOST } end

-- Once only the delay is left, the lease has expired.
old_delay_ms = tonumber(old_delay_ms) or 0
if left_ms >= 0 and left_ms <= old_delay_ms then return { LOST } end

-- PEXPIRE comes first. When memory is full, Redis rejects only a script's first write, and never
-- this one.
local new_delay_ms = math.max(old_delay_ms, tonumber(delay_ms))
local lease_ms = math.max(left_ms - old_delay_ms, ttl_ms)
call('PEXPIRE', LOCK, string.format('%.0f', lease_ms + new_delay_ms))
if new_delay_ms > old_delay_ms then call('SET', LOCK, claim .. '+' .. delay_ms, 'KEEPTTL') end

local status = redis.pcall('EXISTS', QUEUE) == 0 and RENEWED or RENEWED_WITH_WAITERS
local is_cluster = #KEYS == 1
local counter = (wanted_tokens ~= 0 or is_cluster) and redis.pcall('GET', COUNTER)
if type(counter) ~= 'string' then return { status, 0, 0 } end
if wanted_tokens == 0 then return { status, tonumber(counter) or 0, 0 } end

-- Beyond the first token, the counter must stay behind the clock, to which new connections raise it.
local time = call('TIME')
local now_us = time[1] * 1000000 + time[2]
local count = math.max(1, math.min(wanted_tokens, now_us - counter))

local last_token = redis.pcall('INCRBY', COUNTER, string.format('%.0f', count))
return type(last_token) == 'number' and { status, last_token, count } or { status, 0, 0 }
