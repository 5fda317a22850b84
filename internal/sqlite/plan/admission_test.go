package plan

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

func TestAdmit(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Evidence)
		want   Verdict
	}{
		"restart":                     {func(*Evidence) {}, Admitted},
		"unreplicated commits":        {func(e *Evidence) { e.WAL.Frames++ }, Admitted},
		"WAL reused":                  {func(e *Evidence) { e.WAL.Salt++ }, Admitted},
		"power cut":                   {func(e *Evidence) { e.WAL.Frames-- }, Truncated},
		"overwritten":                 {func(e *Evidence) { e.Overwritten = true }, Overwritten},
		"older backup":                {func(e *Evidence) { e.Marker.Revision-- }, unproven},
		"recent backup":               {func(e *Evidence) { e.WAL.Salt, e.Backup = 0, true }, Undated},
		"vacuumed after a clean stop": {func(e *Evidence) { e.WAL.Salt, e.Backup, e.Beat.Complete = 0, true, true }, Admitted},
		"copy with a shorter WAL":     {func(e *Evidence) { e.Node = "b"; e.WAL.Frames-- }, unproven},
		"copy without the WAL":        {func(e *Evidence) { e.Node, e.WAL.Salt = "b", 0 }, unproven},
		"moved after a clean stop":    {func(e *Evidence) { e.Node, e.WAL.Salt, e.Beat.Complete = "b", 0, true }, Admitted},
		"old primary":                 {func(e *Evidence) { e.Marker.Epoch, e.Marker.Revision = 1, 99 }, Superseded},
		"old primary, forced":         {func(e *Evidence) { e.Marker.Epoch, e.Force = 1, true }, Admitted},
		"own interrupted promotion":   {func(e *Evidence) { e.Marker.Epoch, e.Beat.State = 1, replica.Starting }, Admitted},
		"other interrupted promotion": {func(e *Evidence) { e.Node, e.Marker.Epoch, e.Beat.State = "b", 1, replica.Starting }, Superseded},
		"another database, forced":    {func(e *Evidence) { e.Marker.Database, e.Force = "other", true }, OtherDatabase},
		"empty file":                  {func(e *Evidence) { e.Marker = dbfile.Marker{} }, OtherDatabase},
		"mistyped URL":                {func(e *Evidence) { e.Current = nil }, OtherURL},
		"adoption":                    {func(e *Evidence) { e.Marker.Database, e.Current.Number = "", 0 }, Admitted},
		"adoption of another file":    {func(e *Evidence) { e.Marker.Database, e.Current.Number, e.WAL.Salt = "", 0, 9 }, unproven},
	} {
		wal := dbfile.WALPosition{Salt: 1, Frames: 10}
		e := Evidence{
			Marker: dbfile.Marker{Database: "db", Epoch: 2, Revision: 5}, WAL: wal, Uploaded: wal, Node: "a",
			Current: &replica.Epoch{Database: "db", Number: 2, Owner: replica.Owner{Node: "a"}}, Beat: replica.Heartbeat{State: replica.Running, Revision: 5},
		}
		c.change(&e)
		if Admit(e) != c.want {
			t.Errorf("%s: verdict %d, want %d", name, Admit(e), c.want)
		}
	}
}
