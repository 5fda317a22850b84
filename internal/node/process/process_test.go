package process

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

func TestRunStepsStopsAtAnErrorOrARestart(t *testing.T) {
	failure := errors.New("disk full")
	for second, want := range map[change.Step]error{change.MoveLog: failure, change.Restart: ErrRestart} {
		var done []change.Step
		err := RunSteps(t.Context(), []change.Step{change.StopPostgres, second, change.WriteLog}, func(_ context.Context, step change.Step) error {
			if step == change.MoveLog {
				return failure
			}
			done = append(done, step)
			return nil
		})
		if !errors.Is(err, want) || !slices.Equal(done, []change.Step{change.StopPostgres}) {
			t.Errorf("with %s: ran %v, and returned %v", second, done, err)
		}
	}
}

func TestLoadIdentity(t *testing.T) {
	ca, err := pki.NewAuthority("orders", time.Now(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	removed := cluster.Membership{Version: 2, Hosts: []cluster.Host{{Identity: cluster.Identity{Name: "b"}}}, Removed: []cluster.Identity{{Name: "a"}}}
	for name, c := range map[string]struct {
		issuedTo string
		members  *cluster.Membership
		want     error
	}{
		"own certificate":       {"a", nil, nil},
		"another's certificate": {"b", nil, ErrRefused},
		"removed member":        {"a", &removed, ErrRemovedEarlier},
	} {
		conf := &config.Node{Node: "a", State: t.TempDir(), Identity: t.TempDir(), Members: []config.Member{{Name: "a"}, {Name: "b"}}}
		id, err := ca.Issue(c.issuedTo, time.Now(), time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		if err := id.Save(conf.Identity); err != nil {
			t.Fatal(err)
		}
		p, err := New(Options{Config: conf, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		if c.members != nil {
			if err := p.Roster.Replace(*c.members); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := p.LoadIdentity(); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}
