//go:build linux

package pgimport

import (
	"context"
	"errors"
)

// checkResult is the report, and what an import that starts from it must store.
type checkResult struct {
	report Report

	identity    string
	closedLimit int
	keptSalts   map[string]string
}

// prober asks every data member whether it meets the needs, and returns the answers by name.
type prober func(context.Context, Needs) map[string]MemberFacts

// examine changes neither the source nor the cluster. An error means that the answer is unknown.
func examine(ctx context.Context, h *member, spec Spec, probe prober, setStep func(string)) (checkResult, error) {
	src, err := h.openSource(ctx, spec.Source, "holdfast_import_check")
	if err != nil {
		return checkResult{}, err
	}
	defer src.close()
	src.excluded = spec.ExcludeSchemas
	f, err := gather(ctx, h, src, spec, probe)
	if e, ok := errors.AsType[*obstacleError](err); ok {
		r := Report{Source: spec.Source.String(), Database: spec.Database, Bytes: f.source.Bytes, Obstacles: []Obstacle{e.Obstacle}, Notes: []string{}}
		return checkResult{report: r}, nil
	} else if err != nil {
		return checkResult{}, err
	}
	r := judge(spec, f)
	if len(r.Obstacles) > 0 {
		if f.connectErr == nil {
			r.Notes = append(r.Notes, "The copy is rehearsed once these obstacles are gone, which may show more.")
		}
		return checkResult{report: r}, nil
	}
	t := &transfer{Spec: spec, source: src, dir: h.rehearsalDir(), sample: f.source.Bytes > wholeBytes, setStep: setStep}
	err = rehearseOnScratch(ctx, h, t, &r)
	return checkResult{report: r, identity: f.identity, closedLimit: closedLimit(spec, f), keptSalts: f.roleSets.keptSalts()}, err
}
