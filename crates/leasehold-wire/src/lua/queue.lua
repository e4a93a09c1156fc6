-- queue.lua: a fragment that grants a lock to the next claim in its queue.
-- KEYS    1 lock, 2 queue, 3 queue entries, 4 token counter
-- ARGV    1 the claim that the script serves, 2 the prefix of each client's channel name

-- Precedes the last field of an entry whose client was listening at its last request.
local WAS_LISTENING = '00'

-- Sends an empty message to a claim's client. Returns the number of receivers, or an error.
local function ping(claim)
  return redis.pcall('PUBLISH', ARGV[2] .. string.sub(claim, 1, CLIENT_ID_LENGTH), '')
end

-- Removes the next claim from the queue and makes it the holder. Returns one of:
--   'requester', token, spare   `requester` holds the lock for `ttl_ms`
--   'waiter', skipped           another claim holds it until its entry would have expired
--   'none'                      no claim can be granted
--   'unfinished'                the search must continue in another call
local function grant_next(requester, ttl_ms)
  local MAX_REMOVED = 100
  local MAX_SKIPPED = 100
  local LOCK = KEYS[1]
  local QUEUE = KEYS[2]
  local ENTRIES = KEYS[3]
  local COUNTER = KEYS[4]
  local call = redis.call
  local format = string.format

  local time = call('TIME')
  local now_us = time[1] * 1000000 + time[2]

  -- Redis writes last to the client that it had a message for first. So an empty message to our own
  -- client lets the grant leave before our reply.
  local is_reply_delayed = false
  local function delay_reply(claim)
    local own_client = string.sub(ARGV[1], 1, CLIENT_ID_LENGTH)
    if is_reply_delayed or own_client == string.sub(claim, 1, CLIENT_ID_LENGTH) then return end
    is_reply_delayed = true
    ping(ARGV[1])
  end

  local claim, request, until_us, margin_us, delay_ms, spare
  local left_us = 0
  local skipped = 0
  local removed = 0
  while left_us <= 0 do
    if removed == MAX_REMOVED then return 'unfinished' end
    claim = skipped < MAX_SKIPPED and call('LINDEX', QUEUE, skipped) or requester
    if not claim then return 'none' end

    local entry = call('HGET', ENTRIES, claim) or ''
    request, until_us, margin_us, delay_ms, spare =
      string.match(entry, '^(%d+) (%d+) (%d+) (%d+) (%d+)$')
    left_us = (until_us or 0) - now_us

    -- An entry that is about to expire would give too short a lease, and a client that no longer
    -- listens is probably dead. Both keep their position.
    local is_waiter = left_us > 0 and claim ~= requester
    local must_skip = is_waiter and left_us < tonumber(margin_us)
    if is_waiter and not must_skip then
      delay_reply(claim)
      must_skip = string.sub(spare, 1, #WAS_LISTENING) == WAS_LISTENING and ping(claim) == 0
    end

    if must_skip then
      skipped = skipped + 1
      left_us = 0
    else
      call('LREM', QUEUE, '1', claim)
      call('HDEL', ENTRIES, claim)
      removed = removed + 1
    end
  end

  -- No spare tokens if the counter would overtake the clock, to which new connections raise it.
  local token = call('INCRBY', COUNTER, '1')
  spare = tonumber(spare)
  if spare > 0 and token + spare <= now_us then
    call('INCRBY', COUNTER, spare)
  else
    spare = 0
  end

  local value = claim .. '+' .. delay_ms
  if claim == requester then
    call('SET', LOCK, value, 'PX', format('%.0f', ttl_ms + delay_ms))
    return 'requester', token, spare
  end

  -- Redis 6.0 has no SET PXAT. PX alone may count from the start of the script, and expire early.
  call('SET', LOCK, value, 'PX', format('%.0f', left_us / 1000 + 1000 + delay_ms))
  call('PEXPIREAT', LOCK, format('%.0f', until_us / 1000 + 1 + delay_ms))

  -- Without permission to publish, the waiter finds its grant with its next request.
  local next_client = string.sub(claim, 1, CLIENT_ID_LENGTH)
  local message = format('granted %s %s %.0f %.0f', claim, request, token, spare)
  redis.pcall('PUBLISH', ARGV[2] .. next_client, message)
  return 'waiter', skipped
end
