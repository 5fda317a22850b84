package archiveapi

import (
	"fmt"
	"slices"
	"strings"
)

// LossKind is the name by which a user accepts a Loss.
type LossKind string

// The kinds. Scripts and node.yaml rely on these names.
const (
	MissingWAL         LossKind = "missing-wal"
	SuspectBackup      LossKind = "suspect-backup"
	FailedVerification LossKind = "failed-verification"
	OtherHistory       LossKind = "other-history"
)

// CheckLossKinds refuses a name that no loss has.
func CheckLossKinds(names []string) error {
	for _, name := range names {
		if !slices.Contains([]LossKind{MissingWAL, SuspectBackup, FailedVerification, OtherHistory}, LossKind(name)) {
			return fmt.Errorf("no loss is named %q: use %s, %s, %s or %s", name, MissingWAL, SuspectBackup, FailedVerification, OtherHistory)
		}
	}
	return nil
}

// Loss is a known reason for which a restore lacks data, or may.
type Loss struct {
	Kind LossKind `json:"name"`
	Text string   `json:"text"`
}

// Losses must be accepted by the user before a restore counts as a success.
type Losses []Loss

// Except returns the losses that accepted does not name.
func (all Losses) Except(accepted []string) Losses {
	return slices.DeleteFunc(slices.Clone(all), func(l Loss) bool { return slices.Contains(accepted, string(l.Kind)) })
}

// Names returns the kinds, separated by commas.
func (all Losses) Names() string {
	var names []string
	for _, l := range all {
		names = append(names, string(l.Kind))
	}
	return strings.Join(names, ",")
}
