//go:build long

package leasehold_test

import "testing"

func TestLongTenThousandGoroutines(t *testing.T) {
	countInGoroutines(t, 10_000)
}
