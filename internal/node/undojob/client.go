package undojob

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// Job is the command's side.
type Job struct {
	Agent    admin.Client
	Progress func(archiveapi.Progress)
	Warn     func(text string)
	Review   io.Writer // needed with Order.Review

	conn   io.ReadWriteCloser
	events *json.Decoder
}

// holders returns the members that may hold the copies. The primary comes last.
func holders(s api.Status) (nodes []string) {
	for _, m := range s.Members {
		if m.Answers && m.Postgres != "" && m.Node != s.Primary && m.State == api.StateStreaming {
			nodes = append(nodes, m.Node)
		}
	}
	if i := slices.Index(nodes, s.Asked); i > 0 {
		nodes[0], nodes[i] = nodes[i], nodes[0]
	}
	return append(nodes, s.Primary)
}

// Prepare returns the plan of the first member that has the disk space. The caller must call Close.
func (j *Job) Prepare(ctx context.Context, o Order) (plan Plan, err error) {
	s, err := j.Agent.Status(ctx)
	if err != nil {
		return plan, err
	}
	if !s.Open {
		return plan, &admin.RefusedError{Reason: "the cluster accepts no writes: check `holdfast status`, and run the command again"}
	}
	o.Version = version
	nodes := holders(s)
	for i, node := range nodes {
		j.conn, err = j.Agent.Tunnel(ctx, cluster.NodeID(node), api.ServiceUndo)
		if err == nil {
			j.events = json.NewDecoder(j.conn)
			plan, err = j.exchange(ctx, o)
		}
		failed, _ := errors.AsType[*Error](err)
		tryNext := j.conn == nil || failed != nil && failed.Kind == api.FailureNoSpace
		if !tryNext || i == len(nodes)-1 || ctx.Err() != nil {
			break
		}
		j.Warn(fmt.Sprintf("%s cannot hold the copy (%v), so %s is next", node, err, nodes[i+1]))
		j.Close()
	}
	return plan, err
}

// Apply carries the plan out. With an error, the plan may say why.
func (j *Job) Apply(ctx context.Context) (Plan, error) { return j.exchange(ctx, true) }

// stopTimeout is how long a worker may take to end.
const stopTimeout = 45 * time.Second

// exchange sends a message, and waits for the next plan. After an interruption it still waits, so that the outcome is known.
func (j *Job) exchange(ctx context.Context, message any) (Plan, error) {
	conn := j.conn
	if err := json.NewEncoder(conn).Encode(message); err != nil {
		return Plan{}, fmt.Errorf("reach the member that holds the copy: %w: run the command again", err)
	}
	defer context.AfterFunc(ctx, func() { stop(conn) })()
	for {
		var e event
		if err := j.events.Decode(&e); err != nil {
			return Plan{}, fmt.Errorf("the connection to the member that holds the copy broke (%w): see `holdfast status`, and run the command again", err)
		}
		switch {
		case e.Progress != nil:
			j.Progress(*e.Progress)
		case e.Review != nil:
			if _, err := j.Review.Write(e.Review); err != nil {
				return Plan{}, fmt.Errorf("write the SQL: %w", err)
			}
		case e.Error != nil:
			return *cmp.Or(e.Outcome, &Plan{}), e.Error
		case e.Question != nil || e.Outcome != nil:
			return *cmp.Or(e.Question, e.Outcome), nil
		}
	}
}

func stop(conn io.ReadWriteCloser) {
	_, _ = io.WriteString(conn, "false\n") // a broken connection ends the worker too
	time.AfterFunc(stopTimeout, func() { _ = conn.Close() })
}

// Close waits until the worker has removed its copies, so that the next command can begin.
func (j *Job) Close() {
	if j.conn != nil {
		stop(j.conn)
		_, _ = io.Copy(io.Discard, j.conn)
		_ = j.conn.Close()
	}
	j.conn = nil
}
