package leasehold

// This file plays the cases of suites/conformance/fences.txt, which all clients share.

import (
	"errors"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

type fenceCase struct {
	database    Database
	token       uint64
	claim, name string
	writes      []string
}

func TestAFenceWritesTheSharedStatements(t *testing.T) {
	if _, err := os.Stat("dev"); errors.Is(err, fs.ErrNotExist) {
		t.Skip("the published module has neither dev nor the repository's table")
	}

	for _, c := range readFenceCases(t) {
		if c.database == "sqlite" {
			continue
		}

		t.Run(string(c.database)+" "+c.name, func(t *testing.T) {
			var writes []string
			record := func(statement string) error {
				if !strings.Contains(statement, "SAVEPOINT") {
					writes = append(writes, strings.Join(strings.Fields(statement), " "))
				}
				return nil
			}

			if err := writeFence(c.database, record, c.name, c.token, c.claim); err != nil {
				t.Fatal(err)
			}

			if !slices.Equal(writes, c.writes) {
				t.Errorf("got %q, want %q", writes, c.writes)
			}
		})
	}
}

func readFenceCases(t *testing.T) []fenceCase {
	table, err := os.ReadFile("../../suites/conformance/fences.txt")
	if err != nil {
		t.Fatal(err)
	}

	// An indented line continues the one above it.
	joined := regexp.MustCompile(`\r?\n +`).ReplaceAllString(string(table), " ")

	var cases []fenceCase
	for line := range strings.Lines(joined) {
		keyword, rest, _ := strings.Cut(strings.TrimSpace(line), " ")

		switch keyword {
		case "case":
			words := strings.SplitN(rest, " ", 4)
			token, err := strconv.ParseUint(words[1], 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			cases = append(cases, fenceCase{database: Database(words[0]), token: token, claim: words[2], name: words[3]})

		case "write":
			clients, statement, _ := strings.Cut(rest, " ")
			if slices.Contains(strings.Split(clients, ","), "go") {
				last := &cases[len(cases)-1]
				last.writes = append(last.writes, statement)
			}
		}
	}

	if len(cases) == 0 {
		t.Fatal("the table has no cases")
	}
	return cases
}
