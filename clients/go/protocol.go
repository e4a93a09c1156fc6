package leasehold

// This file builds every request to the agent, and decodes its messages.

import (
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"
)

const (
	protocolVersion = 2
	// maxRequestSize is the agent's limit for a line, less room for the id.
	maxRequestSize = 1<<20 - 64
)

// A request is a message to the agent, without its id. docs/internals/protocol.md describes the protocol.
type request struct {
	Do          string   `json:"do"`
	Hold        uint64   `json:"hold,omitempty"`
	Name        *string  `json:"name,omitempty"`
	Names       []string `json:"names,omitempty"`
	Members     []string `json:"members,omitempty"`
	Count       int      `json:"count,omitempty"`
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
	Waits       bool     `json:"waits,omitempty"`
	MainThread  *bool    `json:"main_thread,omitempty"` // only after the code under_run

	Ticket        *string           `json:"ticket,omitempty"`
	Instance      string            `json:"instance,omitempty"`
	Claims        map[string]string `json:"claims,omitempty"`
	Worker        string            `json:"worker,omitempty"`
	KeepOnFailure bool              `json:"keep_on_failure,omitempty"`
}

// helloRequest opens a connection. The fallback "none" overrides that of the agent's environment.
// providerID is empty unless the client has a credential provider.
func helloRequest(url, fallback, label, providerID string) request {
	hello := request{Do: "hello", Version: protocolVersion, URL: url, Label: label, Credentials: providerID, Waits: true}
	identify(&hello)

	if fallback == "none" {
		hello.NoFallback = true
	} else {
		hello.Fallback = fallback
	}
	return hello
}

// acquireRequest waits for the locks that target names. Each [Option] then sets its own field.
func acquireRequest(target request, label string) request {
	target.Do = "acquire"
	target.Label = label
	return target
}

func resumeRequest(ticket string) request { return request{Do: "resume", Ticket: &ticket} }

func listRequest() request { return request{Do: "list"} }

func inspectRequest(name string) request { return request{Do: "inspect", Name: &name} }

func watchRequest(name string) request { return request{Do: "watch", Name: &name} }

func revokeRequest(name string) request { return request{Do: "revoke", Name: &name} }

func resizeRequest(name string, capacity int) request {
	return request{Do: "resize", Name: &name, Permits: capacity}
}

// freeRequest releases the claims of an agent that has exited, which instance identifies.
func freeRequest(instance string, claims map[string]string, worker string, cooldown time.Duration) request {
	free := request{Do: "free", Instance: instance, Claims: claims, Worker: worker}
	if ms := millis(cooldown); ms > 0 {
		free.MinHold = &ms
	}
	return free
}

func (r *request) names() []string {
	if r.Name != nil {
		return []string{*r.Name}
	}
	return r.Names
}

func (r *request) encode() ([]byte, error) {
	for _, name := range slices.Concat(r.names(), r.Members) {
		// JSON would replace the invalid bytes, and so turn different names into one lock.
		if !utf8.ValidString(name) {
			return nil, errorf(ErrInvalid, "the name %.64q is not valid UTF-8", name)
		}
	}

	body, err := json.Marshal(r)
	if len(body) > maxRequestSize {
		return nil, errorf(ErrInvalid, "the request has %d bytes, and the limit is 1 MiB: use shorter or fewer names", len(body))
	}
	return body, err
}

// credentialsRequest supplies a password. The agent responds when it needs the next one.
func credentialsRequest(user, password string) ([]byte, error) {
	fields := map[string]any{"do": "credentials", "wait": true, "password": password}
	if user != "" {
		fields["user"] = user
	}
	return json.Marshal(fields)
}

// keepCredentialsRequest is like credentialsRequest, but makes the agent keep the last password.
func keepCredentialsRequest() []byte { return []byte(`{"do":"credentials","wait":true}`) }

// waitingRequest says which holds an acquire blocks. A goroutine never gives up a wait by itself, so
// the wait is certain.
func waitingRequest(wait uint64, holds []blockedHold, isMainThread, isStandby bool) []byte {
	body, _ := json.Marshal(map[string]any{ // these types cannot fail
		"do": "waiting", "wait": wait, "certain": true, "holds": holds, "main_thread": isMainThread, "standby": isStandby,
	})
	return body
}

// checkRequest fetches the time that a hold has left.
func checkRequest(hold uint64) []byte { return encodeForHold("check", hold, "") }

