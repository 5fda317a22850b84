package host

import (
	"path/filepath"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// exclusions adds to the user's patterns whatever of holdfast's own lies inside the directory: its secrets, and a file:// bucket.
// typed is the path of the directory or the database as the user gave it.
func (n *Host) exclusions(typed string) (filetree.Exclusions, error) {
	if fileops.ResolveSymlinks(absolute(typed)) != filepath.Clean(n.Home) {
		typed = n.Home
	}
	all := filetree.Exclusions{filetree.Exactly(layout.PocketBaseScratch)}
	for _, pattern := range n.Patterns {
		readings, err := filetree.ParseExclusion(pattern, typed)
		if err != nil {
			return nil, errkind.Invalid("--exclude %.200q: %w", pattern, err)
		}
		if len(readings) > 1 {
			n.Log.Info("--exclude matches several paths from the top of the directory", "pattern", pattern, "paths", readings)
		}
		all = append(all, readings...)
	}
	for _, path := range append(slices.Clone(n.SecretFiles), n.Bucket.CredentialsFile, n.Bucket.Directory()) {
		if path == "" {
			continue
		}
		path = absolute(path)
		if dir, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
			path = filepath.Join(dir, filepath.Base(path))
		}
		if name, err := filepath.Rel(n.Home, path); err == nil && layout.IsInside(name) {
			all = append(all, filetree.Exactly(name))
		}
	}
	return all, nil
}

func absolute(path string) string {
	path, _ = filepath.Abs(path) // an empty result is inside nothing
	return path
}
