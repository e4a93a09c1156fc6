-- queue.lua: a fragment that grants a lock to the next claim in its queue.
-- KEYS    1 lock, 2 queue, 3 queue entries, 4 token counter
-- ARGV    1 the claim that the script serves, 2 the prefix of each client's channel name

-- Removes the next claim from the queue and makes it the holder. Returns one of:
--   'requester', token, spare   `requester` holds the lock for `ttl_ms`
--   'waiter'                    another claim holds it until its entry would have expired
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

    -- An entry that is about to expire would give too short a lease, but keeps its position.
    if left_us > 0 and left_us < tonumber(margin_us) and claim ~= requester then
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

  -- Redis writes last to the client that it had a message for first. So an empty message to our own
  -- client lets the grant leave before our reply. Without permission to publish, the waiter finds
  -- its grant with its next request.
  local own_client = string.sub(ARGV[1], 1, CLIENT_ID_LENGTH)
  local next_client = string.sub(claim, 1, CLIENT_ID_LENGTH)
  if own_client ~= next_client then redis.pcall('PUBLISH', ARGV[2] .. own_client, '') end

  local message = format('granted %s %s %.0f %.0f', claim, request, token, spare)
  redis.pcall('PUBLISH', ARGV[2] .. next_client, message)
  return 'waiter'
end
