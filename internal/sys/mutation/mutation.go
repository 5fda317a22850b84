// Package mutation names the deliberate bugs that the oracles of e2e/history must detect. A build
// has one only with the tag "mutations" and -ldflags "-X PACKAGE.chosen=NAME". Otherwise the
// compiler removes their branches. The simulator's bugs are in package cluster.
package mutation

// Mutation is a deliberate bug.
type Mutation string

// The mutations.
const (
	PoolCommitsAsynchronously Mutation = "pool-commits-asynchronously"
	RestoreStopsAtBackup      Mutation = "restore-stops-at-backup"
	PlannedWorkWarns          Mutation = "planned-work-warns"
	ProxyDropsClients         Mutation = "proxy-drops-clients"
	MessagesAreSentTwice      Mutation = "messages-are-sent-twice"
	ArchiveOutageNeverEnds    Mutation = "archive-outage-never-ends"
	ProxyLeaksDescriptors     Mutation = "proxy-leaks-descriptors"
)

// Active reports whether this build has the bug.
func (m Mutation) Active() bool { return chosen == string(m) }
