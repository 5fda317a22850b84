// Package setaside moves this node's data and state out of the way when its history has lost to
// another one, so that the node can rejoin the cluster. It deletes nothing.
package setaside

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	fileName       = "set-aside.json"
	fileFormat     = 1
	setAsideSuffix = datadir.SetAsideSuffix
)

// Yield is the error that ends an agent whose history has lost to another. It is also the content of
// set-aside.json, from which Finish resumes the move after a crash.
type Yield struct {
	Format     int                `json:"format"`
	Suffix     string             `json:"suffix"`
	Peer       cluster.NodeID     `json:"peer"`
	Membership cluster.Membership `json:"membership"`
	Lineage    change.Lineage     `json:"lineage"`
}

func (e *Yield) Error() string { return "yield to the cluster of " + string(e.Peer) }

func yieldFile(c *config.Node) *statefile.File[Yield] {
	return &statefile.File[Yield]{Path: filepath.Join(c.State, fileName), Format: fileFormat}
}

// Begin turns this node into a blank member of the winning cluster, and returns process.ErrRestart.
func Begin(ctx context.Context, o process.Options, y *Yield) error {
	o.Log.Error("this node has another history than the cluster; setting its data aside and rejoining the cluster", "met", y.Peer)
	y.Format, y.Suffix = fileFormat, setAsideSuffix+time.Now().UTC().Format("20060102T150405Z")
	return process.RunSteps(ctx, change.SetAside(cluster.Correct), mover{o, y}.do)
}

// Finish completes a move that a crash has interrupted, if there is one. It runs before the agent starts.
func Finish(ctx context.Context, o process.Options) error {
	y, found, err := yieldFile(o.Config).Load()
	if err != nil || !found {
		return err
	}
	if err := process.RunSteps(ctx, change.ResumeSetAside(cluster.Correct), mover{o, &y}.do); !errors.Is(err, process.ErrRestart) {
		return err
	}
	return nil
}

// mover sets a losing history aside while the rest of the agent is not running.
type mover struct {
	o  process.Options
	to *Yield
}

// do executes one step. Every step can be repeated.
func (y mover) do(ctx context.Context, step change.Step) error {
	c, saved := y.o.Config, yieldFile(y.o.Config)
	self, _ := c.Self()
	switch step {
	case change.SaveYield:
		if err := saved.Save(*y.to); err != nil { // the agent exits, and must not leave a second history writable
			return errors.Join(err, y.do(ctx, change.StopPostgres))
		}
	case change.StopPostgres:
		if !self.Witness {
			return guard.StopNow(ctx, y.o)
		}
	case change.MoveData:
		if self.Witness {
			break
		}
		if err := datadir.SetAside(c.Postgres.Data, y.to.Suffix); err != nil {
			return fmt.Errorf("set the data directory aside: %w", err)
		}
	case change.MoveState:
		if err := setStateAside(c, y.to.Suffix); err != nil {
			return fmt.Errorf("set the state directory aside: %w", err)
		}
	case change.AdoptMembers:
		roster, _ := membership.Load(c)
		return roster.Replace(y.to.Membership)
	case change.AdoptLineage:
		file := lineage.Load(c.State)
		file.Set(y.to.Lineage)
		return file.Save()
	case change.ForgetYield:
		return errors.Join(os.Remove(saved.Path), atomicfile.SyncDir(c.State))
	default:
		return change.UnknownStepError{Step: step}
	}
	return nil
}

// setStateAside moves the agent's files into a subdirectory of the state directory.
func setStateAside(c *config.Node, suffix string) error {
	into := filepath.Join(c.State, "state"+suffix)
	entries, err := os.ReadDir(c.State)
	if err != nil {
		return err
	}
	if err = os.MkdirAll(into, 0o700); err != nil {
		return err
	}
	for _, e := range entries {
		from, to := filepath.Join(c.State, e.Name()), filepath.Join(into, e.Name())
		holdsConfiguredDir := slices.ContainsFunc([]string{c.Identity, c.Run, c.Postgres.Data}, func(dir string) bool { return strings.HasPrefix(dir+"/", from+"/") })
		belongsToMove := e.Name() == fileName || strings.Contains(e.Name(), setAsideSuffix)
		if holdsConfiguredDir || belongsToMove || e.Name() == "lost+found" {
			continue
		}
		if _, err := os.Lstat(to); err == nil { // created again since an interrupted attempt
			to += "." + strconv.FormatUint(process.RandomID(), 36)
		}
		if err := os.Rename(from, to); err != nil {
			return err
		}
	}
	return errors.Join(atomicfile.SyncDir(into), atomicfile.SyncDir(c.State))
}

// Watch keeps an alarm raised while a data directory that was set aside exists.
func Watch(ctx context.Context, p *process.Process) {
	for !p.Member.Witness {
		found := datadir.FindSetAside(p.Config.Postgres.Data, setAsideSuffix)
		if len(found) == 0 {
			p.Alarms.Set(alarm.DataSetAside, "")
			return
		}
		p.Alarms.Set(alarm.DataSetAside, "this node had another history than the cluster, as after a revert to disk images or a second bootstrap. Its commits are only in "+strings.Join(found, ", ")+
			": copy out what you need, then remove it; see docs/cluster/disaster-recovery.md")
		if !wait.Sleep(ctx, 5*time.Second) {
			return
		}
	}
}
