//go:build !linux

package repair

import "os"

// Reserve does nothing on this system.
func Reserve(*os.File, int64) {}

func dropCache(*os.File) {}
