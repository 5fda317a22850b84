package provecmd

import (
	"crypto/sha256"
	"encoding/hex"
	"io"
	"os"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/lab"
)

// build says which program this is: its version, and the SHA-256 of its file, which
// is left out where that cannot be read.
func build(env command.Env) map[string]string {
	b := map[string]string{lab.VersionFact: env.Version}
	self, err := os.Executable()
	if err != nil {
		return b
	}
	f, err := os.Open(self)
	if err != nil {
		return b
	}
	defer func() { _ = f.Close() }()
	h := sha256.New()
	if _, err := io.Copy(h, f); err == nil {
		b[lab.BuildFact] = hex.EncodeToString(h.Sum(nil))
	}
	return b
}
