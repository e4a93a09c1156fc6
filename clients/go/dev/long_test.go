//go:build long

package dev

import (
	"strings"
	"testing"

	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestLongClientPassesEveryVariantOfTheConformanceSuite(t *testing.T) {
	conform(t, "--full")
}

func TestLongClientBuildsWithoutCgoForOtherSystems(t *testing.T) {
	for _, target := range [][]string{{"GOOS=darwin", "GOARCH=arm64"}, {"GOOS=linux", "GOARCH=arm64"}} {
		run(t, "..", append(target, "CGO_ENABLED=0"), "go", "vet", "./...")
	}
}

func TestLongBenchmarkWorkerReportsEachCaller(t *testing.T) {
	server, err := testkit.StartRedis()
	ok(t, err)
	defer server.Stop()

	for _, contender := range []string{"leasehold", "redsync"} {
		request := contender + " redis://" + server.Addr + " 3000 a b"
		output := run(t, ".", nil, "sh", "-c", "echo "+request+" | go run -tags long ./bench")

		if callers := strings.Count(output, "]]"); callers != 2 {
			t.Errorf("%s reported the holds of %d callers", contender, callers)
		}
	}
}
