package node

import (
	"context"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/instance"
)

// CheckDirectory refuses a data directory that is not this node's, and touches
// nothing.
func CheckDirectory(ctx context.Context, o Options) error {
	p := &process{o: o, c: o.Config}
	if p.member, _ = o.Config.Self(); p.member.Witness {
		return nil
	}
	if err := instance.CheckDirectory(ctx, p.instanceConfig(), firstOf(o.Config) == o.Config.Node); err != nil {
		return refusal(err)
	}
	return refusal(checkOrigin(ctx, o.Config))
}

// firstOf is the node that makes the cluster's first data directory.
func firstOf(c *config.Node) string {
	i := slices.IndexFunc(c.Members, func(m config.Member) bool { return !m.Witness && !m.Reader })
	if i < 0 {
		return ""
	}
	return c.Members[i].Name
}

// InMemory reports whether a directory is, or would be, on a file system in memory.
func InMemory(path string) bool {
	var sf unix.Statfs_t
	for unix.Statfs(path, &sf) != nil {
		if path == filepath.Dir(path) {
			return false
		}
		path = filepath.Dir(path)
	}
	const ramfs = 0x858458f6
	return sf.Type == unix.TMPFS_MAGIC || sf.Type == ramfs
}
