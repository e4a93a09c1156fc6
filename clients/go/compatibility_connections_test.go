// Compatibility tests for connections, credentials, errors and the embedded binary.
// A change that breaks them breaks users' programs.

package leasehold_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/embedded"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

// The published module with the binaries calls this function, so its signature must stay.
var _ func(gzipped, sha256 string) = embedded.Register

func TestCompatibilityConnectionsAndErrors(t *testing.T) {
	t.Parallel()
	ctx, socket, url := t.Context(), socketPath(t), testkit.NewRedis(t).URL()
	startSharedAgent(t, socket)
	options := []leasehold.ClientOption{leasehold.WithAgent(socket), leasehold.WithLogger(slog.Default())}
	program := leasehold.WithProgram(cmp.Or(os.Getenv("LEASEHOLD_PROGRAM"), "leasehold"))
	memory := connect(t, "memory:", program)

	wantError(t, errorOf(memory.Lock(ctx, "")), leasehold.ErrInvalid)
	wantError(t, errorOf(memory.Lock(ctx, "a", leasehold.WithFsync())), errors.ErrUnsupported)
	wantError(t, memory.Close(), nil)
	wantError(t, memory.Ping(ctx), leasehold.ErrClosed)
	wantError(t, errorOf(connect(t, url+"?username=no&password=no", options...).Lock(ctx, "a")), leasehold.ErrPermission)
	wantError(t, connect(t, url, leasehold.WithAgent(socket+"-none")).Ping(ctx), leasehold.ErrUnavailable)
	granted(t)(connect(t, url, append(options, leasehold.WithFallback("local-unsafe"))...).Lock(ctx, "a"))
}

func TestCompatibilityMemoryClientsExcludeEachOther(t *testing.T) {
	granted(t)(connect(t, "memory:").Lock(t.Context(), "a"))

	wantError(t, errorOf(connect(t, "memory:").TryLock(t.Context(), "a")), leasehold.ErrBusy)
}

func TestCompatibilityCredentialProvider(t *testing.T) {
	var provider leasehold.CredentialProvider = func(context.Context) (user, password string, err error) {
		return "unknown", "wrong", nil
	}
	client := connect(t, "redis://"+testkit.NewRedis(t).Addr, leasehold.WithCredentials(provider))

	wantError(t, client.Ping(t.Context()), leasehold.ErrPermission)
}
