-- quorum_renew.lua: extends a claim's vote on this node. It never casts or shortens one.
-- KEYS    1 lock, 2 gate
-- ARGV    1 claim, 2 ttl_ms, 3 largest ballot that it used, or 0 if unknown
-- returns LOST, RENEWED or RENEWED_WITH_WAITERS
-- O(1).
-- Runs after value.lua. The formats are explained in scripts.rs.
local LOST = 0
local RENEWED = 1
local RENEWED_WITH_WAITERS = 2

local LOCK = KEYS[1]
local GATE = KEYS[2]

local call = redis.call
local claim = ARGV[1]
local ttl_ms = tonumber(ARGV[2])
local last_ballot = ARGV[3]

local mark, holder, delay_ms, ballot = string.match(call('GET', LOCK) or '', VOTE_PATTERN)
if holder ~= claim or mark ~= ACTIVE then return LOST end

-- Once only the delay is left, the lease has expired.
local left_ms = call('PTTL', LOCK)
if left_ms <= tonumber(delay_ms) then return LOST end

local life_ms = string.format('%.0f', math.max(left_ms, ttl_ms + delay_ms))
if tonumber(ballot) < tonumber(last_ballot) then
  -- A vote of an earlier round counts from now on. The release of that round may still be in
  -- flight, and must not withdraw it.
  call('SET', LOCK, claim .. '+' .. delay_ms .. '@' .. last_ballot, 'PX', life_ms)
else
  call('PEXPIRE', LOCK, life_ms)
end

return call('EXISTS', GATE) == 0 and RENEWED or RENEWED_WITH_WAITERS
