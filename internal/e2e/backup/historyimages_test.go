package backup

import (
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// revertHost brings one member back from an image. No commit may be lost.
func (h *history) revertHost() {
	h.AwaitHealthy()
	n := h.Nodes[h.random.IntN(len(h.Nodes))]
	image := h.Snapshot(n)
	h.load.AwaitWrites()
	h.fillSegments(h.random.IntN(2))
	h.revert(image, n)
	h.boot(n)
	h.load.AwaitWrites()
	h.AwaitHealthy()
	delete(h.facts, "ALTER SYSTEM")
}

// revertAll loses commits, which the archive must keep. The cluster goes on in a new archive.
func (h *history) revertAll() {
	if h.down {
		return
	}
	h.AwaitHealthy()
	h.check()
	taken := time.Now()
	image := h.Snapshot()
	h.load.AwaitWrites()
	h.fillSegments(h.random.IntN(2))
	delete(h.facts, "ALTER SYSTEM")
	archived := h.factsBefore(time.Now())
	h.awaitArchived()
	h.revert(image, h.Nodes...)
	h.load.Forget(taken)
	h.boot(h.Nodes...)
	if h.load.AwaitWrites(); h.random.IntN(2) == 0 {
		h.switchOver()
	}
	h.awaitRefusal()
	h.must(h.restoreElsewhere(h.from(), archived...))

	old := h.server.Options(h.prefix).URL + "\n"
	h.prefix = fmt.Sprint("pg", h.next())
	for _, n := range h.Nodes {
		n.EditConfig(strings.NewReplacer(old, h.server.Options(h.prefix).URL+"\n").Replace)
	}
	h.reload()
	var err error
	h.bucket, err = bucket.Open(h.t.Context(), h.server.Options(h.prefix+"/"+clustertest.Name))
	h.must(err)
	h.disturbed = time.Now()
}

// secondWriter boots a copy of one host or of all, which must keep out of the archive.
func (h *history) secondWriter() {
	if h.down {
		return
	}
	h.AwaitHealthy()
	h.check()
	one := h.Nodes[h.random.IntN(len(h.Nodes))]
	if h.random.IntN(2) == 0 {
		twin := fixture{h.Copy(h.Snapshot()), h.t}
		defer twin.discard()
		twin.boot(twin.Nodes...)
		twin.awaitRefusal()
		return
	}
	twin := fixture{h.Copy(h.Snapshot(one)), h.t}
	defer twin.discard()
	n := twin.Node(one.Name)
	twin.boot(n)
	if r := n.Run("cluster", "recover", "--yes"); r.Code == 0 && strings.Contains(r.String(), "The archive cannot be read") { // it is throttled
		twin.awaitRefusal()
	} else if r.Code != 4 || !strings.Contains(r.Stderr, "a primary is writing") {
		h.t.Fatalf("a recovery beside production: %s", r)
	}
}

func (c fixture) discard() {
	if c.kill(c.Nodes...); !c.t.Failed() {
		c.must(os.RemoveAll(c.Dir))
	}
}
