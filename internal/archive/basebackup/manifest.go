package basebackup

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"time"
	"unicode/utf8"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// manifestEntry has the checksum of the bytes of a file that were read.
type manifestEntry struct {
	file *datafiles.File
	read int64
	crc  uint32
}

// writeManifest writes version 1 of PostgreSQL's backup manifest, which every pg_verifybackup reads.
// A file that was not read whole has only its size. h is the history of the backup's end.
func writeManifest(w io.Writer, entries []manifestEntry, b archive.Info, h xlog.History) error {
	sum := sha256.New()
	out := bufio.NewWriterSize(io.MultiWriter(w, sum), 64<<10)
	fmt.Fprint(out, "{ \"PostgreSQL-Backup-Manifest-Version\": 1,\n\"Files\": [")
	separator := "\n"
	for _, e := range entries {
		if !e.file.Dir {
			_, _ = out.WriteString(separator) // Flush reports the error
			e.write(out)
			separator = ",\n"
		}
	}
	fmt.Fprint(out, "\n],\n\"WAL-Ranges\": [")
	separator = "\n"
	for _, branch := range h {
		if t := branch.Timeline; t >= b.Timeline {
			fmt.Fprintf(out, `%s{ "Timeline": %d, "Start-LSN": "%s", "End-LSN": "%s" }`, separator, t, max(b.BeginLSN, xlog.LSN(branch.Fork)), min(b.EndLSN, h.End(t)))
			separator = ",\n"
		}
	}
	fmt.Fprint(out, "\n],\n")
	if err := out.Flush(); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "\"Manifest-Checksum\": \"%x\"}\n", sum.Sum(nil))
	return err
}

func (e manifestEntry) write(out *bufio.Writer) {
	if name := e.file.InDataDir(); utf8.ValidString(name) {
		quoted, _ := json.Marshal(name) // a string always can be
		fmt.Fprintf(out, `{ "Path": %s`, quoted)
	} else {
		fmt.Fprintf(out, `{ "Encoded-Path": "%x"`, name)
	}
	fmt.Fprintf(out, `, "Size": %d, "Last-Modified": "%s GMT"`, e.file.Size, time.Unix(e.file.Modified, 0).UTC().Format(time.DateTime))
	if e.read == e.file.Size {
		fmt.Fprintf(out, `, "Checksum-Algorithm": "CRC32C", "Checksum": "%x"`, binary.NativeEndian.AppendUint32(nil, e.crc))
	}
	fmt.Fprint(out, " }")
}
