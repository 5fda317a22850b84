package history

import (
	"net/http"
	"strings"
)

// second-writer boots copies of all hosts, or of one, on a network that reaches only the bucket.
// They must keep out of the archive.
var _ = register(operation{name: "second-writer", kind: fault, claims: everything, run: func(a *act) func() {
	all := choose(a, true, false)
	var images map[string]image
	if all {
		images = a.imageAll()
	} else {
		images = map[string]image{a.on.Name(): a.on.takeImage()}
	}
	each(a.members(), (*member).boot)
	a.awaitHealthy()
	a.awaitArchived()

	twin := a.newSite("twin-", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer twin.release()
	for range a.allHosts() { // in the same order, so that each has its original's address
		if m := twin.newHost(); images[m.Name()] != nil {
			m.revert(images[m.Name()])
			m.enlist()
		}
	}
	each(twin.members(), (*member).boot)
	if all {
		twin.awaitRefusal()
		return nil
	}
	m := twin.members()[0]
	a.await(recovery, "the copy's agent", func() error { _, err := m.status(); return err })
	if out, err := m.holdfast("cluster", "recover", "--yes"); exitCode(err) != exitRefused || !strings.Contains(err.Error(), "a primary is writing") {
		failf(durability, "a recovery beside production is not refused: %v\n%s", err, out)
	}
	return nil
}})
