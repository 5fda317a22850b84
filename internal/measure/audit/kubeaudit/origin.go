package kubeaudit

import (
	"path/filepath"
	"slices"
	"strings"
)

// origin says where an object was read, and what rendering left open. It is empty for a live object.
type origin struct {
	file     string   // holds the object
	root     string   // the entry point that renders it: an overlay, a Flux Kustomization or the file
	doubt    string   // why the object may differ from what is applied
	unknown  []string // paths of numbers and flags that are variables without a value
	misspelt []string
	fragment bool // a Cluster without storage
}

func (o origin) String() string {
	if o.root == o.file {
		return o.file
	}
	return o.file + ", through " + o.root
}

// appliedWith is false for objects of two entry points, which can be two Kubernetes clusters. Plain files count as one.
func (o origin) appliedWith(other origin) bool {
	return o.root == other.root || o.root == o.file && other.root == other.file
}

// closeness is higher for objects that more likely belong to one environment.
func (o origin) closeness(other origin) int {
	shared := func(a, b string) (n int) {
		x, y := strings.Split(a, string(filepath.Separator)), strings.Split(b, string(filepath.Separator))
		for n < min(len(x), len(y)) && x[n] == y[n] {
			n++
		}
		return n
	}
	return 1000*shared(o.root, other.root) + shared(o.file, other.file)
}

// unknownField returns the first path below one of the prefixes whose value is not known, or "".
func (o origin) unknownField(prefixes ...string) string {
	for _, path := range o.unknown {
		if slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(path, p) }) {
			return path
		}
	}
	return ""
}

type located interface{ head() object }

// closest returns the matching items that are closest to an object. A repository
// can define one name once for each of its environments.
func closest[T located](to object, items []T, match func(T) bool) (found []T) {
	best := -1
	for _, item := range items {
		if !match(item) {
			continue
		}
		if n := to.from.closeness(item.head().from); n > best {
			best, found = n, []T{item}
		} else if n == best {
			found = append(found, item)
		}
	}
	return found
}

// gap is a part of the input that was not checked.
type gap struct {
	topic     string // for the first line of the report
	what, why string
	file      string // set if it may hold objects that its neighbours refer to
	invalid   bool   // Kubernetes would refuse it
}
