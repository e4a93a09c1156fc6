package leasehold_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

// The embedded binary runs as /proc/self/fd/3.
func TestPsShowsTheAgentsNameWhateverItsPath(t *testing.T) {
	program := filepath.Join(t.TempDir(), "3")
	wantError(t, os.Symlink(testkit.Program(t), program), nil)
	client := connect(t, "memory:", leasehold.WithProgram(program))

	wantError(t, client.Ping(t.Context()), nil)

	name := must(os.ReadFile(fmt.Sprintf("/proc/%d/comm", client.OwnAgent().Pid)))
	wantEqual(t, string(name), "leasehold\n")
}
