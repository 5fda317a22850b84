package extension

import (
	"debug/elf"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

// libraryFault returns "missing", "damaged" or "".
func (h host) libraryFault(name string) string {
	switch file := h.find(name); {
	case file == "":
		return "missing"
	case isDamaged(file):
		return damaged
	}
	return ""
}

// find returns a library's file, or "". It searches as Postgres does. From version 18 on,
// $libdir/NAME also means the whole path.
func (h host) find(name string) string {
	places := []string{name}
	if bare := strings.TrimPrefix(name, "$libdir/"); !strings.Contains(bare, "/") {
		for _, dir := range filepath.SplitList(h.libraryPath) {
			places = append(places, dir+"/"+bare)
		}
	}
	for _, path := range places {
		if rest, ok := strings.CutPrefix(path, "$libdir"); ok {
			path = h.libdir + rest
		}
		for _, file := range []string{path, path + ".so"} {
			if isFile(file) {
				return file
			}
		}
	}
	return ""
}

const damaged = "damaged"

// isFile takes a file that only Postgres's user may look at as present.
func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.IsDir() || errors.Is(err, fs.ErrPermission)
}

// isDamaged reports whether a file is no whole shared library. It reads only the headers. Loading
// a truncated library would crash the backend, and Postgres would then end every session.
func isDamaged(path string) bool {
	info, err := os.Stat(path)
	if err != nil || runtime.GOOS != "linux" {
		return false
	} else if !info.Mode().IsRegular() {
		return true
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }()
	library, err := elf.NewFile(f)
	return err != nil || library.Type != elf.ET_DYN ||
		slices.ContainsFunc(library.Progs, func(p *elf.Prog) bool { return p.Off+p.Filesz > uint64(info.Size()) })
}
