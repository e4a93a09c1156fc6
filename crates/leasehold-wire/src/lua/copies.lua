-- copies.lua: a fragment that restores evicted locks before a script, and saves them afterwards.
-- KEYS    after the script's own, except on a Cluster: copies, token counter, recovery
-- ARGV    after the script's own: the key of the copies on a Cluster or else '', the positions of
--         the first and the last lock in KEYS, the server's run, and the mark of the saved copies
-- returns the script's reply
-- O(1), and O(SWEEP_SIZE) once a second. copies.rs explains the formats.
local function with_copies(run)
  local STATE = ''
  local WANTED = '?'
  local WANTED_MARGIN_MS = 600000
  local SWEEP_INTERVAL_MS = 1000
  local SWEEP_SIZE = 200
  local call, format, match = redis.call, string.format, string.match

  local mark = table.remove(ARGV)
  local server_run = table.remove(ARGV)
  local last_lock = tonumber(table.remove(ARGV))
  local first_lock = tonumber(table.remove(ARGV))
  local copies = table.remove(ARGV)
  local recovery, counter
  if copies == '' then
    recovery = table.remove(KEYS)
    counter = table.remove(KEYS)
    copies = table.remove(KEYS)
  end

  -- While a Cluster moves the slot, the hash may be on another server.
  local state = redis.pcall('HGET', copies, STATE)
  if type(state) == 'table' then return run(redis) end

  local evicted, swept_ms, cursor = match(state or '0 0 0', '^(%d) (%d+) (%d+)$')
  local time = call('TIME')
  local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)

  local function save_state()
    call('HSET', copies, STATE, format('%s %.0f %s', evicted, tonumber(swept_ms), cursor))
  end

  -- A restart and a failover reset the server's count, so the state remembers it.
  local function has_evicted()
    if evicted == '1' then return true end

    local info = redis.pcall('INFO', 'stats')
    if type(info) == 'string' and string.find(info, '\nevicted_keys:0%s') then return false end
    evicted = '1'
    return true
  end

  -- The count says nothing about a copy from before a restart, a failover or the move of its slot.
  local function is_from_other_run(saved_run)
    local info = redis.pcall('INFO', 'server')
    return type(info) ~= 'string' or not string.find(info, 'run_id:' .. saved_run, 1, true)
  end

  -- Without the hash, any lock may be missing. A missing counter makes the next claim open a
  -- recovery, in which all holders write their locks back, even if they have just done so.
  if not state and counter and has_evicted() then
    -- When memory is full, Redis rejects only a script's first write, and never this one.
    call('HDEL', recovery, 'id')
    -- The counter may be ahead of the clock, and that recovery must return to it.
    local value = tonumber(call('GET', counter) or '0') or 0
    if value > (tonumber(call('HGET', recovery, 'high') or '0') or 0) then
      call('HSET', recovery, 'high', format('%.0f', value))
    end
    call('DEL', counter)
    save_state()
  end

  for i = first_lock, last_lock do
    local copy = call('EXISTS', KEYS[i]) == 0 and call('HGET', copies, KEYS[i])
    local end_ms, saved_run, value = match(copy or '', '^(%d+) %a(%S*) (.*)$')
    local is_live = end_ms and tonumber(end_ms) > now_ms
    if is_live and (has_evicted() or is_from_other_run(saved_run)) then
      call('PERSIST', copies) -- This is a first write that full memory allows.
      call('SET', KEYS[i], value, 'PX', format('%.0f', end_ms - now_ms))
      save_state()
    end
  end

  -- The copy of a lock that another library has written would outlast its release.
  local WRITES = { SET = true, DEL = true, PEXPIRE = true, PEXPIREAT = true }
  local is_written = {}
  local function call_and_record(command, ...)
    if WRITES[command] then is_written[(...)] = true end
    return call(command, ...)
  end

  local reply = run(setmetatable({ call = call_and_record }, { __index = redis }))

  local has_saved = false
  for i = first_lock, last_lock do
    local lock = KEYS[i]
    local value = is_written[lock] and call('GET', lock)
    if value then
      local end_ms = now_ms + call('PTTL', lock) + 1
      call('HSET', copies, lock, format('%.0f %s%s ', end_ms, mark, server_run) .. value)
      has_saved = true

      -- A client without INFO asks those that know better to keep its copies up to date.
      if server_run == '?' and end_ms > tonumber(call('HGET', copies, WANTED) or '0') then
        call('HSET', copies, WANTED, format('%.0f', end_ms + WANTED_MARGIN_MS))
      end
    elseif is_written[lock] then
      call('HDEL', copies, lock)
    end
  end
  if not has_saved or math.abs(now_ms - swept_ms) < SWEEP_INTERVAL_MS then return reply end

  -- The sweep continues with the next call while it finds many expired copies.
  local page = redis.pcall('HSCAN', copies, cursor, 'COUNT', SWEEP_SIZE)
  local fields = page[2] or {}
  local removed = 0
  for i = 1, #fields, 2 do
    if fields[i] ~= STATE and tonumber(match(fields[i + 1], '^%d+')) <= now_ms then
      removed = removed + call('HDEL', copies, fields[i])
    end
  end

  cursor = page[1] or '0'
  if removed <= SWEEP_SIZE / 10 then swept_ms = now_ms end
  -- On a Cluster, nearly every call is the first of its slot in this second.
  if counter then has_evicted() end
  save_state()
  return reply
end
