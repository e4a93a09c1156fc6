package dev

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestClientPassesTheConformanceSuite(t *testing.T) {
	t.Parallel()
	conform(t, "--quick")
}

func conform(t *testing.T, options ...string) {
	driver := filepath.Join(t.TempDir(), "driver")
	run(t, ".", nil, "go", "build", "-race", "-o", driver, "./driver")
	suite := append([]string{"python3", "../../check.py", "--driver"}, options...)

	report := run(t, ".", []string{"GORACE=halt_on_error=1"}, append(suite, "--", driver)...)

	lines := strings.Split(strings.TrimSpace(report), "\n")
	expected := regexp.MustCompile(`: ok$|the driver cannot do (fork|silence)$|^[1-9]\d+ passed, 0 failed`)
	for _, line := range lines {
		if !expected.MatchString(line) {
			t.Error(line)
		}
	}
	t.Log(lines[len(lines)-1])
}
