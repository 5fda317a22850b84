package setaside_test

import (
	"path/filepath"
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/bootstrap"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/setaside"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/testutil/nodetest"
)

func TestSetAsideInterruptedAfterEveryStep(t *testing.T) {
	t.Parallel()
	s := nodetest.NewSurvivor(t)
	c := s.Options.Config
	s.StartPostgres()
	to := &setaside.Yield{Format: 1, Suffix: datadir.SetAsideSuffix + "1", Membership: s.State.Membership, Lineage: change.Lineage{Born: 5}}
	do := setaside.Executor(s.Options, to)
	to.Membership.Version = 9
	resume := func() []nodetest.Image {
		if !fileops.Exists(filepath.Join(c.State, setaside.FileName)) {
			return nil
		}
		return s.Record(change.ResumeSetAside(cluster.Correct), do)
	}
	for _, x := range s.Record(change.SetAside(cluster.Correct), do) {
		s.CrashTwice(x, resume, func(when string) {
			nodetest.Must(t, setaside.Finish(t.Context(), s.Options))
			kept, err := quorum.Inspect(filepath.Join(c.State, "state"+to.Suffix, "register"))
			if err != nil || kept.Voter != nodetest.FormerVoter || !fileops.Exists(filepath.Join(c.Postgres.Data+to.Suffix, "global", "pg_control")) {
				t.Errorf("%s: the Raft log or the data was not kept: %+v, %v", when, kept, err)
			}
			s.Agent(func(a *nodetest.Parts) {
				var d cluster.Disk
				if err := bootstrap.New(a.Proc, a.Obs, a.Store, a.Client, a.Inst, nil, nil, nil).Inspect(&d); err != nil || !change.IsBlank(d) || fileops.Exists(filepath.Join(c.State, setaside.FileName)) {
					t.Errorf("%s: not blank: %+v, %v", when, d, err)
				}
				if !reflect.DeepEqual(a.Proc.Roster.Current(), to.Membership) || a.Proc.Lineage.Get() != to.Lineage {
					t.Errorf("%s: members %+v, lineage %+v", when, a.Proc.Roster.Current(), a.Proc.Lineage.Get())
				}
			})
		})
	}
}
