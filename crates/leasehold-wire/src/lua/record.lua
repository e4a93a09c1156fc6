-- A fragment with the reply codes and the write numbers of the record scripts.
local WRITTEN = 1
local APPENDED = 2
local CONFLICT = 3 -- Another client has written first, or holds the lock.

local TOKENS_PER_WRITE = 16
local LOCK = KEYS[1]
local COUNTER = KEYS[2]
local call = redis.call

-- Reserves the tokens of one write, and returns the first, which is the write's number.
local function next_write(now_us)
  local write = call('INCRBY', COUNTER, TOKENS_PER_WRITE) - TOKENS_PER_WRITE + 1
  -- Raising a low counter would end a recovery. Clients reject such a write's tokens.
  if write >= now_us or write < MIN_COUNTER then return write end

  -- The counter may have been set back. The clock is ahead of its last value.
  call('SET', COUNTER, string.format('%.0f', now_us + TOKENS_PER_WRITE - 1))
  return now_us
end
