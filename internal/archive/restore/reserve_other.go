//go:build !linux

package restore

import "os"

func reserve(*os.File, int64) {}
