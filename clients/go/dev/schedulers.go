//go:build tools

package dev

// This import keeps gocron in go.mod. suites/languages/test_schedulers.py builds the recipe of
// docs/guides/schedulers.md with it.
import _ "github.com/go-co-op/gocron/v2"
