//go:build mutations

package cluster

// MutationsEnabled reports whether this build contains the mutations.
const MutationsEnabled = true

var mutationNames = [MutationEnd]string{
	"correct", "naming-drops-x", "clients-before-s", "remove-without-wait", "raise-without-wait", "sample-before-in-force",
	"row-by-commit", "reload-is-in-force", "cas-without-version", "unknown-means-failed", "retry-on-conflict",
	"restart-forgets-writes", "leader-edits-s", "widen-before-commit", "lower-before-commit", "holder-ignored",
	"choice-by-replay", "choice-by-promise", "choice-by-control-file", "timeline-reused", "stale-report", "reclone-in-s",
	"incarnation-ignored", "duplicate-names", "report-before-receivers-gone", "credential-kept", "durable-allows",
	"local-read", "voter-unchecked", "permits-durable", "bump-while-degraded", "follow-before-commit", "no-recruit",
	"promise-not-synced", "quorum-off-by-one", "priority-first", "degrade-before-commit", "return-early",
	"restart-allows-clients", "no-canary", "amnesiac-counted", "in-flight-forgotten", "start-not-stopped", "amnesiac-leads",
	"own-disk-always", "reader-in-s", "foreign-kept", "stop-hangs", "waits-for-diverged", "leaves-anyway",
	"self-promotion-trusted", "self-promoted-behind",
	"leader-ignores-links", "primary-ignores-links",
	"votes-at-once", "consent-never-expires", "recovery-ignores-life", "lineage-ignored",
	"keeper-behind", "admits-before-copy", "rollback-unfenced", "result-outlives-phase", "release-before-stop",
	"log-before-revocation", "former-log-not-kept", "former-log-discarded-early", "rollback-always-removes-log", "rollback-ends-early",
	"yield-not-saved", "moves-running-data", "members-moved-aside", "yield-ends-early",
	"damaged-promoted", "rebuild-from-unchecked",
	"links-unwritten", "links-damaged",
	"slow-is-dead", "repeats-vain-failover",
	"deletes-last-copy", "repairs-last-copy", "swaps-unrecorded", "rewind-unmarked",
	"required-unblocked", "required-goes-short", "refused-force-stays", "force-outlives-change", "recovery-ignores-lost-wal", "waits-for-wiped",
	"gives-up-unarchived", "elects-unconfirmed-copy", "discards-offered-copy", "rollback-consent-stays", "rollback-unmarked", "elects-given-up",
	"force-skips-archive", "force-ignores-unread-archive", "recovery-skips-archive", "replays-given-up",
	"incompatible-promoted", "raises-mode-unspared", "switches-to-unchecked", "switches-for-damage-again", "carries-while-open", "elects-without-carried", "admits-before-replay",
}

func (m Mutation) String() string {
	if m < MutationEnd {
		return mutationNames[m]
	}
	return "unknown mutation"
}
