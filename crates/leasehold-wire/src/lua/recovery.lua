-- A fragment that reads the state of a recovery. recovery.rs explains it.
-- KEYS    1 token counter, 2 recovery
local COUNTER = KEYS[1]
local STATE = KEYS[2]
local PAUSE_US = 2e6
local call = redis.call

local function text(number) return string.format('%.0f', number) end

local function get(field) return tonumber(call('HGET', STATE, field) or '0') end

local function set(field, number) call('HSET', STATE, field, text(number)) end

-- When memory is full, Redis rejects only a script's first write, and never this one.
call('PERSIST', COUNTER)

local time = call('TIME')
local now_us = time[1] * 1000000 + time[2]
local counter = tonumber(call('GET', COUNTER) or '0')
if counter == nil then return redis.error_reply('WRONGTYPE the token counter is not a number') end
local id = get('id')

local function close()
  local run = call('HGET', STATE, 'run')
  counter = math.max(counter, get('high'), now_us)
  id = 0
  call('SET', COUNTER, text(counter))
  call('DEL', STATE)
  if run then call('HSET', STATE, 'run', run) end
end

-- A client without recoveries has raised the counter.
if id > 0 and counter >= MIN_COUNTER then close() end
