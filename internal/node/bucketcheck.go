package node

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
)

// CheckBucketKeys does to one object in each of c's archives what the agent does to its own.
func CheckBucketKeys(ctx context.Context, c *config.Node) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	policy, _ := c.Archive.Policy()
	prunes := policy.Keep > 0 || policy.KeepFor > 0
	for _, o := range []bucket.Options{c.Archive.Options, c.Archive.CopyTo.Options} {
		if o.URL == "" {
			continue
		}
		if err := tryBucket(ctx, o, pgversion.ArchiveName(c)+"/key-check-"+rand.Text(), prunes); err != nil {
			return err
		}
	}
	return nil
}

func tryBucket(ctx context.Context, o bucket.Options, key string, mustDelete bool) error {
	b, err := bucket.Open(ctx, o)
	if err != nil {
		return err
	}
	if _, err := b.ListFirst(ctx, key, "", 1); err != nil {
		return fmt.Errorf("list objects: %w", err)
	}
	if err := b.Put(ctx, key, strings.NewReader("holdfast has tried a new key\n")); err != nil {
		return fmt.Errorf("write an object: %w", err)
	}
	body, readErr := b.Get(ctx, key)
	if readErr == nil {
		readErr = body.Close()
	}
	if err := b.Delete(ctx, key); err != nil && mustDelete {
		return fmt.Errorf("delete an object, as the retention does: %w", err)
	}
	if readErr != nil {
		return fmt.Errorf("read an object: %w", readErr)
	}
	return nil
}
