package history

import (
	"net/http"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
)

var _ = register(operation{name: "bucket-outage", kind: fault, weight: 3, roles: primaryOnly, claims: theBucket, tells: []string{"archive-failing"}, run: func(a *act) func() {
	a.store.Change(func(b *s3test.Behaviour) { b.Down = true })
	return func() { a.store.Change(func(b *s3test.Behaviour) { b.Down = false }) }
}})

// bucket-stall accepts requests and answers none until it ends.
var _ = register(operation{name: "bucket-stall", kind: fault, weight: 2, roles: primaryOnly, claims: theBucket, tells: []string{"archive-failing"}, run: func(a *act) func() {
	a.store.Change(func(b *s3test.Behaviour) { b.Stalled = true })
	return func() { a.store.Change(func(b *s3test.Behaviour) { b.Stalled = false }) }
}})

// bucket-throttle rejects every request for some seconds, and then one in ten.
var _ = register(operation{name: "bucket-throttle", kind: fault, roles: primaryOnly, claims: theBucket, run: func(a *act) func() {
	until, requests := time.Now().Add(time.Duration(a.pick(5))*time.Second), 0
	a.store.Change(func(b *s3test.Behaviour) {
		b.SlowDown = func(*http.Request) bool { requests++; return time.Now().Before(until) || requests%10 == 0 }
	})
	return func() { a.store.Change(func(b *s3test.Behaviour) { b.SlowDown = nil }) }
}})
