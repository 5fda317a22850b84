package depcheck

import (
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/postgres/extension"
)

// Extensions returns what the last scan found. It never waits for I/O.
func (w *Watcher) Extensions() description.Extensions {
	if found := w.extensions.Load(); found != nil {
		return *found
	}
	return description.Extensions{}
}

// noteExtensions looks up the packages if they or the extensions in use have changed.
func (w *Watcher) noteExtensions(inUse, locales []string) {
	root := os.DirFS("/")
	var changed time.Time
	if info, err := fs.Stat(root, extension.PackageStatus); err == nil {
		changed = info.ModTime()
	}
	found := description.Extensions{InUse: slices.Compact(slices.Sorted(slices.Values(inUse))), Locales: slices.Compact(slices.Sorted(slices.Values(locales)))}
	if changed.Equal(w.packagesChanged) && slices.Equal(found.InUse, w.Extensions().InUse) && slices.Equal(found.Locales, w.Extensions().Locales) {
		return
	}
	found.Packages, found.Unpackaged = extension.Packages(root, w.inst.Major(), found.InUse)
	w.packagesChanged = changed
	w.extensions.Store(&found)
}
