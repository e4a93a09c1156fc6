-- record_swap.lua: replaces the record that was read, and notifies the clients that this affects.
-- KEYS    1 lock, 2 token counter
-- ARGV    1 write that was read, 2 base_us of the new record, or '' for now, 3 how many µs after
--         the old base the write is still valid, 4 record or '', 5 its life_us from its base on,
--         6 prefix of each client's channel name; then for each message: client, text, and the
--         offset of its token in the write
-- returns {WRITTEN, write} or {CONFLICT, left_ms, value, now_us}
-- O(record).
-- Runs after value.lua and record.lua. The formats are explained in scripts.rs.
local FIRST_MESSAGE = 7
local ARGS_PER_MESSAGE = 3
local expected_write = ARGV[1]
local valid_us = tonumber(ARGV[3])
local record = ARGV[4]
local life_us = tonumber(ARGV[5])
local channel_prefix = ARGV[6]

local value = call('GET', LOCK)
local time = call('TIME')
local now_us = time[1] * 1000000 + time[2]

local last_write, old_base_us = string.match(value or '', '^=(%d+) %d+ (%d+)\n')
if last_write ~= expected_write or now_us - old_base_us >= valid_us then
  return { CONFLICT, call('PTTL', LOCK), value or '', now_us }
end

-- When memory is full, Redis rejects only a script's first write, and never this one.
call('PERSIST', COUNTER)
local write = next_write(now_us)

if record == '' then
  call('DEL', LOCK)
else
  local base_us = ARGV[2] == '' and now_us or tonumber(ARGV[2])
  value = RECORD .. string.format('%.0f %.0f %.0f\n', write, write, base_us) .. record

  -- Redis 6.0 has no SET PXAT. The first expiry only counts if the second command is rejected.
  call('SET', LOCK, value, 'PX', string.format('%.0f', life_us / 1000 + 1000))
  call('PEXPIREAT', LOCK, string.format('%.0f', (base_us + life_us) / 1000 + 1))
end

-- Without permission to publish, waiters find their grants with their next request.
for i = FIRST_MESSAGE, #ARGV, ARGS_PER_MESSAGE do
  local client = ARGV[i]
  local text = ARGV[i + 1]
  local token = write + ARGV[i + 2]
  redis.pcall('PUBLISH', channel_prefix .. client, text .. string.format('%.0f', token))
end
return { WRITTEN, write }
