-- A fragment that writes the record of a free lock.
-- ARGV    1 record, 3 its life_ms, 5 mutex queue, 6 prefix of each client's channel name
local function create_record(now_us)
  local MAX_NOTIFIED = 100
  -- While a Cluster moves the slot, this key may be on another server, so it is not in KEYS there.
  local QUEUE = ARGV[5]

  local write = next_write(now_us)
  local value = RECORD .. string.format('%.0f %.0f %.0f\n', write, write, now_us) .. ARGV[1]
  call('SET', LOCK, value, 'PX', ARGV[3])

  -- The claims in the mutex queue now have to join the record. Those that are not notified find it
  -- with their next request.
  for _, claim in ipairs(redis.pcall('LRANGE', QUEUE, '0', MAX_NOTIFIED - 1)) do
    local client = string.sub(claim, 1, CLIENT_ID_LENGTH)
    redis.pcall('PUBLISH', ARGV[6] .. client, 'again ' .. claim)
  end
  return { WRITTEN, write }
end
