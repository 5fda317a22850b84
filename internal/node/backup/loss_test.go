package backup

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
)

func TestAuditLoss(t *testing.T) {
	sound, damage := verdict{began: time.Now()}, archive.Corrupt("key", archive.ErrNoArchive)
	for name, c := range map[string]struct {
		before         verdict
		found          archive.Audit
		lost, repaired bool
	}{
		"sound":             {before: sound},
		"a new cluster":     {found: archive.Audit{Problem: archive.ErrNoBackup}},
		"backups deleted":   {sound, archive.Audit{Problem: archive.ErrNoBackup}, true, false},
		"damage at a start": {verdict{}, archive.Audit{Problem: damage}, true, false},
		"known damage":      {before: verdict{began: time.Now(), problem: damage}, found: archive.Audit{Problem: damage}},
		"a broken index":    {before: sound, found: archive.Audit{Problem: &archive.DamageError{Key: "backup", Reason: archive.FaultyContents}}},
		"uploaded again":    {sound, archive.Audit{Repaired: []string{"segment"}}, true, true},
	} {
		if text, repaired := auditLoss(c.before, c.found); (text != "") != c.lost || repaired != c.repaired {
			t.Errorf("%s: %q, repaired %t", name, text, repaired)
		}
	}
}

func TestCatalogLoss(t *testing.T) {
	listed, was := &Overview{Backups: []Listed{{ID: "1", Restorable: true}}}, Summary{Backups: 2, LastBackupID: "2", LastBackup: time.Now()}
	var old archive.Backup
	old.ID, old.Damage = "1", &archive.DamageError{}
	if catalogLoss(listed, was, was, &archive.Catalog{Backups: []archive.Backup{old}}, nil) == "" {
		t.Error("damage to an older backup is no loss")
	}
	if catalogLoss(listed, was, Summary{}, &archive.Catalog{}, []string{"1"}) == "" {
		t.Error("a deleted newest backup is no loss")
	}
	later := Summary{Backups: 1, LastBackup: was.LastBackup.Add(time.Hour)}
	if catalogLoss(listed, was, later, &archive.Catalog{}, []string{"0"}) == "" {
		t.Error("a deleted older backup is no loss")
	}
	if text := catalogLoss(listed, was, later, &archive.Catalog{}, []string{"1"}); text != "" {
		t.Errorf("a prune is a loss: %s", text)
	}
}

func TestOneLossIsOneEvent(t *testing.T) {
	now := time.Now()
	repair := &Loss{At: now, Repaired: true}
	loss := repair.then(Loss{At: now.Add(time.Second)})
	if loss == repair || loss.then(Loss{At: now.Add(2 * time.Second)}) != loss || loss.then(Loss{At: now.Add(2 * sameLoss)}) == loss {
		t.Error("only a worse or a later finding is a new loss")
	}
}

func TestLossOutlastsARestart(t *testing.T) {
	s := serviceIn(t.TempDir())
	st := Status{URL: "file:///archive", Shared: Shared{LastLoss: &Loss{At: time.Now(), Text: "gone"}, Reports: []archive.Report{{Key: "key"}}}}
	s.saveFindings(st, &Status{})
	if got := ReadFindings(s.StateDir, st.URL); !got.LastLoss.time().Equal(st.LastLoss.At) || len(got.Reports) != 1 {
		t.Errorf("read %+v", got)
	}
}

func TestFailedWriteOfTheArchivesInUseIsRepeated(t *testing.T) {
	const url = "file:///archive"
	s := serviceIn(filepath.Join(t.TempDir(), "not yet"))
	s.settings.URL = url
	s.markInUse(url)
	if err := os.Mkdir(s.StateDir, 0o700); err != nil {
		t.Fatal(err)
	}
	s.markInUse()
	if got := serviceIn(s.StateDir).inUse; len(got) != 1 || got[0] != url {
		t.Errorf("after a restart, %v are in use", got)
	}
}
