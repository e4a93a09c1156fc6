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

func TestCodeOfAnErrorDecidesBeforeItsText(t *testing.T) {
	t.Parallel()
	cases := []struct {
		name, fields string
		pool, resume error
	}{
		{"code", `"message":"reworded","code":"unknown_field","field":"members"`, errors.ErrUnsupported, errors.ErrUnsupported},
		{"text", "\"message\":\"unknown field `members`, expected `name`\"", errors.ErrUnsupported, errors.ErrUnsupported},
		{"code of another field", `"message":"reworded","code":"unknown_field","field":"wait_ms"`, leasehold.ErrInvalid, errors.ErrUnsupported},
		{"text of another field", "\"message\":\"unknown field `wait_ms`, expected `members`\"", leasehold.ErrInvalid, errors.ErrUnsupported},
		{"unknown code", "\"message\":\"unknown field `members`\",\"code\":\"of_a_later_agent\"", leasehold.ErrInvalid, leasehold.ErrInvalid},
		{"no cause", `"message":"the name is empty"`, leasehold.ErrInvalid, leasehold.ErrInvalid},
	}

	for _, each := range cases {
		t.Run(each.name, func(t *testing.T) {
			ctx, client := t.Context(), rejectingClient(t, each.fields)
			work := func(context.Context, *leasehold.Hold) error { return nil }

			wantError(t, errorOf(client.Pool(ctx, "gpu", []string{"a"})), each.pool)
			wantError(t, client.DoResumed(ctx, "ticket", work, leasehold.WithKeepOnFailure()), each.resume)
		})
	}
}
