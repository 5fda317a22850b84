package node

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

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

var alarmSetAside = alarm.Define("data-set-aside")

const (
	setAsideFile   = "set-aside.json"
	setAsideFormat = 1
	setAsideSuffix = instance.SetAsideSuffix
)

// yieldError ends an agent whose history has lost to another. It is also the content of
// setAsideFile, which makes the move resume after a crash.
type yieldError struct {
	Format     int                `json:"format"`
	Suffix     string             `json:"suffix"`
	Peer       cluster.NodeID     `json:"peer"`
	Membership cluster.Membership `json:"membership"`
	Lineage    change.Lineage     `json:"lineage"`
}

func (e *yieldError) Error() string { return "yield to the cluster of " + string(e.Peer) }

func yieldFile(c *config.Node) *statefile.File[yieldError] {
	return &statefile.File[yieldError]{Path: filepath.Join(c.State, setAsideFile), Format: setAsideFormat}
}

// yield turns this node into a blank member of the winning cluster, and returns errAgain.
func yield(ctx context.Context, o Options, y *yieldError) error {
	o.Log.Error("this node has another history than the cluster; setting its data aside and rejoining the cluster", "met", y.Peer)
	y.Format, y.Suffix = setAsideFormat, setAsideSuffix+time.Now().UTC().Format("20060102T150405Z")
	return runSteps(ctx, change.SetAside(cluster.Correct), yielder{o, y}.do)
}

// finishYield carries out setAsideFile, if there is one, before the agent starts.
func finishYield(ctx context.Context, o Options) error {
	y, found, err := yieldFile(o.Config).Load()
	if err != nil || !found {
		return err
	}
	if err := runSteps(ctx, change.ResumeSetAside(cluster.Correct), yielder{o, &y}.do); !errors.Is(err, errAgain) {
		return err
	}
	return nil
}

// yielder sets a losing history aside while the rest of the agent is not running.
type yielder struct {
	o  Options
	to *yieldError
}

// do executes one step. Every step can be repeated.
func (y yielder) do(ctx context.Context, step change.Step) error {
	c, saved := y.o.Config, yieldFile(y.o.Config)
	self, _ := c.Self()
	switch step {
	case change.SaveYield:
		if err := saved.Save(*y.to); err != nil { // the agent exits, and must not leave a second history writable
			return errors.Join(err, y.do(ctx, change.StopPostgres))
		}
	case change.StopPostgres:
		if !self.Witness {
			return stopNow(ctx, y.o)
		}
	case change.MoveData:
		if self.Witness {
			break
		}
		if err := instance.SetAside(c.Postgres.Data, y.to.Suffix); err != nil {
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
		file := loadLineage(c.State)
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
		configured := slices.ContainsFunc([]string{c.Identity, c.Run, c.Postgres.Data}, func(dir string) bool { return strings.HasPrefix(dir+"/", from+"/") })
		if configured || e.Name() == setAsideFile || e.Name() == "lost+found" || strings.Contains(e.Name(), setAsideSuffix) {
			continue
		}
		if _, err := os.Lstat(to); err == nil { // created again since an interrupted attempt
			to += "." + strconv.FormatUint(randomID(), 36)
		}
		if err := os.Rename(from, to); err != nil {
			return err
		}
	}
	return errors.Join(atomicfile.SyncDir(into), atomicfile.SyncDir(c.State))
}

// watchSetAside keeps an alarm raised while a data directory that was set aside exists.
func watchSetAside(ctx context.Context, p *process) {
	for !p.Member.Witness {
		found := instance.FindSetAside(p.Config.Postgres.Data, setAsideSuffix)
		if len(found) == 0 {
			p.Alarms.Set(alarmSetAside, "")
			return
		}
		p.Alarms.Set(alarmSetAside, "this node had another history than the cluster, as after a revert to disk images or a second bootstrap. Its commits are only in "+strings.Join(found, ", ")+
			": copy out what you need, then remove it; see docs/cluster/disaster-recovery.md")
		if !wait.Sleep(ctx, 5*time.Second) {
			return
		}
	}
}
