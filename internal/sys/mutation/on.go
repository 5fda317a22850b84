//go:build mutations

package mutation

import "os"

var chosen = os.Getenv(Env)
