package node

import (
	"log/slog"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// eventAttr tags the log lines that programs look for, so that nothing depends on
// their wording. The lab detects elections by it. slog omits an empty attribute.
func eventAttr(e cluster.Effect) slog.Attr {
	switch e.(type) {
	case cluster.SavePromise:
		return slog.String("event", "election")
	case cluster.Promote:
		return slog.String("event", "promote")
	}
	return slog.Attr{}
}
