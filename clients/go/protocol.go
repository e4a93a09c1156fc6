package leasehold

import (
	"encoding/json"
	"errors"
	"strconv"
	"time"
	"unicode/utf8"
)

const (
	protocolVersion = 2
	// longestRequest is the agent's limit for a line, less room for the id.
	longestRequest = 1<<20 - 64
)

// A request is a message to the agent, without its id. docs/internals/protocol.md describes the protocol.
type request struct {
	Do          string   `json:"do"`
	Hold        uint64   `json:"hold,omitempty"`
	Name        *string  `json:"name,omitempty"`
	Names       []string `json:"names,omitempty"`
	Permits     any      `json:"permits,omitempty"` // two numbers for acquire, one for resize
	Shared      *bool    `json:"shared,omitempty"`
	Wait        *int64   `json:"wait_ms,omitempty"`
	TTL         int64    `json:"ttl_ms,omitempty"`
	MaxHold     *int64   `json:"max_hold_ms,omitempty"`
	MinHold     *int64   `json:"min_hold_ms,omitempty"`
	LockDelay   int64    `json:"lock_delay_ms,omitempty"`
	Silence     int64    `json:"silence_ms,omitempty"`
	Replicas    int      `json:"replicas,omitempty"`
	Fsync       bool     `json:"fsync,omitempty"`
	Label       string   `json:"label,omitempty"`
	Version     int      `json:"version,omitempty"`
	PID         int      `json:"pid,omitempty"`
	Program     string   `json:"program,omitempty"`
	URL         string   `json:"url,omitempty"`
	Fallback    string   `json:"fallback,omitempty"`
	Credentials string   `json:"credentials,omitempty"`
	NoFallback  bool     `json:"no_fallback,omitempty"`

	Ticket        *string           `json:"ticket,omitempty"`
	Instance      string            `json:"instance,omitempty"`
	Claims        map[string]string `json:"claims,omitempty"`
	Worker        string            `json:"worker,omitempty"`
	KeepOnFailure bool              `json:"keep_on_failure,omitempty"`
}

func (r *request) names() []string {
	if r.Name != nil {
		return []string{*r.Name}
	}
	return r.Names
}

func (r *request) encode() ([]byte, error) {
	for _, name := range r.names() {
		// JSON would replace the invalid bytes, and so turn different names into one lock.
		if !utf8.ValidString(name) {
			return nil, errorf(ErrInvalid, "the name %.64q is not valid UTF-8", name)
		}
	}
	body, err := json.Marshal(r)
	if len(body) > longestRequest {
		return nil, errorf(ErrInvalid, "the request has %d bytes, and the limit is 1 MiB: use shorter or fewer names", len(body))
	}
	return body, err
}

// aboutHold encodes a request whose only field is a hold.
func aboutHold(verb string, hold uint64, moreFields string) []byte {
	return []byte(`{"do":"` + verb + `","hold":` + strconv.FormatUint(hold, 10) + moreFields + "}")
}

// appendLine appends an encoded request, with the id as its first field.
func appendLine(out []byte, id uint64, body []byte) []byte {
	out = strconv.AppendUint(append(out, `{"id":`...), id, 10)
	return append(append(append(out, ','), body[1:]...), '\n')
}

// An answer is any message from the agent, or the lack of one.
type answer struct {
	ID    uint64 `json:"id"`
	Lost  uint64 `json:"lost"`
	Watch uint64 `json:"watch"`

	ForMillis  int64                  `json:"for_ms"`
	Token      uint64                 `json:"token,string"`
	Tokens     map[string]json.Number `json:"tokens"`
	Claim      string                 `json:"claim"`
	Claims     map[string]string      `json:"claims"`
	Busy       bool                   `json:"busy"`
	Warnings   []string               `json:"warnings"`
	Capacities []struct {
		Name   string `json:"name"`
		InUse  int    `json:"in_use"`
		Wanted int    `json:"wanted"`
	} `json:"capacities"`

	Why          string     `json:"why"`
	Reason       Reason     `json:"reason"`
	Error        string     `json:"error"`
	Message      string     `json:"message"`
	Version      int32      `json:"version"`
	DefaultStore bool       `json:"default_store"`
	Lock         wireLock   `json:"lock"`
	Locks        []wireLock `json:"locks"`
	Revoked      int        `json:"revoked"`
	Before       int        `json:"before"`

	Instance      string   `json:"instance"`
	CanDetach     bool     `json:"detach"`
	Freed         bool     `json:"freed"`
	Worker        string   `json:"worker"`
	Ticket        string   `json:"ticket"`
	Name          string   `json:"name"`
	Names         []string `json:"names"`
	Permits       []int    `json:"permits"`
	Shared        *bool    `json:"shared"`
	TTLMillis     int64    `json:"ttl_ms"`
	MinHoldMillis int64    `json:"min_hold_ms"`

	// err is the agent's refusal, or the reason why no answer came.
	err error
	// isDisconnect is true if the connection ended before an answer came.
	isDisconnect bool
	// isUnsent is true if it is also certain that the request never reached the agent.
	isUnsent bool
}

var errorKinds = map[string]error{
	"config":      ErrInvalid,
	"lost":        ErrLost,
	"permission":  ErrPermission,
	"unavailable": ErrUnavailable,
	"unsupported": errors.ErrUnsupported,
}

func decode(line []byte) (*answer, error) {
	reply := new(answer)
	if err := json.Unmarshal(line, reply); err != nil {
		return nil, errorf(ErrUnavailable, "the agent sent an unreadable line, %.64q: %v", line, err)
	}
	if reply.Error != "" {
		reply.err = errorf(errorKinds[reply.Error], "%s", reply.Message)
	}
	return reply, nil
}

// longest caps every span, so that no sum overflows.
const longest = 100 * 365 * 24 * time.Hour

// never is later than every reading of the clock plus the longest span.
const never = 2 * longest

// millis rounds up, so that a positive span stays positive.
func millis(span time.Duration) int64 {
	return int64((min(max(span, 0), longest) + time.Millisecond - 1) / time.Millisecond)
}

func fromMillis(ms int64) time.Duration {
	return time.Duration(min(ms, longest.Milliseconds())) * time.Millisecond
}
