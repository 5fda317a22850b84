package archive

import (
	"context"
	"strings"
)

// suspectName is under the second of backupDirs. It holds Backup.Suspect.
const suspectName = "/suspect"

// MarkSuspect records that a backup may hold a damaged page. A verification does not end that,
// because it cannot tell an outdated page from a good one.
func (a *Archive) MarkSuspect(ctx context.Context, id, why string) error {
	_, extras := backupDirs(id)
	return a.Bucket.Put(ctx, extras+suspectName, strings.NewReader(why))
}

func (b *Backup) loadSuspect(ctx context.Context, a *Archive, has func(key string) bool) error {
	_, extras := backupDirs(b.ID)
	key := extras + suspectName
	if !has(key) {
		return nil
	}
	text, err := a.readDocument(ctx, File{Key: key})
	b.Suspect = strings.TrimSpace(string(text))
	if b.Suspect == "" {
		b.Suspect = "its member had a damaged page"
	}
	if IsDamage(err) {
		return nil
	}
	return err
}

// Doubt says why b may not restore correctly although its listing is complete, or returns "".
func (b Backup) Doubt() string {
	if v := b.Verification; v != nil && !v.OK {
		return "it failed verification"
	}
	return b.Suspect
}
