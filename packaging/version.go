package packaging

import (
	_ "embed"
	"strings"
)

//go:embed VERSION
var version string

// Version is the latest release, in the form of Semantic Versioning.
func Version() string { return strings.TrimSpace(version) }
