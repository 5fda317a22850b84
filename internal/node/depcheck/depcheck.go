// Package depcheck checks that this host has the collations, extensions and libraries that its
// databases depend on.
package depcheck

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/postgres/extension"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

const (
	// A library's version changes only with a start of Postgres, but an index can be created at
	// any time. Scans are this far apart, or further if they would take over 5 % of the time.
	scanInterval = 20 * time.Second
	scanTimeout  = time.Minute
	// retryInterval applies after a failed scan, and to asking the primary while it differs.
	retryInterval = 2 * time.Second
	// askTimeout bounds the wait for the primary's status.
	askTimeout = 700 * time.Millisecond
	// maxNames keeps the status small.
	maxNames = 10
)

// Watcher compares this member's collation versions with the catalog's and the primary's.
// The same scan finds the extensions, dictionaries and preloaded libraries that it lacks.
type Watcher struct {
	proc   *process.Process
	obs    *observe.Observations
	client *transport.Client
	inst   *instance.Instance

	own        atomic.Pointer[[]collation.Use]
	unlogged   atomic.Pointer[[]string]
	invalid    atomic.Pointer[[]string]
	extensions atomic.Pointer[description.Extensions]

	// Used only by Run.
	primary  []collation.Use
	lacking  []extension.Lack
	preload  string
	noLocale string
	scanned  int // the postmaster's PID
	nextScan time.Time
	asked    cluster.NodeID
	nextAsk  time.Time

	packagesChanged time.Time
}

// New returns a Watcher. inst is nil on a witness.
func New(p *process.Process, obs *observe.Observations, client *transport.Client, inst *instance.Instance) *Watcher {
	return &Watcher{proc: p, obs: obs, client: client, inst: inst}
}

// Uses returns the collations that the last scan found. It never waits for I/O.
func (w *Watcher) Uses() []collation.Use {
	if own := w.own.Load(); own != nil {
		return *own
	}
	return nil
}

// Unlogged returns the first unlogged tables that the last scan found, except the disposable ones.
func (w *Watcher) Unlogged() []string {
	if tables := w.unlogged.Load(); tables != nil {
		return *tables
	}
	return nil
}

// InvalidIndexes returns the first that the last scan found. A standby finds none.
func (w *Watcher) InvalidIndexes() []string {
	if names := w.invalid.Load(); names != nil {
		return *names
	}
	return nil
}

// Run scans and sets the alarms until ctx ends. On a witness it returns at once.
func (w *Watcher) Run(ctx context.Context) {
	if w.inst == nil {
		return
	}
	w.noteExtensions(nil, nil) // the packages are known before Postgres runs
	for pulse.Sleep(ctx, time.Second) {
		if pid := w.inst.ServerPID(); pid != 0 && (pid != w.scanned || time.Now().After(w.nextScan)) {
			w.scan(ctx, pid)
		}
		own, primary := w.Uses(), w.obs.Latest().ClusterState.Primary.Node
		if primary == w.proc.Self {
			w.primary = own
		} else if len(own) > 0 && primary != "" && (primary != w.asked || time.Now().After(w.nextAsk)) {
			w.ask(ctx, primary)
		}
		problem, text := judgeCollations(own, w.primary)
		lack, lackText := judgeExtensions(w.lacking)
		incompatible := cmp.Or(w.noLocale, problem, lack, w.preload)
		w.inst.ReportDependencies(cmp.Or(incompatible, w.proc.Alarms.Active()[alarm.LoginsFail]), incompatible != "")
		w.proc.Alarms.Set(alarm.PreloadFails, w.preload)
		w.proc.Alarms.Set(alarm.LocaleMissing, w.noLocale)
		w.proc.Alarms.Set(alarm.CollationVersion, text)
		w.proc.Alarms.Set(alarm.ExtensionMissing, lackText)
	}
}

