package bootstrap

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
)

// candidate is a setting of a restored cluster, or a rule if it has no name.
type candidate struct {
	name, value string
	local       bool // from node.yaml; it is tried like a cluster-wide one, but does not become one
}

func localCandidates(settings map[string]string) (all []candidate) {
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		all = append(all, candidate{name, settings[name], true})
	}
	return all
}

// candidatesOf keeps the order of the rules. It names the settings that are never inherited.
func candidatesOf(settings map[string]string, rules []string) (all []candidate, archivers []description.Difference) {
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if description.IsArchiver(name) {
			archivers = append(archivers, description.ArchiverDifference(description.KeySettings, name))
		} else {
			all = append(all, candidate{name: name, value: settings[name]})
		}
	}
	for _, rule := range rules {
		all = append(all, candidate{value: rule})
	}
	return all, archivers
}

// fitting finds the candidates that pass the checks of `config set`.
type fitting struct {
	try      func(context.Context, cluster.Settings) (problems []string, err error)
	accepted cluster.Settings
	rejected []description.Difference
}

// run fails if Postgres objects even without the candidates, because a trial then says nothing about them.
func (f *fitting) run(ctx context.Context, all []candidate) error {
	problems, err := f.try(ctx, cluster.Settings{})
	if err != nil {
		return err
	}
	if len(problems) > 0 {
		return errors.New(strings.Join(problems, "; "))
	}
	return f.add(ctx, all)
}

// releaseLocal removes the local settings from the accepted ones, and returns the other candidates.
func (f *fitting) releaseLocal(all []candidate) (rest []candidate) {
	for _, c := range all {
		if _, fits := f.accepted.Values[c.name]; fits && c.local {
			delete(f.accepted.Values, c.name)
		} else {
			rest = append(rest, c)
		}
	}
	if len(f.accepted.Values)+len(f.accepted.HBA) == 0 {
		f.accepted = cluster.Settings{}
	}
	return rest
}

// add tries all candidates at once, and then each half, because a trial starts a server.
func (f *fitting) add(ctx context.Context, all []candidate) error {
	change := pgsettings.Change{Set: map[string]string{}}
	for _, c := range all {
		if c.name == "" {
			change.AddHBA = append(change.AddHBA, c.value)
		} else {
			change.Set[c.name] = c.value
		}
	}
	next, problems, err := f.tryChange(ctx, change)
	switch {
	case err != nil:
		return err
	case len(problems) == 0:
		f.accepted = next
	case len(all) == 1:
		f.rejected = append(f.rejected, leftOut(all, strings.Join(problems, "; "))...)
	default:
		if err := f.add(ctx, all[:len(all)/2]); err != nil {
			return err
		}
		return f.add(ctx, all[len(all)/2:])
	}
	return nil
}

func (f *fitting) tryChange(ctx context.Context, change pgsettings.Change) (next cluster.Settings, problems []string, err error) {
	next, err = change.Apply(f.accepted)
	if err != nil {
		return next, []string{err.Error()}, nil //nolint:nilerr // too large a change is a problem like any other
	}
	problems, err = f.try(ctx, next)
	return next, problems, err
}

func leftOut(candidates []candidate, why string) (all []description.Difference) {
	for _, c := range candidates {
		d := description.Difference{Key: description.KeySettings + "." + c.name, Text: "it was " + c.value + ", and is left out (" + why + ")",
			Next: "Fix the cause, and run `holdfast config set`"}
		if c.name == "" {
			d.Key, d.Text = description.KeyHBA, "the rule '"+c.value+"' is left out ("+why+")"
		} else if c.local {
			d.Key, d.Text = "postgres.settings."+c.name, "it does not fit this host ("+why+")"
		}
		all = append(all, d)
	}
	return all
}

// settingLine is a setting as the agent writes it, and as a restore copies it into postgresql.conf.
func settingLine(name, value string) string { return name + " = " + pgconf.QuoteValue(value) }

// lastLineOf returns the line of conf that decides a setting, or "".
func lastLineOf(conf, setting string) (last string) {
	for line := range strings.Lines(conf) {
		if name, _ := pgconf.ParseSetting(line); name == strings.ToLower(setting) {
			last = strings.TrimSpace(line)
		}
	}
	return last
}

// withoutSettings comments out the lines that have exactly these settings. A value that the restore
// has lowered for this host stays.
func withoutSettings(conf string, settings []candidate) string {
	var b strings.Builder
	for line := range strings.Lines(conf) {
		if slices.ContainsFunc(settings, func(c candidate) bool { return strings.TrimSpace(line) == settingLine(c.name, c.value) }) {
			b.WriteString("# see `holdfast config list`: ")
		}
		b.WriteString(line)
	}
	return b.String()
}
