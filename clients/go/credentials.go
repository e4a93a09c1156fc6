package leasehold

import (
	"context"
	"time"
)

// providerTimeout bounds one call of a provider. The agent does not wait any longer.
const providerTimeout = 10 * time.Second

// A CredentialProvider returns a password or a token, not percent-encoded. An empty user means that of
// the URL.
type CredentialProvider func(ctx context.Context) (user, password string, err error)

// supplyCredentials sends fresh credentials whenever the agent wants them, until the connection ends.
func (c *Client) supplyCredentials(conn *connection) {
	var lastFailure string
	for {
		body, err := c.fetchCredentials()
		if err != nil && err.Error() != lastFailure {
			c.log().Warn("leasehold: the credential provider has failed", "error", err)
			lastFailure = err.Error()
		}

		reply := <-conn.request(conn.nextID(), body, never)
		if reply.isDisconnect {
			return
		}
		if reply.err != nil {
			c.log().Warn("leasehold: the agent takes no credentials", "error", reply.err)
			return
		}
	}
}

// fetchCredentials returns a request even with an error. It then has no password, and the agent keeps
// the last one.
func (c *Client) fetchCredentials() ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), providerTimeout)
	defer cancel()

	user, password, err := c.credentials(ctx)
	if err != nil {
		return keepCredentialsRequest(), err
	}
	return credentialsRequest(user, password)
}
