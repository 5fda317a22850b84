package setup

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// Locator is a setup whose agents report their roles. Unlike Settle, it waits for no commit.
type Locator interface {
	// CurrentPrimary returns nil if no agent reports being the primary.
	CurrentPrimary(ctx context.Context) place.Host
}

func (c *healing) CurrentPrimary(ctx context.Context) place.Host {
	if m := c.withRole(ctx, "primary"); m != nil {
		return m.host
	}
	return nil
}

// withRole returns the first member whose agent confirms the role, or nil. It is safe for
// concurrent use.
func (c *healing) withRole(ctx context.Context, role string) *member {
	ctx, cancel := context.WithTimeout(ctx, askDeadline)
	defer cancel()
	answers := make(chan *member, len(c.members))
	for _, m := range c.members {
		go func() {
			if ask(ctx, m.host, c.product.health(m), "/"+role) == nil {
				answers <- m
			} else {
				answers <- nil
			}
		}()
	}
	for range c.members {
		if m := <-answers; m != nil {
			return m
		}
	}
	return nil
}
