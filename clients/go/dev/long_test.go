//go:build long

package dev

import (
	"strings"
	"testing"
)

func TestLongClientPassesEveryVariantOfTheConformanceSuite(t *testing.T) {
	conform(t, "--full")
}

func TestLongClientBuildsWithoutCgoForOtherSystems(t *testing.T) {
	for _, target := range [][]string{{"GOOS=darwin", "GOARCH=arm64"}, {"GOOS=linux", "GOARCH=arm64"}} {
		run(t, "..", append(target, "CGO_ENABLED=0"), "go", "vet", "./...")
	}
}

func TestLongBenchmarkRunsEachScenario(t *testing.T) {
	table := run(t, ".", nil, "go", "run", "-tags", "long", "./bench", "-rounds", "1", "-time", "200ms")

	if rows := strings.Count(table, " ms |\n"); rows != 6 {
		t.Errorf("the table has %d rows:\n%s", rows, table)
	}
}
