//go:build !linux

package quorum

import (
	"errors"
	"os"
)

// allocate is unsupported: voters run on Linux, and other systems only issue certificates.
func allocate(*os.File, int64) error { return errors.ErrUnsupported }

func allocateBeyond(*os.File, int64) error { return errors.ErrUnsupported }
