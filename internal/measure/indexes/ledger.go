package indexes

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// format is that of a Ledger's file.
const format = 1

// A Ledger keeps one member's Usage in a file. Without the file, counting starts again. It is safe for concurrent use.
type Ledger struct {
	file statefile.File[ledgerFile]
	log  *slog.Logger
	// members returns a text that changes when a member leaves, and takes its record along.
	members func() string

	mu        sync.Mutex
	databases map[string]Usage // nil until the file has been read
}

type ledgerFile struct {
	Format    int              `json:"format"`
	Databases map[string]Usage `json:"databases"`
}

// NewLedger reads nothing yet. The text of members must change whenever the cluster's members do.
func NewLedger(path string, members func() string, log *slog.Logger) *Ledger {
	return &Ledger{file: statefile.File[ledgerFile]{Path: path, Format: format}, members: members, log: log}
}

// load reads the file once. The caller holds l.mu.
func (l *Ledger) load() {
	if l.databases == nil {
		l.databases = map[string]Usage{}
		maps.Copy(l.databases, l.file.Restore(l.log).Databases)
	}
}

// record adds a reading. It takes that under the lock, so that readings are added in their order.
func (l *Ledger) record(ctx context.Context, c *pgx.Conn, database string) (Usage, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.load()
	r, err := readCounters(ctx, c)
	if err != nil {
		return Usage{}, err
	}
	r.Members = l.members()
	l.databases[database] = l.databases[database].after(r)
	return l.databases[database], nil
}

// save forgets all databases but these, and writes the file.
func (l *Ledger) save(databases []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.load()
	maps.DeleteFunc(l.databases, func(name string, _ Usage) bool { return !slices.Contains(databases, name) })
	l.file.Keep(ledgerFile{format, l.databases}, l.log)
}
