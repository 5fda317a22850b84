package plan

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

// steps applies each step to f as its owner would. found is the result of Assess.
func steps(r Request, f File, found Commits, visit func(Step, File)) (all []Step) {
	for step := Next(r, f); step != Done && len(all) < 20; step = Next(r, f) {
		visit(step, f)
		all = append(all, step)
		switch step {
		case Distrust:
			f.Vouched = false
			if f.Role == Discarded {
				f.Role = Standby
			}
		case Seal:
			f.Content = dbfile.Sealed
		case Checkpoint:
			f.Checkpointed = true
		case Promote:
			f.Role = Primary
		case Unseal:
			f.Content = dbfile.Writable
		case Assess:
			f.Commits = found
		case Keep:
			f.Kept = true
		case MoveAside:
			f.Debris = false
		case Continue:
			f.Role = Standby
		case Discard:
			f.Role = Discarded
		case Remove:
			f.Content = dbfile.Missing
		}
	}
	return all
}

func TestSteps(t *testing.T) {
	primary := File{Content: dbfile.Writable, Role: Primary}
	crashed := File{Content: dbfile.Writable, Role: Primary, SealAtStart: true}
	sealed := File{Content: dbfile.Sealed, Role: Primary, Vouched: true}
	for name, c := range map[string]struct {
		request Request
		file    File
		found   Commits
		want    []Step
	}{
		"start after a crash":            {Request{Event: Start, Supervised: true}, crashed, 0, []Step{Seal}},
		"the same without --exec":        {Request{Event: Start}, crashed, 0, nil},
		"the same on the only host":      {Request{Event: Start, Supervised: true, Standbys: NoStandby}, crashed, 0, nil},
		"the same with --force":          {Request{Event: Start, Supervised: true, Force: true}, crashed, 0, nil},
		"restart of a single host":       {Request{Event: Start, Supervised: true}, primary, 0, nil},
		"start of a released standby":    {Request{Event: Start}, File{Content: dbfile.Writable, Role: Standby}, 0, []Step{Seal}},
		"promotion":                      {Request{Event: Lead}, File{Content: dbfile.Sealed, Role: Standby}, 0, []Step{Promote, Unseal}},
		"stop beside a standby":          {Request{Event: Stop, Supervised: true, Watched: true, OtherWriter: true}, primary, 0, []Step{Seal, Checkpoint}},
		"stop with a replaced file":      {Request{Event: Stop, Supervised: true}, primary, 0, []Step{Seal}},
		"stop after the standbys":        {Request{Event: Stop, Supervised: true, Standbys: AllStopped}, primary, 0, nil},
		"stop of a single host":          {Request{Event: Stop, Supervised: true, Standbys: NoStandby}, primary, 0, nil},
		"stop beside a free application": {Request{Event: Stop, OtherWriter: true}, primary, 0, nil},
		"the same after a claim":         {Request{Event: Stop, OtherWriter: true, Yielding: true}, primary, 0, []Step{Seal}},
		"rejoin after a handover":        {Request{Event: Follow}, sealed, InHistory, []Step{Assess, Continue}},
		"rejoin after a failover":        {Request{Event: Follow}, primary, Own, []Step{Seal, Assess, Keep, Discard}},
		"rejoin after `unseal`":          {Request{Event: Follow}, File{Content: dbfile.Writable, Role: Primary, Vouched: true}, Stray, []Step{Distrust, Seal, Assess, Keep, Discard}},
		"rejoin without a file":          {Request{Event: Follow}, File{Role: Primary, Debris: true}, 0, []Step{MoveAside, Discard}},
		"damaged standby":                {Request{Event: Repair}, File{Content: dbfile.Unknown, Role: Standby}, Stray, []Step{Assess, Keep, Discard}},
	} {
		if got := steps(c.request, c.file, c.found, func(Step, File) {}); !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestNoPlanGivesUpACommit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r, f := rapid.Make[Request]().Draw(t, "request"), rapid.Make[File]().Draw(t, "file")
		r.Event = rapid.SampledFrom([]Event{Start, Lead, Stop, Follow, Repair, Drop}).Draw(t, "event")
		f.Content = rapid.SampledFrom([]dbfile.Content{dbfile.Missing, dbfile.Empty, dbfile.Unknown, dbfile.Writable, dbfile.Sealed}).Draw(t, "content")
		f.Role = rapid.SampledFrom([]Role{Unmanaged, Primary, Standby, Discarded}).Draw(t, "role")
		f.Commits, f.Kept = Unassessed, false
		found := rapid.SampledFrom([]Commits{None, Own, Stray}).Draw(t, "found")
		all := steps(r, f, found, func(step Step, f File) {
			hasData := f.Content != dbfile.Missing && f.Content != dbfile.Empty
			switch {
			case slices.Contains([]Step{Assess, Keep, Continue, Discard, Remove}, step) && f.Content == dbfile.Writable:
				t.Fatalf("%s of a writable file", step)
			case step == Discard && hasData && f.Commits != None && !f.Kept:
				t.Fatal("commits are discarded without a copy")
			case step == Seal && f.Vouched:
				t.Fatal("a seal revives an old record")
			case step == Unseal && (r.Event != Lead || f.isCopy()):
				t.Fatal("a file is unsealed that is not the primary's")
			}
		})
		if len(all) > 8 {
			t.Fatalf("the plan does not end: %q", all)
		}
	})
}
