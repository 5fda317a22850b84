//go:build !linux

package extract

import "os"

func startWriteback(*os.File) {}