// scan adds to the last result if it fails, so that a restart ends no alarm.
func (w *Watcher) scan(ctx context.Context, pid int) {
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	began := time.Now()
	found, err := w.inst.Dependencies(ctx)
	uses, pause := found.Collations, scanInterval
	if err != nil {
		w.proc.Log.Debug("cannot read the collation versions and extensions", "error", err)
		uses, pause = append(uses, w.Uses()...), retryInterval
		found.Extensions = append(found.Extensions, w.Extensions().InUse...)
		found.Locales = append(found.Locales, w.Extensions().Locales...)
		found.Preload, found.NoLocale = cmp.Or(found.Preload, w.preload), cmp.Or(found.NoLocale, w.noLocale)
		for _, l := range w.lacking {
			if !slices.Contains(found.Lacking, l) {
				found.Lacking = append(found.Lacking, l)
			}
		}
	}
	if err == nil {
		w.unlogged.Store(new(found.Unlogged[:min(len(found.Unlogged), maxNames)]))
		w.invalid.Store(new(found.InvalidIndexes[:min(len(found.InvalidIndexes), maxNames)]))
	}
	w.noteExtensions(found.Extensions, found.Locales)
	w.lacking, w.preload, w.noLocale = found.Lacking, found.Preload, found.NoLocale
	if len(w.lacking) > 0 || w.preload != "" || w.noLocale != "" { // somebody is waiting for the alarm to end
		pause = retryInterval
	}
	w.own.Store(new(collation.Distinct(uses)))
	w.scanned, w.nextScan, w.nextAsk = pid, time.Now().Add(max(pause, 20*time.Since(began))), time.Time{}
}

func (w *Watcher) ask(ctx context.Context, primary cluster.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var l api.Local
	err := w.client.Post(ctx, primary, transport.PathStatus, struct{}{}, &l)
	if err == nil {
		w.primary = l.Collations
	}
	w.asked, w.nextAsk = primary, time.Now().Add(scanInterval)
	if _, _, differs := collation.Differs(w.Uses(), w.primary); differs || err != nil {
		w.nextAsk = time.Now().Add(retryInterval)
	}
}

// judgeCollations returns what keeps a member from replacing the primary, and the alarm's text.
func judgeCollations(own, primary []collation.Use) (problem, alarmText string) {
	if u, want, found := collation.Differs(own, primary); found {
		problem = fmt.Sprintf("it sorts text differently: %s has version %s here, and %s on the primary", u, u.Actual, want)
		if u.Actual == collation.Unavailable {
			problem = fmt.Sprintf("%s is unavailable here", u)
		}
		return problem, "indexes can give wrong results on this member, because " + problem + ". Install the primary's locales, C library and ICU, and restart Postgres"
	}
	if i := slices.IndexFunc(own, collation.Use.Mismatch); i >= 0 {
		u := own[i]
		refresh := "ALTER COLLATION " + u.Name + " REFRESH VERSION"
		if u.OID == collation.DefaultOID {
			refresh = "ALTER DATABASE " + pgx.Identifier{u.Database}.Sanitize() + " REFRESH COLLATION VERSION"
		}
		if u.Actual == collation.Unavailable {
			return "", fmt.Sprintf("%s is unavailable: install its locale, and restart Postgres", u)
		}
		return "", fmt.Sprintf("indexes can miss rows and admit duplicates: %s has version %s, and they were built with %s. In that database, run REINDEX DATABASE %s, and then %s",
			u, u.Actual, u.Recorded, pgx.Identifier{u.Database}.Sanitize(), refresh)
	}
	return "", ""
}

// judgeExtensions is judgeCollations for extensions. It names each one once.
func judgeExtensions(lacking []extension.Lack) (problem, alarmText string) {
	var list []string
	for i, l := range lacking {
		if !slices.ContainsFunc(lacking[:i], func(o extension.Lack) bool { return o.Name == l.Name && o.Dictionary == l.Dictionary }) {
			list = append(list, l.String())
		}
	}
	if len(list) == 0 {
		return "", ""
	}
	return "it lacks the files of " + list[0], "this member lacks the files of " + strings.Join(list, ", and ") +
		". Install the same packages on every member, as with `holdfast cluster deploy --extension` or a new image"
}
