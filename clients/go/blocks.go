package leasehold

// This file finds the calls of Hold.Do that a goroutine is inside of. Go has no cheap public identity
// of a goroutine, and a context also reaches the goroutines that the work starts. So each Do gets a
// small number, and calls its work below stack frames that spell that number in binary. Only a
// goroutine that has waited for a second reads its stack.

import (
	"iter"
	"reflect"
	"runtime"
	"sync"
)

// blocks numbers the running calls of Hold.Do from 1. It reuses numbers, so that they stay short.
var blocks struct {
	mu     sync.Mutex
	holds  []*Hold // by their number less one
	unused []int
}

// runBlock calls work so that enclosingBlocks finds hold in it.
func runBlock(hold *Hold, work func()) {
	number := beginBlock(hold)
	defer endBlock(number)
	markerFor(number)(number/2, work)
}

func beginBlock(hold *Hold) (number int) {
	blocks.mu.Lock()
	defer blocks.mu.Unlock()

	if last := len(blocks.unused) - 1; last >= 0 {
		number = blocks.unused[last]
		blocks.unused = blocks.unused[:last]
		blocks.holds[number-1] = hold
		return number
	}
	blocks.holds = append(blocks.holds, hold)
	return len(blocks.holds)
}

func endBlock(number int) {
	blocks.mu.Lock()
	defer blocks.mu.Unlock()

	blocks.holds[number-1] = nil
	blocks.unused = append(blocks.unused, number)
}

// markerFor returns the frame for the lowest digit of number.
func markerFor(number int) func(rest int, work func()) {
	switch {
	case number == 1:
		return markLeadingOne
	case number%2 == 0:
		return markZero
	}
	return markOne
}

//go:noinline
func markZero(rest int, work func()) { markerFor(rest)(rest/2, work) }

//go:noinline
func markOne(rest int, work func()) { markerFor(rest)(rest/2, work) }

//go:noinline
func markLeadingOne(_ int, work func()) { work() }

// enclosingBlocks returns the holds whose Do runs on this goroutine, innermost first.
func enclosingBlocks() (holds []*Hold) {
	zero, one, leadingOne, end := nameOf(markZero), nameOf(markOne), nameOf(markLeadingOne), nameOf(runBlock)

	number := 0
	for function := range callers() {
		switch function {
		case "runtime.gopanic", "runtime.Goexit":
			// A deferred call runs above the frames of blocks that have ended, whose numbers may
			// belong to other holds by now.
			return holds
		case leadingOne:
			number = 1
		case zero:
			number = 2 * number
		case one:
			number = 2*number + 1
		case end:
			holds = append(holds, holdOfBlock(number))
		}
	}
	return holds
}

func holdOfBlock(number int) *Hold {
	blocks.mu.Lock()
	defer blocks.mu.Unlock()
	return blocks.holds[number-1]
}

// isMainGoroutine reports whether the caller runs below main or an init function.
func isMainGoroutine() bool {
	for function := range callers() {
		if function == "runtime.main" {
			return true
		}
	}
	return false
}

func nameOf(function any) string {
	return runtime.FuncForPC(reflect.ValueOf(function).Pointer()).Name()
}

// callers yields the name of each function on the stack, innermost first.
func callers() iter.Seq[string] {
	counters := make([]uintptr, 128)
	count := runtime.Callers(0, counters)
	for count == len(counters) {
		counters = make([]uintptr, 2*count)
		count = runtime.Callers(0, counters)
	}

	return func(yield func(string) bool) {
		frames := runtime.CallersFrames(counters[:count])
		for {
			frame, hasMore := frames.Next()
			if !yield(frame.Function) || !hasMore {
				return
			}
		}
	}
}
