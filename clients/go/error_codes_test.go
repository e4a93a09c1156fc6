//go:build unix

package leasehold_test

import (
	"context"
	"errors"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

// rejectingClient returns a client whose agent rejects each request with these fields.
func rejectingClient(t *testing.T, fields string) *leasehold.Client {
	return connect(t, "memory:", withScript(t, `
		while IFS=, read -r id request; do
			case $request in
			*'"hello"'*) echo "$id"',"version":2,"detach":true}' ;;
			*) echo "$id"',"error":"config",`+fields+`}' ;;
			esac
		done`))
}

func TestCodeOfAnErrorDecidesAndNotItsText(t *testing.T) {
	t.Parallel()
	cases := []struct {
		name, fields string
		want         error
	}{
		{"code", `"message":"reworded","code":"unknown_field","field":"wait_ms"`, errors.ErrUnsupported},
		{"unknown code", `"message":"unknown field","code":"of_a_later_agent"`, leasehold.ErrInvalid},
		{"no code", `"message":"unknown field"`, leasehold.ErrInvalid},
		{"beside busy", `"message":"reworded","busy":true`, leasehold.ErrBusy},
	}

	for _, each := range cases {
		t.Run(each.name, func(t *testing.T) {
			client := rejectingClient(t, each.fields)
			work := func(context.Context, *leasehold.Hold) error { return nil }

			wantError(t, client.DoResumed(t.Context(), "ticket", work), each.want)
		})
	}
}

func TestAgentThatRejectsOrIgnoresCountIsTooOld(t *testing.T) {
	t.Parallel()
	rejecting := rejectingClient(t, `"message":"reworded","code":"unknown_field","field":"count"`)

	for _, client := range []*leasehold.Client{rejecting, grantingClient(t, "2")} {
		_, err := client.Pool(t.Context(), "gpu", []string{"a", "b"}, leasehold.WithCount(2))

		wantError(t, err, errors.ErrUnsupported)
		wantText(t, err.Error(), "upgrade the agent")
	}
}
