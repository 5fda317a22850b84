package clustergen

import (
	"cmp"
	"maps"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/description"
)

// Inherit takes from the description of an old cluster all that s leaves open and that suits its
// members. given reports whether the user chose the value of a key of node.yaml that has a default.
// It returns the rules that it added; description.Compare names the other differences.
func (s *Spec) Inherit(d description.Description, given func(key string) bool) (added []description.Difference) {
	old, self := d.Config(), s.firstDataNode()
	rebaseFiles(old, self.Etc)
	inherit := func(key string, change func(*Spec)) {
		next := *s
		change(&next)
		if !given(key) && next.validate() == nil {
			*s = next
		}
	}
	inherit("profile", func(s *Spec) { s.Profile = old.Profile })
	if standbys := len(s.members().Promotable()) - 1; standbys > 0 { // without one, mode required would reject clients
		inherit("mode", func(s *Spec) { s.Mode = old.Mode })
		inherit("k", func(s *Spec) { s.K = min(old.K, standbys) })
	}
	if !old.CrossZone && slices.ContainsFunc(old.Members, func(m config.Member) bool { return m.Zone != "" }) { // otherwise the default is right
		inherit("cross_zone", func(s *Spec) { s.CrossZone = new(false) })
	}
	inherit("timing", func(s *Spec) { s.Timing = old.Timing })
	inherit("hooks", func(s *Spec) { s.Hooks.Timeout = old.Hooks.Timeout }) // no programs: in a rehearsal, one could take the live cluster's address
	inherit("replay", func(s *Spec) { s.Replay = old.Replay })
	inherit("page_check", func(s *Spec) { s.PageCheck = old.PageCheck })
	inherit("postgres.slot_cap", func(s *Spec) { s.SlotCap = old.Postgres.SlotCap })
	inherit("postgres.replication_port", func(s *Spec) { s.ReplicationPort = old.Postgres.ReplicationPort })
	inherit("postgres.tls", func(s *Spec) { s.TLS = old.Postgres.TLS })
	inherit("postgres.settings", func(s *Spec) { s.Settings = inheritedSettings(old.Postgres.Settings, s.Settings) })
	inherit("notify", func(s *Spec) { s.Notify = notify.Settings{Repeat: old.Notify.Repeat} })
	inherit("notify", func(s *Spec) { s.Notify.Email = old.Notify.Email }) // invalid if its password was left out
	if s.Archive.URL != "" {
		inherit("archive", func(s *Spec) { s.Archive = inheritedArchive(old.Archive, s.Archive, s.FromArchive) })
	}
	rules, added := description.Relocate("postgres.hba", old.Postgres.HBA, d.Hosts(), description.Of(s.members()).Hosts())
	if len(rules)+len(d.HBA) > 0 { // otherwise no client could connect
		inherit("postgres.hba", func(s *Spec) { s.HBA = rules })
	}
	if !slices.Equal(s.HBA, rules) {
		return nil
	}
	return added
}

// Config returns the node.yaml of the first member that runs Postgres.
func (s Spec) Config() (*config.Node, error) {
	n := s.firstDataNode()
	return config.ParseNode(n.Name+"/node.yaml", s.NodeYAML(n))
}

func (s Spec) firstDataNode() Node {
	return s.Nodes[max(0, slices.IndexFunc(s.Nodes, func(n Node) bool { return !n.Witness }))]
}

func (s Spec) members() *config.Node {
	c := &config.Node{}
	for _, n := range s.Nodes {
		c.Members = append(c.Members, n.Member)
	}
	return c
}

// Files returns the fields of c that name a file which each host needs, and which can be inherited.
func Files(c *config.Node) []*string {
	tls, a := &c.Postgres.TLS, &c.Archive
	return []*string{&tls.Cert, &tls.Key, &tls.CA, &c.Notify.Email.PasswordFile,
		&a.CredentialsFile, &a.CAFile, &a.AgeIdentityFile, &a.CopyTo.CredentialsFile, &a.CopyTo.CAFile}
}

// rebaseFiles moves the files in the old configuration directory to the new one.
func rebaseFiles(c *config.Node, etc string) {
	for _, file := range Files(c) {
		if name, inside := strings.CutPrefix(*file, path.Clean(c.Identity)+"/"); inside {
			*file = path.Join(etc, name)
		}
	}
}

func inheritedSettings(old, own map[string]string) map[string]string {
	all := map[string]string{}
	for name, value := range old {
		if !description.IsArchiver(name) && !description.DependsOnMemory(name) {
			all[name] = value
		}
	}
	maps.Copy(all, own)
	return all
}

// inheritedArchive never takes a URL, because the old archive and its copy hold another history.
func inheritedArchive(old, own config.Archive, from config.FromArchive) config.Archive {
	a := old
	a.Options, a.Location = own.Options, own.Location
	if sameBucket(old.Options, own.Options) && (from.Endpoint == "" || from.Endpoint == old.Endpoint) {
		a.Options, a.Location = inheritedAccess(old.Options, own.Options), cmp.Or(own.Location, old.Location)
	}
	a.FullEvery, a.VerifyEvery = cmp.Or(own.FullEvery, old.FullEvery), cmp.Or(own.VerifyEvery, old.VerifyEvery)
	if len(own.AgeRecipients) > 0 && !slices.Equal(own.AgeRecipients, old.AgeRecipients) { // the old key cannot verify
		a.AgeRecipients, a.AgeIdentityFile, a.VerifyEvery = own.AgeRecipients, "", own.VerifyEvery
	} else if a.AgeIdentityFile != "" {
		a.AgeIdentityFile = cmp.Or(from.AgeIdentityFile, a.AgeIdentityFile)
	}
	a.CopyTo = own.CopyTo
	if own.CopyTo.URL != "" {
		a.CopyTo.Interval = old.CopyTo.Interval
	}
	if sameBucket(old.CopyTo.Options, own.CopyTo.Options) {
		a.CopyTo.Options, a.CopyTo.Location = inheritedAccess(old.CopyTo.Options, own.CopyTo.Options), old.CopyTo.Location
	}
	return a
}

func sameBucket(old, own bucket.Options) bool {
	a, errA := url.Parse(old.URL)
	b, errB := url.Parse(own.URL)
	return errA == nil && errB == nil && a.Host != "" && a.Host == b.Host && (own.Endpoint == "" || own.Endpoint == old.Endpoint)
}

func inheritedAccess(old, own bucket.Options) bucket.Options {
	o := bucket.Options{URL: own.URL, Endpoint: old.Endpoint, Region: cmp.Or(own.Region, old.Region), PathStyle: cmp.Or(own.PathStyle, old.PathStyle),
		CAFile: cmp.Or(own.CAFile, old.CAFile), CredentialsFile: own.CredentialsFile, Profile: own.Profile}
	if own.CredentialsFile == "" { // a profile belongs to its file
		o.CredentialsFile, o.Profile = old.CredentialsFile, cmp.Or(own.Profile, old.Profile)
	}
	return o
}
