package leasehold

// This file plays the cases of suites/conformance/leases.txt, which all clients share.

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

type leaseCase struct {
	name  string
	steps []leaseStep
}

type leaseStep struct {
	line            int
	at, name        string
	arguments, want map[string]string
}

func TestLeaseFollowsTheSharedTable(t *testing.T) {
	if _, err := os.Stat("dev"); errors.Is(err, fs.ErrNotExist) {
		t.Skip("the published module has neither dev nor the repository's table")
	}

	for _, c := range readLeaseCases(t) {
		t.Run(c.name, func(t *testing.T) {
			if !slices.ContainsFunc(c.steps, func(step leaseStep) bool { return len(step.want) > 0 }) {
				t.Fatal("the case expects nothing")
			}

			player := leasePlayer{t: t, origin: now() + time.Hour}
			for _, step := range c.steps {
				got := player.play(step)

				for key, want := range step.want {
					if got[key] != want {
						t.Errorf("line %d: %s = %q, want %q", step.line, key, got[key], want)
					}
				}
			}
		})
	}
}

func readLeaseCases(t *testing.T) []leaseCase {
	table, err := os.ReadFile("../../suites/conformance/leases.txt")
	if err != nil {
		t.Fatal(err)
	}

	var cases []leaseCase
	for index, text := range strings.Split(string(table), "\n") {
		line := index + 1
		action, expectations, _ := strings.Cut(text, "->")
		words := strings.Fields(action)

		switch {
		case strings.TrimSpace(text) == "" || strings.HasPrefix(text, "#"):

		case len(words) > 1 && words[0] == "case":
			cases = append(cases, leaseCase{name: strings.Join(words[1:], " ")})

		case len(words) == 2 && words[0] == "except":
			steps := cases[len(cases)-1].steps
			for client := range strings.SplitSeq(words[1], ",") {
				if client == "go" {
					maps.Copy(steps[len(steps)-1].want, parsePairs(t, line, strings.Fields(expectations)))
				} else if !slices.Contains([]string{"python", "java", "node"}, client) {
					t.Fatalf("line %d: unknown client %q", line, client)
				}
			}

		case len(words) > 1:
			last := &cases[len(cases)-1]
			arguments := parsePairs(t, line, words[2:])
			want := parsePairs(t, line, strings.Fields(expectations))
			last.steps = append(last.steps, leaseStep{line, words[0], words[1], arguments, want})

		default:
			t.Fatalf("line %d is invalid", line)
		}
	}

	if len(cases) == 0 {
		t.Fatal("the table has no cases")
	}
	return cases
}

func parsePairs(t *testing.T, line int, words []string) map[string]string {
	pairs := map[string]string{}
	for _, word := range words {
		key, value, _ := strings.Cut(word, "=")
		if value == "" {
			t.Fatalf("line %d: %q has no value", line, word)
		}
		pairs[key] = value
	}
	return pairs
}

// A leasePlayer calls a lease as a Hold does, and keeps the reason of a loss as that does.
type leasePlayer struct {
	t *testing.T
	// origin is the table's instant 0. It lies in the future, so that the real clock, which
	// earliestMaxHoldAt reads to allow for a wait of over 2 s, has no effect.
	origin    time.Duration
	lease     lease
	maxHoldAt time.Duration
	next      time.Duration
	// reason is that of the first loss. After a release, it counts only once isLost is true.
	reason Reason
	isLost bool
}

// play performs a step, and returns the observations after it.
func (p *leasePlayer) play(step leaseStep) map[string]string {
	take := func(key string) string {
		value, ok := step.arguments[key]
		if !ok {
			p.t.Fatalf("line %d: no argument %s", step.line, key)
		}
		delete(step.arguments, key)
		return value
	}

	at := p.origin + p.duration(step.at)
	check := "no"
	switch step.name {
	case "grant":
		var a acquisition
		if step.arguments["max_hold"] != "" {
			maxHold := p.duration(take("max_hold")).Milliseconds()
			a.request.MaxHold = &maxHold
		}
		sent := p.origin + p.duration(take("sent"))
		p.maxHoldAt = a.earliestMaxHoldAt(sent)
		p.start(sent+p.duration(take("for")), at)
	case "tick":
		if p.tick(at) == actionCheck {
			check = "yes"
		}
	case "look", "ask", "fail": // the lease learns only of its own checks, and one that fails stays pending
	case "confirm":
		p.confirm(p.origin+p.duration(take("sent")), p.duration(take("for")), at)
	case "notify":
		p.isLost = p.isLost || p.lease.state != over
		p.reason = cmp.Or(p.reason, Reason(take("reason")))
		p.lease.end()
	case "release":
		p.lease.end()
	case "settle":
		if p.duration(take("for")) == 0 {
			p.expire(at)
		}
	default:
		p.t.Fatalf("line %d: unknown step %q", step.line, step.name)
	}
	if len(step.arguments) > 0 {
		p.t.Fatalf("line %d: unknown arguments %v", step.line, step.arguments)
	}

	next := "never"
	if p.lease.state == held {
		next = formatMillis(p.next - p.origin)
	}
	return map[string]string{
		"state":    p.state(),
		"deadline": formatMillis(p.lease.deadline - p.origin),
		"left":     formatMillis(p.lease.left(at)),
		"check":    check,
		"next":     next,
		"reason":   cmp.Or(string(p.reason), "none"),
	}
}

func (p *leasePlayer) start(deadline, at time.Duration) {
	if p.lease.start(deadline, p.maxHoldAt, at) {
		p.next = p.lease.nextTick()
	}
}

func (p *leasePlayer) tick(at time.Duration) action {
	if p.lease.state != held {
		return actionWait
	}

	due, next := p.lease.tick(at)
	p.next = next
	if due == actionExpire {
		p.expire(at)
	}
	return due
}

func (p *leasePlayer) confirm(sent, validFor, at time.Duration) {
	switch {
	case p.lease.state != held: // the check of a stale grant, or one that must not revive the lease
		p.start(sent+validFor, at)
	case p.lease.confirm(sent, validFor, at):
		p.next = p.lease.nextTick()
	default:
		p.expire(at)
	}
}

func (p *leasePlayer) expire(at time.Duration) {
	reason := ReasonExpired
	if p.lease.hasReachedMaxHold(at) {
		reason = ReasonMaxHold
	}
	p.reason = cmp.Or(p.reason, reason)
	p.isLost = true
	p.lease.end()
}

func (p *leasePlayer) state() string {
	switch {
	case p.lease.state == waiting:
		return "waiting"
	case p.lease.state == held:
		return "held"
	case p.isLost:
		return "lost"
	}
	return "released"
}

func (p *leasePlayer) duration(millis string) time.Duration {
	number, err := strconv.ParseInt(millis, 10, 64)
	if err != nil {
		p.t.Fatal(err)
	}
	return fromMillis(number)
}

func formatMillis(span time.Duration) string {
	return strconv.FormatInt(span.Round(time.Millisecond).Milliseconds(), 10)
}
