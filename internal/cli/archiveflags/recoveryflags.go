package archiveflags

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

// Recovery holds the flags of every command that recovers a backup.
type Recovery struct {
	Options restore.Options
	target  []string // its flag and value, as typed
	Accept  []string // see restore.Losses
}

func (f *Recovery) RegisterAcceptLoss(cmd *cobra.Command) {
	cmd.Flags().Func("accept-loss", "succeed despite the known loss of data with this `name`; repeatable", func(text string) error {
		f.Accept = append(f.Accept, strings.Split(text, ",")...)
		return archiveapi.CheckLossKinds(f.Accept)
	})
}

// RefuseLosses fails unless every loss is accepted. kept says what the command leaves behind.
func RefuseLosses(losses archiveapi.Losses, accepted []string, kept string) error {
	left := losses.Except(accepted)
	if len(left) == 0 {
		return nil
	}
	return command.WithCode(command.ExitRefused, fmt.Errorf("the restored data is incomplete or in doubt, as the warnings say. %s To accept that, add --accept-loss %s", kept, left.Names()))
}

// TypedTarget returns the flags that select the target, or "".
func (f *Recovery) TypedTarget() string {
	words := f.target
	if t := f.Options.Timeline; t != 0 {
		words = append(words, "--timeline", fmt.Sprint(t))
	}
	return shellword.Join(words...)
}

func (f *Recovery) Register(cmd *cobra.Command, env command.Env) {
	flags, o := cmd.Flags(), &f.Options
	o.BinDir = env.Getenv("HOLDFAST_PG_BINDIR")
	flags.StringVar(&o.Backup, "backup", "", "`ID` of the base backup (default: the newest that fits)")
	TimelineFlag(cmd, &o.Timeline)
	flags.Func("pg-bin", "`directory` of PostgreSQL's programs (default: found by the backup's version)", func(dir string) error { o.BinDir = dir; return nil })
	flags.StringVar(&o.OSUser, "user", "postgres", "system `user` that runs PostgreSQL when you are root")
	flags.IntVarP(&o.Jobs, "jobs", "j", 0, "parallel downloads (default: the number of CPUs, from 2 to 8)")
	WaitFlag(cmd, &o.Wait)
	o.Settings = PairsFlag(cmd, "set", "override a PostgreSQL setting, as `NAME=VALUE`; repeatable")
}

// WaitFlag sets limit as archive.ProgressFunc.WaitOutOutages expects it.
func WaitFlag(cmd *cobra.Command, limit *time.Duration) {
	cmd.Flags().Func("wait", "`duration` to wait for a bucket that is down or throttling; 0 fails at once (default 5min)", func(text string) (err error) {
		*limit = -1
		if text != "0" {
			*limit, err = config.ParseDuration(text)
			*limit = cmp.Or(*limit, -1)
		}
		return err
	})
}

func TimelineFlag(cmd *cobra.Command, t *xlog.Timeline) {
	cmd.Flags().Uint32Var((*uint32)(t), "timeline", 0, "`number` of the timeline to follow (default: the latest)")
}

// PairsFlag adds a repeatable NAME=VALUE flag whose values may contain commas.
func PairsFlag(cmd *cobra.Command, name, usage string) map[string]string {
	pairs := map[string]string{}
	cmd.Flags().Func(name, usage, func(text string) error {
		key, value, ok := strings.Cut(text, "=")
		if !ok {
			return errors.New("it needs an equals sign")
		}
		pairs[strings.TrimSpace(key)] = strings.TrimSpace(value)
		return nil
	})
	return pairs
}

// RegisterTarget adds the target flags. An empty value, as from an unset shell
// variable, is an error and never means the latest commit.
func (f *Recovery) RegisterTarget(cmd *cobra.Command) {
	add := func(name, usage, hint string, parse func(string) (archiveapi.Target, error)) {
		cmd.Flags().Func(name, usage, func(text string) (err error) {
			if f.Options.Target != (archiveapi.Target{}) {
				return errors.New("give only one of --to-time, --to-lsn, --to-name and --before-xid")
			}
			f.target = []string{"--" + name, text}
			if f.Options.Target, err = parse(text); hint != "" && (err != nil || f.Options.Target == archiveapi.Target{}) {
				return errors.New(hint)
			}
			return err
		})
	}
	add("to-time", "restore the commits up to this `time`: \"2026-03-01 14:30\", \"14:30 UTC\", \"10 minutes ago\"", "", func(s string) (archiveapi.Target, error) {
		t, err := restore.ParseTime(s, time.Now())
		return archiveapi.Target{Time: t}, err
	})
	add("to-lsn", "restore the WAL before this `LSN`", "write an LSN like 0/3000148", func(s string) (archiveapi.Target, error) {
		lsn, err := wal.ParseLSN(strings.TrimSpace(s))
		return archiveapi.Target{LSN: lsn}, err
	})
	add("to-name", "restore up to the `name` given to pg_create_restore_point()", "the name is empty", func(s string) (archiveapi.Target, error) {
		return archiveapi.Target{Name: s}, nil
	})
	add("before-xid", "restore up to just before the commit of this transaction `ID`", "write a transaction ID like 7421", func(s string) (archiveapi.Target, error) {
		xid, err := strconv.ParseUint(strings.TrimSpace(s), 10, 64)
		return archiveapi.Target{BeforeXID: uint32(xid)}, err // WAL has no epoch
	})
}

func DescribeTarget(t archiveapi.Target) string {
	text := t.String()
	if zone, offset := t.Time.Zone(); offset != 0 {
		text += fmt.Sprintf(" (time zone %s; %s UTC)", cmp.Or(zone, "as given"), t.Time.UTC().Format(time.DateTime))
	} else if !t.Time.IsZero() {
		text += " (time zone UTC)"
	}
	return text
}
