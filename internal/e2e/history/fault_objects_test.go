package history

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// damage-object deletes or truncates one of the newest objects of some kind.
var _ = register(operation{name: "damage-object", kind: fault, weight: 4, roles: primaryOnly, claims: oldBackups, run: func(a *act) func() {
	part := choose(a, "base/", "wals/", "holdfast/tail/", "holdfast/checksums/", "holdfast/backups/", "holdfast/increments/", "holdfast/settings/", "holdfast/identity.json", ".history")
	one := func(newestFirst []bucket.Object) []bucket.Object {
		return newestFirst[min(a.pick(6), len(newestFirst)-1):][:1]
	}
	a.damageArchive(part, one, func(b bucket.Bucket, key string) {
		truncate := choose(a, false, true)
		a.logf("damaging %s (truncated: %t)", key, truncate)
		if !truncate {
			must(b.Delete(a.ctx, key))
		} else if body, err := b.Get(a.ctx, key); err == nil { // the primary may have deleted it
			text, err := io.ReadAll(body)
			must(errors.Join(err, body.Close()))
			must(b.Put(a.ctx, key, bytes.NewReader(text[:len(text)/2])))
		}
	})
	return nil
}})

// lose-tails deletes the newest parts of the unfinished WAL segment.
var _ = register(operation{name: "lose-tails", kind: fault, roles: primaryOnly, claims: oldBackups, run: func(a *act) func() {
	some := func(newestFirst []bucket.Object) []bucket.Object {
		return newestFirst[:min(1+a.pick(8), len(newestFirst))]
	}
	a.damageArchive("holdfast/tail/", some, func(b bucket.Bucket, key string) { must(b.Delete(a.ctx, key)) })
	return nil
}})

// lose-full-backup deletes the newest full backup as barman does, which knows of no increments.
var _ = register(operation{name: "lose-full-backup", kind: fault, roles: primaryOnly, claims: oldBackups, run: func(a *act) func() {
	newest := func(newestFirst []bucket.Object) []bucket.Object { return newestFirst[:1] }
	a.damageArchive("base/", newest, func(b bucket.Bucket, key string) {
		must((&archive.Archive{Bucket: b}).DeleteBackup(a.ctx, strings.Split(key, "/")[1]))
	})
	return nil
}})

// damageArchive lets victims choose among the objects whose keys contain part, if there are any, and harms each.
func (a *act) damageArchive(part string, victims func(newestFirst []bucket.Object) []bucket.Object, harm func(b bucket.Bucket, key string)) {
	options := a.server.Options("")
	options.URL = a.archiveURL()
	b, err := bucket.Open(a.ctx, options)
	must(err)
	objects, err := b.List(a.ctx, "", "")
	must(err)
	var matching []bucket.Object
	for _, o := range slices.Backward(objects) {
		if strings.Contains(o.Key, part) {
			matching = append(matching, o)
		}
	}
	if len(matching) == 0 {
		a.logf("the archive has no %s", part)
		return
	}
	for _, o := range victims(matching) {
		d := newDamage(o, objects)
		a.points.addDamage(d)
		a.giveUpPointsAt(d)
		harm(b, o.Key)
	}
	a.calendar.allowTimeToNotice()
}
