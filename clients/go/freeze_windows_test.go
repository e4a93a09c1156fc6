package leasehold_test

import (
	"os"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

func freezeAgent(t *testing.T, _ *leasehold.Client) *os.Process {
	t.Skip("Windows has no SIGSTOP; the conformance suite freezes an agent there")
	return nil
}
