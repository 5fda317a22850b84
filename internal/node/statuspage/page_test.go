package statuspage

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

func TestNamesStayText(t *testing.T) {
	const name = "<script>`<img src=x>`</script>"
	s := api.Status{Cluster: name, Known: true, Warnings: []string{name}, Waiting: []string{name}, InvalidIndexes: []string{name}, Proxies: []protocol.Proxy{{Name: name}},
		Members: []api.Member{{Node: name, Zone: name, Answers: true, Alarms: alarm.Active{"disk": name}}}}
	ask := func(_ context.Context, q history.Request) (history.Period, error) {
		sessions := []diagnose.Session{{Application: name, Statement: name}}
		plan, changes := history.Plan{Steps: name, Before: name}, []history.Change{{Text: name}}
		return history.Period{Span: q.Span, StepS: 600, PlanChanges: []history.PlanChange{{Statement: name, Database: name, Plan: plan, JustBefore: changes}}, Missing: []string{name},
			Incidents: []history.Incident{{Member: name, Plan: &plan, JustBefore: changes, Effects: []history.Effect{{Text: name}},
				Finding: diagnose.Finding{Cause: name, Text: name, Advice: name, Sessions: sessions}}},
			Events:     []history.Event{{Kind: history.Alarm, Name: name}},
			Statements: []history.Statement{{Usage: diagnose.Usage{Text: name, Database: name}}}}, nil
	}
	find := func(context.Context) (indexes.Report, error) {
		finding := indexes.Finding{Kind: indexes.Invalid, Database: name, Table: name, Index: name, Evidence: name, Statement: name, SQL: []string{name}}
		return indexes.Report{Servers: []string{name}, Findings: []indexes.Finding{finding}, Unchecked: []string{name}}, nil
	}
	var b strings.Builder
	err := Write(t.Context(), &b, s, Source{History: ask, Indexes: find}, time.Now())
	rest := strings.Replace(b.String(), "<script>"+script()+"</script>", "", 1)
	if err != nil || strings.Contains(rest, "<script") || strings.Contains(rest, "<img") {
		t.Errorf("%v:\n%s", err, rest)
	}
}

func TestUnknownIsNeverGreen(t *testing.T) {
	for _, a := range answers(api.Status{}) {
		if a.Word != "Unknown" {
			t.Errorf("without a status: %+v", a)
		}
	}
}

func TestLoopbackOnly(t *testing.T) {
	for _, address := range []string{":0", "0.0.0.0:0", "[::]:0", "example.com:0", "7488"} {
		if _, err := Serve(t.Context(), address, Source{}); !errors.Is(err, ErrNotLoopback) {
			t.Errorf("%s: %v", address, err)
		}
	}
}
