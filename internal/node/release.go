package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// releaseFile is this node's copy of ClusterState.Release. One run of the agent acts under one
// release: it chooses the programs and the archive, and it is needed before Raft can be read.
type releaseFile struct {
	Format  int                 `json:"format"`
	Release cluster.Release     `json:"release"`
	Bins    map[int]string      `json:"bins"`              // the programs of each major version that this node has run
	Elected cluster.Incarnation `json:"elected,omitempty"` // the primary's data directory at the switch
	Sound   cluster.Incarnation `json:"sound,omitempty"`   // this node's, unless it had damaged pages then
}

func storedRelease(c *config.Node) *statefile.File[releaseFile] {
	return localFile[releaseFile](c.State, "postgres-version.json")
}

func loadRelease(c *config.Node) (releaseFile, error) {
	f, _, err := storedRelease(c).Load()
	return f, err
}

// ArchiveName returns the name of the archive that this member last knew the cluster to use.
func ArchiveName(c *config.Node) string {
	f, _ := loadRelease(c) // the archives name their successors too
	return f.Release.ArchiveName(c.Cluster)
}

// BinDir returns the directory of the PostgreSQL programs. After a major upgrade, postgres.bin
// counts only if it has the cluster's version.
func BinDir(ctx context.Context, c *config.Node) (string, error) {
	f, _ := loadRelease(c) // the agent reports a damaged file
	if f.Release.Major == 0 {
		return postgres.BinDirFor(c.Postgres.Bin, c.Postgres.Data)
	}
	return f.findPrograms(ctx, c)
}

func (f releaseFile) findPrograms(ctx context.Context, c *config.Node) (string, error) {
	major := f.Release.Major
	for _, dir := range []string{c.Postgres.Bin, f.Bins[major], f.Release.Bin} {
		if _, err := os.Stat(dir); err != nil {
			continue
		}
		if in, err := localpg.Find(ctx, dir, major, c.Postgres.User); err == nil {
			return in.BinDir, nil
		}
	}
	in, err := localpg.Find(ctx, "", major, c.Postgres.User)
	if err != nil {
		return "", fmt.Errorf("the cluster runs PostgreSQL %d, which is not installed here: install it, or set postgres.bin to its programs", major)
	}
	return in.BinDir, nil
}

// releaseChange ends a run of the agent that has read another release than its own.
type releaseChange struct {
	state cluster.ClusterState
	sound cluster.Incarnation // see releaseFile.Sound
}

// soundDirectory returns the data directory that has run until now, unless it has known damage.
// The page check forgets a directory of another version.
func (a *agent) soundDirectory() cluster.Incarnation {
	if a.inst.HasOtherMajor() || a.pages.damaged(a.self) {
		return 0
	}
	return a.inst.Incarnation()
}

func (e *releaseChange) Error() string {
	return fmt.Sprintf("switch to PostgreSQL %d", e.state.Release.Major)
}

// switchRelease stops Postgres, records the release for the next run, and returns errAgain.
func switchRelease(ctx context.Context, o *Options, c releaseChange) error {
	s, err := newReleaseSwitch(ctx, o, c.state)
	if err != nil {
		return err
	}
	s.next.Sound = c.sound
	o.Log.Info("switching to the cluster's PostgreSQL version", "major", c.state.Release.Major, "bin", s.bin)
	return runSteps(ctx, change.SwitchRelease(cluster.Correct), s.do)
}

// releaseSwitch changes the release while the rest of the agent is not running.
type releaseSwitch struct {
	o    *Options
	next releaseFile
	bin  string
}

// newReleaseSwitch finds the programs of r, and changes nothing.
func newReleaseSwitch(ctx context.Context, o *Options, r cluster.ClusterState) (_ releaseSwitch, err error) {
	old, _ := loadRelease(o.Config)
	f := releaseFile{Format: localFormat, Release: r.Release, Bins: map[int]string{}, Elected: r.Primary.Incarnation}
	maps.Copy(f.Bins, old.Bins)
	if from := cmp.Or(old.Release.Major, r.Upgrade.From.Major); from != 0 && f.Bins[from] == "" {
		f.Bins[from] = o.BinDir
	}
	bin := o.BinDir
	if r.Release.Major != 0 {
		if bin, err = f.findPrograms(ctx, o.Config); err != nil {
			return releaseSwitch{}, refusal(err)
		}
		f.Bins[r.Release.Major] = bin
	}
	return releaseSwitch{o, f, bin}, nil
}

// do executes one step.
func (s releaseSwitch) do(ctx context.Context, step change.Step) error {
	switch step {
	case change.StopPostgres:
		return stopNow(ctx, *s.o)
	case change.SaveRelease:
		s.o.BinDir = s.bin
		return storedRelease(s.o.Config).Save(s.next)
	}
	return change.UnknownStepError{Step: step}
}
