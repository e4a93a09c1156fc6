-- recovery_open.lua: raises the token counter, or opens a recovery if data may have been lost.
-- KEYS    1 token counter, 2 recovery
-- ARGV    1 largest token that the client has seen, 2 its floor, 3 roll call channel,
--         4 the run that it has seen since it connected, or '',
--         5 "deaf" if no roll call can reach it (optional)
-- returns {counter, 0, run}, or {0, ID of the open recovery, run, its source if it has one}
-- O(1).
local UNKNOWN_RUN = '?'
local LONG_PAUSE_US = 4e6
local MAX_YOUNG_S = 60
local seen = tonumber(ARGV[1])
local channel = ARGV[3]
local known_run = ARGV[4]

-- A denied command would fill the ACL LOG.
local function try(...)
  local has_check, is_allowed = pcall(redis.acl_check_cmd, ...)
  if has_check and not is_allowed then return nil end
  local is_ok, reply = pcall(call, ...)
  return is_ok and reply or nil
end

-- The clock went back, which the client reports.
if tonumber(ARGV[2]) > math.max(counter, now_us) then seen = 0 end

local info = try('INFO', 'server') or ''
local run = string.match(info, 'run_id:(%x+)') or UNKNOWN_RUN
local stored_run = call('HGET', STATE, 'run')
local is_new_run = run ~= UNKNOWN_RUN and run ~= known_run and run ~= stored_run
local has_moved = is_new_run and stored_run and get('run ' .. run) == 0
local has_shrunk = id == 0 and counter < math.max(seen, MIN_COUNTER)

-- Without INFO, copies.lua takes a missing hash for an evicted one, and would open a second recovery
-- at the first claim. So this one covers it.
local copies, has_copies = string.gsub(COUNTER, 'token$', 'copies')
local lacked_copies = run == UNKNOWN_RUN and has_copies > 0 and not try('HGET', copies, '')
  and try('HSET', copies, '', '0 0 0') == 1

-- True unless a flush explains the loss, or the server has long served other prefixes.
local function may_be_replaced()
  if run == known_run then return false end
  local uptime_s = tonumber(string.match(info, 'uptime_in_seconds:(%d+)') or '0')
  if uptime_s * 1e6 < PAUSE_US then return true end

  local statistics = try('INFO', 'commandstats') or ''
  local function calls(command)
    return tonumber(string.match(statistics, 'cmdstat_' .. command .. ':calls=(%d+)') or '0')
  end
  if calls('flushdb') + calls('flushall') > 0 then return false end

  -- Each client's first script calls these two commands, as this one has just done.
  local had_client = calls('persist') > 1 and calls('time') > 1
  local was_replica = string.find(try('INFO', 'replication') or '', 'second_repl_offset:%d')
  return uptime_s < MAX_YOUNG_S or was_replica or not had_client
end

if has_moved or has_shrunk or lacked_copies then
  -- After an eviction, a missing lock does not show that its holder has lost it.
  if id == 0 and counter >= MIN_COUNTER and not lacked_copies then
    set('found', counter)
    if has_moved then call('HSET', STATE, 'source', stored_run) end
  end
  id = math.max(now_us, id + 1)
  set('id', id)
  set('opened', now_us)
  set('high', math.max(get('high'), counter, now_us))
  set('run ' .. run, 1)
  call('SET', COUNTER, '1')

  -- PUBLISH also counts subscribers to a pattern, which never answer.
  local receivers = try('PUBLISH', channel, 'roll ' .. text(id))
  local listeners = receivers and receivers > 0 and try('PUBSUB', 'NUMSUB', channel)
  set('unanswered', listeners and listeners[2] or receivers or 0)

  -- Holders that get no roll call need time to notice the recovery by their pings.
  local has_roll_call = receivers and ARGV[5] ~= 'deaf'
  set('pause', (has_moved or not has_roll_call or may_be_replaced()) and PAUSE_US or 0)
  set('extension', 0)
end
if run ~= UNKNOWN_RUN and (is_new_run or not stored_run) then call('HSET', STATE, 'run', run) end

if id > 0 then
  if known_run == '' and seen > get('found') then
    local pause_us = math.max(get('pause'), LONG_PAUSE_US)
    set('pause', pause_us)
    set('extension', pause_us - LONG_PAUSE_US)
  end
  return { 0, id, run, call('HGET', STATE, 'source') or nil }
end

counter = math.max(counter, now_us, seen)
call('SET', COUNTER, text(counter))
return { counter, 0, run }
