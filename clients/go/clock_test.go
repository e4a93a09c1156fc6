package leasehold

import (
	"testing"
	"time"
)

func TestPortableClockCountsSuspendAndNeverGoesBack(t *testing.T) {
	var clock jumpClock
	for _, step := range []struct{ monotonic, wall, want time.Duration }{
		{1, 1, 1},
		{2, 62, 62}, // a suspend of a minute
		{3, 63, 63},
		{4, 10, 64}, // the wall clock is set back
		{5, 21, 75}, // another suspend
	} {
		if got := clock.read(step.monotonic*time.Second, step.wall*time.Second); got != step.want*time.Second {
			t.Errorf("at %d s the clock reads %v, want %d s", step.monotonic, got, step.want)
		}
	}
}
