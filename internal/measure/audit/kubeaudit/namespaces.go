package kubeaudit

import "slices"

// namespaceIndex holds positions in a list. Without it, each object of a large input would be
// compared with all others.
type namespaceIndex struct {
	size int
	in   map[string][]int
	open []int // their namespace is missing or a variable
}

func isOpenNamespace(namespace string) bool { return namespace == "" || hasVariable(namespace) }

// near returns the items for which sameNamespace(o) may hold, in their order. The caller must not change them.
func (l *list[T]) near(o object) []T {
	x := &l.namespaces
	if x.size != len(l.items) {
		*x = namespaceIndex{size: len(l.items), in: map[string][]int{}}
		for i, item := range l.items {
			namespace := item.head().Metadata.Namespace
			if isOpenNamespace(namespace) {
				x.open = append(x.open, i)
			} else {
				x.in[namespace] = append(x.in[namespace], i)
			}
		}
	}
	own := x.in[o.Metadata.Namespace]
	if isOpenNamespace(o.Metadata.Namespace) || len(own)+len(x.open) > len(l.items)/2 { // a copy would save little
		return l.items
	}
	positions := slices.Concat(own, x.open)
	slices.Sort(positions)
	found := make([]T, len(positions))
	for n, i := range positions {
		found[n] = l.items[i]
	}
	return found
}
