package sqlite

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	sqlitedriver "github.com/holdfast-db/holdfast/internal/lab/driver/sqlite"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// Deadlines, before scaling.
const (
	stepDeadline  = time.Minute
	deadlinePerMB = 300 * time.Millisecond
)

// tool is what differs between plain Litestream and `holdfast sqlite`.
type tool interface {
	// replicate and follow start the node's process.
	replicate(ctx context.Context, n *node) error
	follow(ctx context.Context, n *node) error
	// promote turns a follower into a replicating primary.
	promote(ctx context.Context, n *node) (setup.Recovery, error)
	restore(ctx context.Context, n *node) error
	// metrics adds the tool's own measurements.
	metrics(ctx context.Context, into map[string]float64) error
}

// replicated is a database that is replicated to a bucket, and a second host that takes
// over. Each Prepare starts from an empty bucket and a new database.
type replicated struct {
	tool        tool
	follows     bool   // the second host keeps a standby
	synchronous string // FULL if empty

	env            setup.Env
	tuning         setup.Tuning
	s3             *s3.Server
	primary, spare *node
	generation     int // names the prefix in the bucket
	baseline       setup.BucketUsage
	standbyReady   time.Duration
	restoreFailed  error
}

func newReplicated(newTool func(*replicated) tool, follows bool) *replicated {
	r := &replicated{follows: follows}
	r.tool = newTool(r)
	return r
}

func (r *replicated) Deploy(ctx context.Context, env setup.Env) (err error) {
	r.env, r.primary, r.spare = env, newNode(env, env.Hosts[0]), newNode(env, env.Archive.Spare)
	r.primary.Synchronous, r.spare.Synchronous = r.synchronous, r.synchronous
	if r.s3, err = s3.Start(ctx, env.Archive.Bucket, env.Log(env.Archive.Bucket.Name())); err != nil {
		return fmt.Errorf("start the S3 server: %w", err)
	}
	return r.Stop(ctx)
}

// Start leaves the work to Prepare.
func (*replicated) Start(context.Context) error { return nil }

// Stop also discards the data, because the bucket may be in memory.
func (r *replicated) Stop(ctx context.Context) error {
	err := r.spare.reset(ctx, r.s3)
	err = errors.Join(err, r.primary.reset(ctx, r.s3))
	return errors.Join(err, r.s3.Clear(ctx))
}

func (r *replicated) Tune(t setup.Tuning)      { r.tuning = t }
func (r *replicated) Primary() place.Host      { return r.primary.Host }
func (r *replicated) Endpoint() setup.Endpoint { return r.primary.Endpoint() }

// Standbys is empty: no commit waits for a follower.
func (*replicated) Standbys() []place.Host { return nil }

// Promise has no bound, because the interval limits when an upload starts but not when it ends.
func (*replicated) Promise(f setup.Fault) setup.Bound {
	if f == setup.BucketOutage {
		return setup.Bound{Lose: result.LoseNothing}
	}
	return setup.Bound{Lose: result.LoseUnbounded}
}

func (r *replicated) Versions(ctx context.Context) (map[string]string, error) {
	v, err := r.primary.Versions(ctx)
	if err != nil {
		return nil, err
	}
	v["versitygw"] = r.s3.Version
	v["litestream"] = litestreamProgram.ModuleVersion()
	if v["litestream"] == "" {
		v["litestream"], err = setup.Shell(ctx, r.primary.Host, `"$1" version`, r.primary.litestream)
	}
	return v, err
}

func (r *replicated) prefix() string { return fmt.Sprintf("replica-%d", r.generation) }
func (r *replicated) url() string    { return s3.URL + "/" + r.prefix() }

// within limits a step that may copy the whole database.
func (r *replicated) within(ctx context.Context) (context.Context, context.CancelFunc) {
	return r.env.Within(ctx, stepDeadline+10*r.tuning.Interval+time.Duration(r.tuning.SizeMB)*deadlinePerMB)
}

// await polls until done returns true, and fails early if a node's process exits.
func (r *replicated) await(ctx context.Context, what string, done func(context.Context) (bool, error)) error {
	ctx, cancel := r.within(ctx)
	defer cancel()
	var exited error
	err := setup.UntilSlowly(ctx, what, func() (bool, error) {
		exited = errors.Join(r.primary.exited(), r.spare.exited())
		ok, err := done(ctx)
		return ok || exited != nil, err
	})
	return cmp.Or(exited, err)
}

func (r *replicated) Prepare(ctx context.Context, table string) (err error) {
	if err := r.Stop(ctx); err != nil {
		return err
	}
	if err := r.s3.Delay(ctx, r.tuning.BucketDelay); err != nil {
		return err
	}
	r.generation++
	r.primary.SizeMB = r.tuning.SizeMB
	if err := r.primary.Prepare(ctx, table); err != nil {
		return err
	}
	r.env.Trace("the database is created")
	if err := r.tool.replicate(ctx, r.primary); err != nil {
		return err
	}
	if err := r.awaitReplica(ctx); err != nil {
		return err
	}
	r.env.Trace("the bucket has the database")
	if err := r.startStandby(ctx); err != nil {
		return err
	}
	if err := r.awaitCompaction(ctx); err != nil {
		return err
	}
	r.baseline.Requests, err = r.s3.Requests(ctx)
	r.baseline.Since = time.Now()
	return err
}

