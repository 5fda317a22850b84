package config

import (
	"cmp"
	"fmt"
)

// WithRetention returns a with the values that are not zero.
func (a Archive) WithRetention(keep int, keepFor string) Archive {
	a.Keep, a.KeepFor = cmp.Or(keep, a.Keep), cmp.Or(keepFor, a.KeepFor)
	return a
}

func (p ArchivePolicy) keepsAll() bool { return p.Keep == 0 && p.KeepFor == 0 }

// KeepsLessThan reports whether a may delete a backup that other keeps.
func (a Archive) KeepsLessThan(other Archive) bool {
	p, _ := a.Policy()
	q, _ := other.Policy()
	return !p.keepsAll() && (q.keepsAll() || p.Keep < q.Keep || p.KeepFor < q.KeepFor)
}

// RetentionText says what a keeps, such as "14d and at least 2 full backups".
func (a Archive) RetentionText() string {
	a.setDefaults()
	switch p, _ := a.Policy(); {
	case p.keepsAll():
		return "every backup"
	case p.Keep == 0:
		return a.KeepFor + " of backups"
	case p.KeepFor == 0:
		return fmt.Sprintf("%d full backups", p.Keep)
	}
	return fmt.Sprintf("%s and at least %d full backups", a.KeepFor, a.Keep)
}
