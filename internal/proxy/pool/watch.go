package pool

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// catalogLife is how long a catalog is believed while the database's functions stay the same. A new
// view, default or policy can call a function too.
const catalogLife = 10 * time.Second

// catalogWatch keeps a group's catalog current.
type catalogWatch struct {
	current atomic.Pointer[catalog] // changes only with its content; set by the first login
	cache   *catalogCache

	mu      sync.Mutex // held for a check
	checked snapshot   // what current agrees with

	failed   version // what the group could not read
	failedAt time.Time
}

// snapshot is a result of checkSQL.
type snapshot struct {
	began     time.Time
	functions string
	lockers   []string // the process IDs with an advisory lock
}

// version changes with any function, and with any DDL through the pool.
type version struct {
	functions string
	ddl       int64
}

// checkSQL returns a value that changes with any function, and the sessions that hold an advisory lock.
// It names its operators, so that one role's cannot change what the others are told.
const checkSQL = `SELECT (SELECT pg_catalog.sum(pg_catalog.hashtext(xmin::pg_catalog.text)) FROM pg_catalog.pg_proc WHERE oid OPERATOR(pg_catalog.>=) 16384),
	(SELECT pg_catalog.string_agg(pid::pg_catalog.text, ' ') FROM pg_catalog.pg_lock_status() WHERE locktype OPERATOR(pg_catalog.=) 'advisory')`

// load reads the catalog with a new backend, unless it is recent.
func (w *catalogWatch) load(b *backend) {
	old, latest := w.current.Load(), w.cache.latest.Load()
	switch {
	case b.group.pool.o.Shared:
		w.current.CompareAndSwap(nil, &catalog{})
	case latest == nil || w.cache.isStale():
		w.check(b, b.login.began)
	default:
		w.current.CompareAndSwap(old, latest)
	}
}

// check returns the catalog as it was at some moment after since, and whether b then held an advisory
// lock. It asks b, unless a backend of any role has been asked meanwhile. So one query serves many changes of clients.
func (w *catalogWatch) check(b *backend, since time.Time) (_ *catalog, holdsLock bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.checked.began.After(since) {
		found, err := w.cache.snapshotAfter(b, since)
		if err != nil {
			w.current.CompareAndSwap(nil, &catalog{anywhere: true})
			return w.current.Load(), true
		}
		if !w.reload(b, found.functions) {
			return w.current.Load(), true
		}
		w.checked = *found
	}
	return w.current.Load(), slices.Contains(w.checked.lockers, strconv.Itoa(int(b.key.ProcessID)))
}

// reload reports false if the backend has failed. A catalog that the role cannot read may contain anything.
func (w *catalogWatch) reload(b *backend, functions string) bool {
	attempt := version{functions, w.cache.ddl.Load()}
	if attempt == w.failed && time.Since(w.failedAt) < catalogLife {
		return true
	}
	next, err := w.cache.get(b, functions)
	old := w.current.Load()
	switch {
	case err == nil:
		w.current.Store(next)
	case b.dead.Load() && old != nil:
		return false
	default:
		w.failed, w.failedAt = attempt, time.Now()
		next = &catalog{anywhere: true, names: cmp.Or(old, &catalog{}).names}
		if !next.equal(old) {
			w.current.Store(next)
		}
	}
	return true
}

func (c *catalog) equal(other *catalog) bool {
	return other != nil && c.anywhere == other.anywhere && maps.Equal(c.stateful, other.stateful) && slices.Equal(c.names, other.names)
}

// catalogCache has the catalog of one database for all of its roles.
type catalogCache struct {
	latest atomic.Pointer[catalog] // changes only with its content
	loaded atomic.Int64            // when it was read; 0 after DDL that may have changed it
	ddl    atomic.Int64            // counts the transactions with any DDL

	checked atomic.Pointer[snapshot] // a recent one, or nil

	// pool.mu guards these.
	groups int
	used   time.Time // by the last group that is gone

	mu        sync.Mutex // held for a read
	functions string     // see checkSQL
	stored    storedExpressions
	digest    uint64 // of the definitions behind latest
}

func (k *catalogCache) isStale() bool { return time.Since(time.Unix(0, k.loaded.Load())) > catalogLife }

// snapshotAfter returns a snapshot that began after since, and takes it with b if there is none.
func (k *catalogCache) snapshotAfter(b *backend, since time.Time) (*snapshot, error) {
	if last := k.checked.Load(); last != nil && last.began.After(since) {
		return last, nil
	}
	began := time.Now()
	r := b.query(checkSQL)[0]
	if r.err != nil {
		return nil, fmt.Errorf("check the functions and advisory locks: %w", r.err)
	}
	found := &snapshot{began, r.rows[0][0], strings.Fields(r.rows[0][1])}
	k.checked.Store(found)
	return found, nil
}

// noteDDL records a transaction with DDL. mayDefine is what its text suggested, judged by that catalog.
func (k *catalogCache) noteDDL(mayDefine bool, judgedBy *catalog) {
	k.ddl.Add(1)
	if mayDefine || judgedBy != k.latest.Load() {
		k.loaded.Store(0)
	}
}

// get returns a recent catalog that has these functions, and reads it with b if there is none.
func (k *catalogCache) get(b *backend, functions string) (*catalog, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	old := k.latest.Load()
	if old != nil && functions == k.functions && !k.isStale() {
		return old, nil
	}
	k.loaded.Store(time.Now().UnixNano())
	ddl := k.ddl.Load()
	next, err := k.read(b)
	if err != nil {
		k.loaded.Store(0)
		return nil, err
	}
	k.functions = functions
	if next.equal(old) {
		return old, nil
	}
	k.latest.Store(next)
	if k.ddl.Load() != ddl { // that DDL was judged by the old catalog
		k.loaded.Store(0)
	}
	return next, nil
}

// read sets search_path, so that one role's operators cannot change what the others are told.
func (k *catalogCache) read(b *backend) (*catalog, error) {
	const setUp = "SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL lock_timeout = 100; SET LOCAL jit = off; SET LOCAL max_parallel_workers_per_gather = 0; "
	r := b.query(setUp+catalogSQL, setUp+k.stored.sql())
	code, stored := r[0], r[1]
	if err := cmp.Or(code.err, stored.err); err != nil {
		return nil, fmt.Errorf("read the catalog: %w", err)
	}
	k.stored = k.stored.updated(stored.rows)
	var definitions []definition
	for _, row := range code.rows {
		definitions = append(definitions, definition{unhex(row[0]), unhex(row[1]), unhex(row[2])})
	}
	for _, calls := range k.stored {
		definitions = append(definitions, calls...)
	}
	digest := digestOf(definitions)
	if old := k.latest.Load(); old != nil && digest == k.digest { // judging them takes longer than reading them
		return old, nil
	}
	k.digest = digest
	return newCatalog(definitions), nil
}

var digestSeed = maphash.MakeSeed()

// digestOf does not depend on the order.
func digestOf(definitions []definition) (sum uint64) {
	for _, d := range definitions {
		sum += maphash.Comparable(digestSeed, d)
	}
	return sum
}
