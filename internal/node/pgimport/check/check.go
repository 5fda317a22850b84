// Package check decides whether an import can start. It changes neither the source nor the cluster.
// facts.go reads both servers, obstacles.go and notes.go judge the facts, and rehearsal.go tries the copy.
// To add an obstacle, begin at judge in obstacles.go.
package check

import (
	"context"
	"errors"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/transfer"
)

// Result is the report, and what an import that starts from it must store.
type Result struct {
	Report report.Report

	Identity    string
	ClosedLimit int
	KeptSalts   map[string]string
}

// Prober asks every data member whether it meets the needs, and returns the answers by name.
type Prober func(context.Context, Needs) map[string]MemberFacts

// Run gathers the facts, judges them and, if they show no obstacle, rehearses the copy. An error means that the answer is unknown.
func Run(ctx context.Context, h *connect.Member, spec state.Spec, probe Prober, setStep func(string)) (Result, error) {
	src, err := h.OpenSource(ctx, spec.Source, "holdfast_import_check")
	if err != nil {
		return Result{}, err
	}
	defer src.Close()
	src.Excluded = spec.ExcludeSchemas
	f, err := gather(ctx, h, src, spec, probe)
	if e, ok := errors.AsType[*report.ObstacleError](err); ok {
		r := report.Report{Source: spec.Source.String(), Database: spec.Database, Bytes: f.source.Bytes, Obstacles: []report.Obstacle{e.Obstacle}, Notes: []string{}}
		return Result{Report: r}, nil
	} else if err != nil {
		return Result{}, err
	}
	r := judge(spec, f)
	if len(r.Obstacles) > 0 {
		if f.connectErr == nil {
			r.Notes = append(r.Notes, "The copy is rehearsed once these obstacles are gone, which may show more.")
		}
		return Result{Report: r}, nil
	}
	t := &transfer.Transfer{Spec: spec, Source: src, Dir: h.RehearsalDir(), Sample: f.source.Bytes > wholeBytes, SetStep: setStep}
	err = rehearseOnScratch(ctx, h, t, &r)
	return Result{Report: r, Identity: f.identity, ClosedLimit: closedLimit(spec, f), KeptSalts: f.roleSets.KeptSalts()}, err
}