// startStandby returns when the standby, if the setup has one, has a commit made after its start.
func (r *replicated) startStandby(ctx context.Context) error {
	if !r.follows {
		return nil
	}
	began := time.Now()
	if err := r.tool.follow(ctx, r.spare); err != nil {
		return err
	}
	err := r.awaitStandby(ctx)
	r.standbyReady = time.Since(began)
	r.env.Trace("waited %s for the standby", r.standbyReady.Round(time.Millisecond))
	return err
}

// awaitStandby returns when the standby's file has every commit so far.
func (r *replicated) awaitStandby(ctx context.Context) error {
	want, err := r.mark(ctx)
	if err != nil {
		return err
	}
	return r.await(ctx, "the standby has caught up", func(ctx context.Context) (bool, error) {
		have, err := r.spare.do(ctx, sqlitedriver.OpMarker)
		return have.Value >= want, err
	})
}

// mark commits a new marker on the primary. Litestream may hold the write lock during a snapshot.
func (r *replicated) mark(ctx context.Context) (marker uint64, err error) {
	err = r.await(ctx, "the primary accepts a write", func(ctx context.Context) (bool, error) {
		reply, err := r.primary.do(ctx, sqlitedriver.OpMark)
		marker = reply.Value
		return err == nil, err
	})
	return marker, err
}

func (r *replicated) Survivors(ctx context.Context, table string, sink func(setup.Scan, uint64)) error {
	if r.restoreFailed != nil {
		return r.restoreFailed
	}
	return r.primary.Survivors(ctx, table, sink)
}

// Recover moves to the second host, whether or not the first one's disk survived.
func (r *replicated) Recover(ctx context.Context) (rec setup.Recovery, err error) {
	r.primary.proc = nil
	if r.follows {
		rec, err = r.promote(ctx)
	} else {
		rec, err = r.restoreAndReplicate(ctx)
	}
	rec.Operator = true
	if err == nil {
		rec.Done = time.Now()
		rec.Promoted = rec.Done
	}
	return rec, err
}

func (r *replicated) promote(ctx context.Context) (setup.Recovery, error) {
	ctx, cancel := r.within(ctx)
	defer cancel()
	began := time.Now()
	rec, err := r.tool.promote(ctx, r.spare)
	if err != nil {
		return rec, err
	}
	rec.Metrics = map[string]float64{"promotion_ms": timemath.Millis(time.Since(began)), "standby_ready_ms": timemath.Millis(r.standbyReady)}
	r.primary, r.spare = r.spare, r.primary
	return rec, nil
}

func (r *replicated) restoreAndReplicate(ctx context.Context) (setup.Recovery, error) {
	took, err := r.Restore(ctx)
	if err != nil {
		return setup.Recovery{}, err
	}
	r.generation++
	err = r.tool.replicate(ctx, r.primary)
	return setup.Recovery{
		How:     "the database was restored on a spare host and replicates to a new path",
		Metrics: map[string]float64{"restore_ms": timemath.Millis(took)},
		Events:  []setup.Event{{Kind: result.EventPromoted, What: "the restored database became the primary", At: time.Now()}},
	}, err
}

// Rejoin makes the former primary the second host, with an empty directory.
func (r *replicated) Rejoin(ctx context.Context) (setup.Recovery, error) {
	if err := setup.PowerOn(ctx, r.spare.Host); err != nil {
		return setup.Recovery{}, err
	}
	if err := r.spare.reset(ctx, r.s3); err != nil {
		return setup.Recovery{}, err
	}
	err := r.awaitReplica(ctx)
	if err == nil {
		err = r.startStandby(ctx)
	}
	if err != nil {
		return setup.Recovery{}, fmt.Errorf("%w: %w", setup.ErrNotWhole, err)
	}
	return setup.Recovery{Operator: true, How: "the former primary was powered on and became the second host", Done: time.Now()}, nil
}

func (r *replicated) Metrics(ctx context.Context) (map[string]float64, error) {
	used, err := r.Usage(ctx)
	if err != nil {
		return nil, err
	}
	m := map[string]float64{"requests_per_min": float64(used.Requests) / time.Since(used.Since).Minutes()}
	return m, r.tool.metrics(ctx, m)
}

// withStandby is a replicated setup that follows.
type withStandby struct{ *replicated }

func (s withStandby) WatchStandby(ctx context.Context, table string, d time.Duration, seed uint64, report func(setup.StandbyRead)) error {
	replies, out := io.Pipe()
	defer func() { _ = replies.Close() }()
	go func() {
		_ = out.CloseWithError(s.spare.run(ctx, sqlitedriver.Request{Op: sqlitedriver.OpWatch, Table: table, Seconds: d.Seconds(), Seed: seed}, out))
	}()
	for dec := json.NewDecoder(replies); ; {
		var r sqlitedriver.Reply
		if err := dec.Decode(&r); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		report(setup.StandbyRead{Newest: r.Value, Err: replyError(r)})
	}
}