// pingRequest shows whether the agent responds. It checks a hold that cannot exist, since its id is
// that of hello, so it needs no store and changes nothing.
func pingRequest() []byte {
	const helloID = 1
	return checkRequest(helloID)
}

// setMinHoldRequest replaces the cooldown, counted from now.
func setMinHoldRequest(hold uint64, span time.Duration) []byte {
	return encodeForHold("check", hold, `,"min_hold_ms":`+strconv.FormatInt(millis(span), 10))
}

// expireRequest makes the agent give the lock up at the last deadline that it has confirmed.
func expireRequest(hold uint64) []byte { return encodeForHold("check", hold, `,"max_hold_ms":0`) }

func downgradeRequest(hold uint64) []byte { return encodeForHold("downgrade", hold, "") }

func detachRequest(hold uint64, ttl time.Duration) []byte {
	return encodeForHold("detach", hold, `,"ttl_ms":`+strconv.FormatInt(millis(ttl), 10))
}

// releaseRequest releases a hold, or cancels a wait or a watch.
func releaseRequest(hold uint64) []byte { return encodeForHold("release", hold, "") }

// finishJobRequest releases a hold that was resumed with WithKeepOnFailure, and invalidates its ticket.
func finishJobRequest(hold uint64) []byte { return encodeForHold("release", hold, `,"done":true`) }

// encodeForHold avoids the cost of encoding/json on each release. None of its fields needs escaping.
func encodeForHold(verb string, hold uint64, moreFields string) []byte {
	return []byte(`{"do":"` + verb + `","hold":` + strconv.FormatUint(hold, 10) + moreFields + "}")
}

// appendLine appends an encoded request, with the id as its first field.
func appendLine(out []byte, id uint64, body []byte) []byte {
	out = append(out, `{"id":`...)
	out = strconv.AppendUint(out, id, 10)
	out = append(out, ',')
	out = append(out, body[1:]...) // without its opening brace
	return append(out, '\n')
}

// A response is any message from the agent, or the lack of one.
type response struct {
	ID      uint64 `json:"id"`
	Lost    uint64 `json:"lost"`
	Watch   uint64 `json:"watch"`
	Warning string `json:"warning"`

	ForMillis  int64                  `json:"for_ms"`
	Token      uint64                 `json:"token,string"`
	Tokens     map[string]json.Number `json:"tokens"`
	Claim      string                 `json:"claim"`
	Claims     map[string]string      `json:"claims"`
	Member     string                 `json:"member"`
	Members    []string               `json:"members"`
	Busy       bool                   `json:"busy"`
	Overloaded bool                   `json:"overloaded"`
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
	Code         string     `json:"code"`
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

	// err is the agent's rejection, or the reason why no response came.
	err error
	// isDisconnect is true if the connection ended before a response came.
	isDisconnect bool
	// isUnsent is true if it is also certain that the request never reached the agent.
	isUnsent bool
}

const (
	// codeUnknownField is the Code of an agent that does not know a field of a request.
	codeUnknownField = "unknown_field"
	// codeUnderRun is the Code for a lock that a `leasehold run` above this process holds.
	codeUnderRun = "under_run"
)

var errorKinds = map[string]error{
	"config":      ErrInvalid,
	"deadlock":    ErrDeadlock,
	"lost":        ErrLost,
	"permission":  ErrPermission,
	"unavailable": ErrUnavailable,
	"unsupported": errors.ErrUnsupported,
}

func decode(line []byte) (*response, error) {
	reply := new(response)
	if err := json.Unmarshal(line, reply); err != nil {
		return nil, errorf(ErrUnavailable, "the agent sent an unreadable line, %.64q: %v", line, err)
	}
	if reply.Error != "" {
		reply.err = errorf(errorKinds[reply.Error], "%s", reply.Message)
	}
	return reply, nil
}

// maxDuration caps every span, so that no sum overflows.
const maxDuration = 100 * 365 * 24 * time.Hour

// never is later than every reading of the clock plus maxDuration.
const never = 2 * maxDuration

// millis rounds up, so that a positive span stays positive.
func millis(span time.Duration) int64 {
	return int64((min(max(span, 0), maxDuration) + time.Millisecond - 1) / time.Millisecond)
}

func fromMillis(ms int64) time.Duration {
	return time.Duration(min(ms, maxDuration.Milliseconds())) * time.Millisecond
}
