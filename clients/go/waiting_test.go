package leasehold_test

// What a long wait tells the agent, and what the caller learns. The conformance suite has the cycles.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

type fields = map[string]any

// withScriptedAgent serves one connection. script returns the messages for each request but hello.
// A message gets the id of that request, unless it has an id or is a warning.
func withScriptedAgent(t *testing.T, script func(request fields) []fields) leasehold.ClientOption {
	socket := socketPath(t)
	listener := must(net.Listen("unix", socket))
	t.Cleanup(func() { listener.Close() })

	go func() {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		defer conn.Close()

		input, output := json.NewDecoder(conn), json.NewEncoder(conn)
		for {
			var request fields
			if input.Decode(&request) != nil {
				return
			}

			messages := []fields{{"version": 2}}
			if request["do"] != "hello" {
				messages = script(request)
			}
			for _, message := range messages {
				if message["id"] == nil && message["warning"] == nil {
					message["id"] = request["id"]
				}
				output.Encode(message)
			}
		}
	}()
	return leasehold.WithAgent(socket)
}

// reportingClient has an agent that grants all but the lock "busy". It fails a wait for that one once
// it is reported, with the report as the message.
func reportingClient(t *testing.T) *leasehold.Client {
	t.Parallel()
	return connect(t, "memory:", withScriptedAgent(t, func(request fields) []fields {
		if request["name"] == "busy" {
			return nil
		}
		if request["do"] != "waiting" {
			return []fields{{"token": "7", "for_ms": 600_000}}
		}

		report := fmt.Sprintf("standby %v, holds", request["standby"])
		for _, hold := range request["holds"].([]any) {
			report += fmt.Sprintf(" %v=%v", hold.(fields)["name"], hold.(fields)["certain"])
		}
		return []fields{{}, {"id": request["wait"], "error": "deadlock", "message": report}}
	}))
}

func wantReport(t *testing.T, err error, report string) {
	t.Helper()
	wantError(t, err, leasehold.ErrDeadlock)
	wantEqual(t, errors.Is(err, leasehold.ErrBusy), false)
	wantEqual(t, err.Error(), "leasehold: "+report)
}

func TestOnlyTheBlocksOfTheWaitingGoroutineAreCertain(t *testing.T) {
	client := reportingClient(t)
	handle := granted(t)(client.Lock(t.Context(), "handle"))
	result := make(chan error, 1)

	wait := func(ctx context.Context, _ *leasehold.Hold) error { return errorOf(client.Lock(ctx, "busy")) }
	err := client.Do(handle.Context(), "parent", func(ctx context.Context, _ *leasehold.Hold) error {
		go func() {
			result <- client.Do(context.WithoutCancel(ctx), "outer", func(ctx context.Context, _ *leasehold.Hold) error {
				return client.Do(ctx, "inner", wait)
			})
		}()
		return <-result
	})

	wantReport(t, err, "standby false, holds inner=true outer=true parent=false handle=false")
}

func TestEachOfManyGoroutinesReportsItsOwnBlock(t *testing.T) {
	client := reportingClient(t)
	errs := make([]error, 100)

	var group sync.WaitGroup
	for index := range errs {
		group.Go(func() {
			errs[index] = client.Do(t.Context(), strconv.Itoa(index), func(context.Context, *leasehold.Hold) error {
				return belowFrames(3*index, func() error { return errorOf(client.Lock(t.Context(), "busy")) })
			})
		})
	}
	group.Wait()

	for index, err := range errs {
		wantReport(t, err, fmt.Sprintf("standby false, holds %d=true", index))
	}
}

func belowFrames(depth int, call func() error) error {
	if depth == 0 {
		return call()
	}
	return belowFrames(depth-1, call)
}

func TestAReleasedHoldIsNotReported(t *testing.T) {
	client := reportingClient(t)

	err := client.Do(t.Context(), "a", func(ctx context.Context, hold *leasehold.Hold) error {
		wantError(t, hold.Release(), nil)
		return errorOf(client.Lock(context.WithoutCancel(ctx), "busy"))
	})

	wantReport(t, err, "standby false, holds")
}

func TestABlockThatHasPanickedIsNotReported(t *testing.T) {
	client := reportingClient(t)
	defer func() {
		// The frames of the block are still on the stack, and another block may have its number.
		wantReport(t, errorOf(client.Lock(t.Context(), "busy")), "standby false, holds")
		wantEqual(t, recover(), "the work failed")
	}()

	client.Do(t.Context(), "a", func(context.Context, *leasehold.Hold) error { panic("the work failed") })
}

func TestACandidateIsAStandby(t *testing.T) {
	_, err := reportingClient(t).Election("busy", leasehold.WithTimeout(time.Hour)).Lead(t.Context())

	wantReport(t, err, "standby true, holds")
}

func TestTheLockOfARunIsRequestedAgainAndItsWarningLogged(t *testing.T) {
	var log logBuffer
	client := connect(t, "memory:", log.option(), withScriptedAgent(t, func(request fields) []fields {
		if isMain, ok := request["main_thread"]; ok {
			return []fields{{"warning": fmt.Sprint("main thread: ", isMain)}, {"busy": true}}
		}
		return []fields{{"error": "config", "code": "under_run"}}
	}))

	_, err := client.TryLock(t.Context(), "a")

	wantError(t, err, leasehold.ErrBusy)
	wantText(t, log.text.String(), "main thread: false")
}

func TestTheMainGoroutineIsRecognized(t *testing.T) {
	wantEqual(t, leasehold.WasInitializedOnMainGoroutine, true)
}

func TestBusyNamesTheHolderAndTheLockOfASet(t *testing.T) {
	busy := fields{"busy": true, "name": "b", "why": "held by this process"}
	client := connect(t, "memory:", withScriptedAgent(t, func(fields) []fields { return []fields{maps.Clone(busy)} }))

	_, single := client.TryLock(t.Context(), "b")
	_, set := client.LockAll(t.Context(), []string{"a", "b"}, noWait)

	wantText(t, single.Error(), `the lock "b" is busy: held by this process`)
	wantText(t, set.Error(), `the lock "b", one of a set of 2, is busy: held by this process`)
}
