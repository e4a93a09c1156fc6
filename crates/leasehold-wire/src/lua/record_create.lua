-- record_create.lua: writes the record of a free lock, or appends a queue entry to its record.
-- KEYS    1 lock, 2 token counter; except on a Cluster also 3 mutex queue
-- ARGV    1 record, or '' to read only, 2 queue entry or '', 3 life_ms of the record, 4 life_ms of
--         the entry, 5 mutex queue, 6 prefix of each client's channel name
-- returns {WRITTEN, write}, with 0 if the lock stays free;
--         {APPENDED or CONFLICT, left_ms, value, now_us}
-- O(record).
-- Runs after value.lua, record.lua and record_new.lua. The formats are explained in scripts.rs.
local new_record = ARGV[1]
local entry = ARGV[2]
local entry_life_ms = tonumber(ARGV[4])

local value = call('GET', LOCK)
local time = call('TIME')
local now_us = time[1] * 1000000 + time[2]

-- A claim that was granted from the mutex queue replaces that hold with its record.
local holder = string.match(value or '', '^(%x+)%+%d*$')
if holder and string.find(new_record, '\nh ' .. holder .. ' ', 1, true) then value = nil end
if not value and new_record == '' then return { WRITTEN, 0 } end

local token_base, base_us, record = string.match(value or '', '^=%d+ (%d+) (%d+)\n(.*)$')
if value and (not record or entry == '') then
  return { CONFLICT, call('PTTL', LOCK), value, now_us }
end

if not value then return create_record(now_us) end

local write = next_write(now_us)
value = RECORD .. string.format('%.0f %s %s\n', write, token_base, base_us) .. record
value = value .. string.format('+%.0f ', now_us - base_us) .. entry

local left_ms = math.max(call('PTTL', LOCK), entry_life_ms)
call('SET', LOCK, value, 'PX', string.format('%.0f', left_ms))
return { APPENDED, left_ms, value, now_us }
