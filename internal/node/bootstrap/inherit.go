package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/postgres/extension"
	"github.com/holdfast-db/holdfast/internal/postgres/hba"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// inheritSettings gives the first state of a restored cluster the cluster-wide settings and rules
// of the archive's description, and reports how the two clusters differ. Only the end of ctx is an
// error, because the database matters more than its configuration.
func (b *Bootstrapper) inheritSettings(ctx context.Context, r *cluster.ClusterState) error {
	if b.proc.Config.FromArchive.URL == "" {
		return nil
	}
	if b.inherited == nil {
		b.obs.SetStartup(b.proc.Config.Node + " is checking the settings of the restored cluster")
		defer b.obs.SetStartup("")
		settings, differences := b.inherit(ctx)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		b.reportDifferences(differences)
		b.inherited = &settings
	}
	r.Settings = *b.inherited
	return nil
}

// inherit returns the settings that fit this host.
func (b *Bootstrapper) inherit(ctx context.Context) (cluster.Settings, []description.Difference) {
	old, err := backup.SourceDescription(ctx, b.proc.Config.FromArchive)
	if errors.Is(err, archive.ErrNoDescription) {
		b.proc.Log.Info("the archive has no description of its cluster; only node.yaml configures this one")
		return cluster.Settings{}, nil
	} else if err != nil {
		return cluster.Settings{}, []description.Difference{{Key: "description", Text: "it cannot be read: " + err.Error(),
			Next: "Set the old cluster's client rules and settings again with `holdfast config set`"}}
	}
	rules, moved := description.Relocate(description.KeyHBA, old.HBA, old.Hosts(), b.describeSelf(old).Hosts())
	wanted, archivers := candidatesOf(old.Settings, rules)
	f := b.fitToHost(ctx, wanted, b.settingsOutsideNodeFile(old))
	b.proc.Log.Info("carried over the cluster-wide configuration", "settings", len(f.accepted.Values), "rules", len(f.accepted.HBA))
	return f.accepted, slices.Concat(f.rejected, archivers, moved, b.checkAccess(old, f.accepted.HBA),
		description.Compare(old, b.describeSelf(old)), b.missingPackages(old))
}

// settingsOutsideNodeFile returns the settings of the old node.yaml that only postgresql.conf has here.
func (b *Bootstrapper) settingsOutsideNodeFile(old description.Description) map[string]string {
	conf, _ := b.readConf() // fitToHost reports the error
	settings := old.Config().Postgres.Settings
	maps.DeleteFunc(settings, func(name, was string) bool {
		_, own := b.proc.Config.Postgres.Settings[name]
		_, shared := old.Settings[name]
		return own || shared || lastLineOf(conf, name) != settingLine(name, was)
	})
	return settings
}

// describeSelf counts the old node.yaml's settings that are in force as part of this one.
func (b *Bootstrapper) describeSelf(old description.Description) description.Description {
	c := *b.proc.Config
	c.Mode = b.mode
	c.Postgres.Settings = pgsettings.Merge(b.settingsOutsideNodeFile(old), c.Postgres.Settings)
	c.Members = b.proc.Roster.Members()
	for i, m := range c.Members {
		c.Members[i].Address = b.proc.Platform().Resolve(m.Address)
	}
	return description.Of(&c)
}

// fitToHost takes the wanted settings out of postgresql.conf, where the restore has put them. There, one that
// does not fit would stay in force, and the others would outlast `config unset`. Those of local stay if they fit.
func (b *Bootstrapper) fitToHost(ctx context.Context, wanted []candidate, local map[string]string) fitting {
	all := slices.Concat(localCandidates(local), wanted)
	if len(all) == 0 {
		return fitting{}
	}
	conf, err := b.readConf()
	if err == nil {
		err = b.writeConf(withoutSettings(conf, all))
	}
	if err != nil {
		return fitting{rejected: leftOut(wanted, "postgresql.conf cannot be edited: "+err.Error())}
	}
	f := fitting{try: b.inst.TrySettings}
	err = f.run(ctx, all)
	if err == nil {
		err = b.writeConf(withoutSettings(conf, f.releaseLocal(all)))
	}
	if err != nil {
		return fitting{rejected: leftOut(wanted, "it could not be checked: "+errors.Join(err, b.writeConf(conf)).Error())}
	}
	return f
}

func (b *Bootstrapper) confPath() string { return filepath.Join(b.inst.DataDir(), "postgresql.conf") }

func (b *Bootstrapper) readConf() (conf string, err error) {
	err = b.inst.AsPostgres(func() error {
		text, err := os.ReadFile(b.confPath())
		conf = string(text)
		return err
	})
	return conf, err
}

func (b *Bootstrapper) writeConf(conf string) error {
	return b.inst.AsPostgres(func() error { return atomicfile.Write(b.confPath(), []byte(conf), 0o600) })
}

// checkAccess names cluster-wide rules that turn away this host's network, when the old hosts had
// names and Relocate could not adapt them. They stay, because the clients may be elsewhere.
func (b *Bootstrapper) checkAccess(old description.Description, rules []string) []description.Difference {
	if slices.ContainsFunc(old.Hosts(), func(host string) bool { return net.ParseIP(host) != nil }) {
		return nil
	}
	addresses, _ := net.InterfaceAddrs() // without any, nothing is named
	var own []*net.IPNet
	for _, a := range addresses {
		if network, ok := a.(*net.IPNet); ok && network.IP.IsGlobalUnicast() {
			own = append(own, network)
		}
	}
	admits := func(rules []string) bool {
		return slices.ContainsFunc(own, func(n *net.IPNet) bool { return hba.MayAdmit(rules, n.IP, own) })
	}
	if base := b.proc.Config.Postgres.HBA; !admits(base) || admits(slices.Concat(rules, base)) {
		return nil
	}
	return []description.Difference{{Key: description.KeyHBA, Text: "the old cluster's rules reject every client in the new hosts' network",
		Next: "If your clients are there, add a rule with `holdfast config set --first --hba`"}}
}

func (b *Bootstrapper) missingPackages(old description.Description) (all []description.Difference) {
	installed, _ := extension.Packages(os.DirFS("/"), b.inst.Major(), nil)
	for _, name := range old.Extensions.Packages {
		if !slices.Contains(installed, name) {
			all = append(all, description.Difference{Key: "extensions." + name, Text: fmt.Sprintf("this host lacks the package postgresql-%d-%s", b.inst.Major(), name),
				Next: "Install it with `holdfast cluster deploy --extension " + name + "`, or add it to the image"})
		}
	}
	return all
}
