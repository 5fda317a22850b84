package archive_test

import (
	"bytes"
	"encoding/binary"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/archive/extract"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// The oracle has its own copy of the page layout, and its own idea of file names.

const pageSize = 8192

var (
	native       = binary.NativeEndian
	comparedFile = regexp.MustCompile(`/(\d+(_init)?(\.\d+)?|PG_VERSION|pg_filenode\.map)$`)
	mainForkFile = regexp.MustCompile(`/\d+$`)
)

// databaseFiles returns the paths of all files of the databases, from the data directory.
func databaseFiles(dir string) (names []string) {
	for _, pattern := range []string{"global/*", "base/*/*", "pg_tblspc/*/PG_*/*/*"} {
		found, _ := filepath.Glob(filepath.Join(dir, pattern))
		for _, name := range found {
			names = append(names, strings.TrimPrefix(name, dir+"/"))
		}
	}
	return names
}

// checkExtracted looks at the newest backup before recovery, which would hide these faults.
func (w *world) checkExtracted() {
	w.t.Helper()
	b, err := w.catalog().Backup(w.last.ID)
	check(w.t, err)
	dir := w.mkdir()
	defer w.remove(dir)
	o := extract.Options{Archive: w.store, Backup: b, Roots: map[uint32]*os.Root{}, Jobs: 2}
	dirs := map[uint32]string{0: dir}
	for _, t := range b.Tablespaces {
		dirs[t.OID] = filepath.Join(dir, "pg_tblspc", strconv.Itoa(int(t.OID)))
	}
	for oid, path := range dirs {
		check(w.t, os.MkdirAll(path, 0o700))
		root, err := os.OpenRoot(path)
		check(w.t, err)
		defer func() { _ = root.Close() }()
		o.Roots[oid] = root
	}
	check(w.t, extract.IntoEmpty(w.t.Context(), o, func(*os.File) error { return nil }))
	control, err := wal.ReadControl(dir)
	check(w.t, err)
	names := databaseFiles(dir)
	for _, name := range names {
		if _, err := os.Stat(filepath.Join(dir, name+"_init")); err == nil || strings.HasPrefix(filepath.Base(name), "t") {
			w.t.Fatalf("backup %s has %s of an unlogged or temporary table", b.ID, name)
		}
		if control.MinRecovery == 0 || !mainForkFile.MatchString(name) {
			continue
		}
		data, err := os.ReadFile(filepath.Join(dir, name))
		check(w.t, err)
		for page := range slices.Chunk(data, pageSize) {
			if lsn := xlog.LSN(native.Uint32(page))<<32 | xlog.LSN(native.Uint32(page[4:])); lsn > xlog.LSN(control.MinRecovery) {
				w.t.Fatalf("a page of %s at %s is newer than pg_control at %s, and differs from any state there", name, lsn, xlog.LSN(control.MinRecovery))
			}
		}
	}
}

// compareCopies compares two stopped data directories: main and init forks page by page, visibility
// maps by pg_visibility, and sequences and commits in SQL. Free space maps may differ.
func (w *world) compareCopies(restored, plain string) {
	w.t.Helper()
	names := map[string]bool{}
	for _, name := range append(databaseFiles(restored), databaseFiles(plain)...) {
		if comparedFile.MatchString(name) {
			names[name] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		got, _ := os.ReadFile(filepath.Join(restored, name)) // an extension with zeros, or an empty file, may have no record
		want, _ := os.ReadFile(filepath.Join(plain, name))
		for at := 0; at < max(len(got), len(want)); at += pageSize {
			if !bytes.Equal(maskedPage(w.last.Major(), name, got, at), maskedPage(w.last.Major(), name, want, at)) {
				w.t.Fatalf("page %d of %s differs from the plain backup's (%d and %d bytes)", at/pageSize, name, len(got), len(want))
			}
		}
	}
	if control, _ := wal.ReadControl(restored); control.Checksums {
		w.run("pg_checksums", "--check", restored)
	}
	r, p := w.start(restored), w.start(plain)
	defer r.Kill()
	defer p.Kill()
	const wronglyVisible = `SELECT string_agg(relname, ' ') FROM pg_class c WHERE relkind IN ('r', 't') AND relpersistence = 'p'
		AND (EXISTS (SELECT FROM pg_visibility(c.oid) WHERE all_visible AND NOT pd_all_visible) OR EXISTS (SELECT FROM pg_check_frozen(c.oid)))`
	if tables := r.sql(wronglyVisible); tables != "" {
		w.t.Fatalf("the visibility map of %s is wrong", tables)
	}
	const tables = "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class WHERE relname ~ '^t\\d?$' AND relpersistence = 'p'"
	equal(w.t, "tables", r.sql(tables), p.sql(tables))
	for table := range strings.FieldsSeq(r.sql(tables)) {
		rows := "SELECT md5(string_agg(x::text, ' ' ORDER BY id)) FROM " + table + " x"
		equal(w.t, "rows of "+table, r.sql(rows), p.sql(rows))
		// A record covers the next 32 values, so two copies may be that far apart.
		next := "SELECT nextval(pg_get_serial_sequence('" + table + "', 'id'))"
		got, want := r.sql(next), p.sql(next)
		equal(w.t, "sequence of "+table+" at "+got+" and "+want, r.sql("SELECT abs("+got+" - "+want+") <= 32 AND "+got+" > coalesce(max(id), 0) FROM "+table), "t")
	}
}

// maskedPage returns a page without what wal_consistency_checking ignores. It knows heaps, B-trees and GIN.
func maskedPage(major int, name string, file []byte, at int) []byte {
	page := make([]byte, pageSize)
	copy(page, file[min(at, len(file)):])
	if base := filepath.Base(name); base == "PG_VERSION" || base == "pg_filenode.map" {
		return page
	}
	clearBits := func(at int, bits uint16) { native.PutUint16(page[at:], native.Uint16(page[at:])&^bits) }
	const header, sequenceMagic = 24, 0x1717
	lower, upper, special := int(native.Uint16(page[12:])), int(native.Uint16(page[14:])), int(native.Uint16(page[16:]))
	isHeap, isBTree := special == pageSize, special == pageSize-16
	neverLogged := native.Uint64(page) == 0 && lower == header && isHeap
	if upper == 0 || neverLogged || !isHeap && native.Uint32(page[special:]) == sequenceMagic {
		return make([]byte, pageSize)
	}
	clear(page[:10])    // LSN and checksum
	clearBits(10, 0x07) // hints in pd_flags
	clear(page[20:header])
	if isHeap || isBTree || lower > header {
		clear(page[lower:upper])
	}
	switch {
	case isHeap:
		for item := header; item < lower; item += 4 {
			id := native.Uint32(page[item:])
			start, end := int(id&0x7FFF), int(id&0x7FFF+id>>17)
			if id>>15&3 != 1 {
				continue
			}
			const infomask, frozen = 20, 0x0300
			if native.Uint16(page[start+infomask:])&frozen == frozen {
				clearBits(start+infomask, 0x0C00)
			} else {
				clearBits(start+infomask, 0xFFF0)
			}
			clear(page[start+8 : start+12]) // the command ID
			clear(page[end : (end+7)&^7])
		}
	case isBTree:
		const flags, leaf, deleted, splitEnd, hasGarbage = pageSize - 4, 0x01, 0x04, 0x20, 0x40
		if major < 14 && native.Uint16(page[flags:])&deleted != 0 { // only replay empties it there
			clear(page[12:16])
			clear(page[header:])
			return page
		}
		for item := header; item < lower && native.Uint16(page[flags:])&leaf != 0; item += 4 {
			native.PutUint32(page[item:], native.Uint32(page[item:])&^(3<<15)) // marks of dead entries
		}
		clearBits(flags, splitEnd|hasGarbage)
		clear(page[pageSize-2:]) // the vacuum cycle
	default:
		const flags, deleted = pageSize - 2, 0x04
		if native.Uint16(page[flags:])&deleted != 0 {
			clear(page[12:flags])
		}
	}
	return page
}
