package leasehold

import (
	"context"
	"strconv"
)

// KEYS[1] is the value, and KEYS[2] has "TOKEN CLAIM" of its newest holder. ARGV has the caller's
// token, its claim, and for a write the new value. A test compares these scripts with those of the
// Rust library.
const (
	redisCheck = `local token, newest, claim = ARGV[1], string.match(redis.call('GET', KEYS[2]) or '', '^(%d+) (%x+)$')
if newest then
  -- Longer digits are the larger number. Lua's own numbers are not exact above 2^53.
  local is_older = #token < #newest or (#token == #newest and token < newest)
  if is_older or (token == newest and ARGV[2] ~= claim) then
    return redis.error_reply('STALE a newer holder of the lock has written this value')
  end
end
redis.call('SET', KEYS[2], token .. ' ' .. ARGV[2])
`
	redisRead  = redisCheck + `return redis.call('GET', KEYS[1])`
	redisWrite = redisCheck + `return redis.call('SET', KEYS[1], ARGV[3])`
)

// An EvalFunc sends EVAL to Redis. With go-redis, it returns rdb.Eval(ctx, script, keys, args...).Text().
type EvalFunc func(ctx context.Context, script string, keys []string, args ...any) (string, error)

// A FencedValue is a string in Redis that rejects stale holders with [ErrStale]. A reader, or a holder
// of only some permits, gets [ErrInvalid].
type FencedValue struct {
	hold      *Hold
	eval      EvalFunc
	key, lock string
}

// FenceValue returns the value at key. Its newest holder is recorded in KEY:fence, so in a Cluster the
// key needs a hash tag, as in {stock:7}.
func (h *Hold) FenceValue(eval EvalFunc, key string) FencedValue {
	value := FencedValue{hold: h, eval: eval, key: key}
	if len(h.grant.Tokens) <= 1 {
		value.lock = h.name
	}
	return value
}

// ForLock names the lock that protects the value, which a hold of [Client.LockAll] must do.
func (v FencedValue) ForLock(name string) FencedValue {
	v.lock = name
	return v
}

// Get returns the value, which no older holder can change from now on. For a missing key, it returns
// what the [EvalFunc] does, such as redis.Nil.
func (v FencedValue) Get(ctx context.Context) (string, error) {
	return v.run(ctx, redisRead)
}

// Set replaces the value.
func (v FencedValue) Set(ctx context.Context, value any) error {
	_, err := v.run(ctx, redisWrite, value)
	return err
}

func (v FencedValue) run(ctx context.Context, script string, values ...any) (string, error) {
	if err := v.hold.requireExclusive(); err != nil {
		return "", err
	}

	token, isHeld := v.hold.Tokens()[v.lock]
	if !isHeld {
		return "", errorf(ErrInvalid, "use ForLock to say which lock of the hold protects %q", v.key)
	}

	args := append([]any{strconv.FormatUint(token, 10), v.hold.claimOf(v.lock)}, values...)
	response, err := v.eval(ctx, script, []string{v.key, v.key + ":fence"}, args...)
	if err != nil {
		return "", explainFenceError(v.lock, err)
	}
	return response, nil
}
