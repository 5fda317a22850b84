package archive

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

const successorKey = "holdfast/successor.json"

// nextArchive names the archive beside this one in which the cluster went on after a major upgrade.
type nextArchive struct {
	Name string `json:"name"`
}

// SetSuccessor records that later commits are in the archive of that name.
func (a *Archive) SetSuccessor(ctx context.Context, name string) error {
	if have, err := getJSON[nextArchive](ctx, a, successorKey); err == nil && have.Name == name {
		return nil
	}
	return putJSON(ctx, a, successorKey, nextArchive{name})
}

// Successor returns the URL of the archive that continues this one, or "".
func (a *Archive) Successor(ctx context.Context) (string, error) {
	name, err := a.successorName(ctx)
	if name == "" {
		return "", err
	}
	return strings.TrimSuffix(strings.TrimRight(a.URL(), "/"), a.Cluster) + name, nil
}

func (a *Archive) successorName(ctx context.Context) (string, error) {
	next, err := getJSON[nextArchive](ctx, a, successorKey)
	switch {
	case errors.Is(err, bucket.ErrNotFound):
		return "", nil
	case err != nil:
		return "", fmt.Errorf("cannot tell whether a major upgrade has ended %s: %w", a.URL(), err)
	}
	return next.Name, nil
}

// Latest returns the archive that has the cluster's latest commits. That is a itself, unless a
// major upgrade has ended it.
func (a *Archive) Latest(ctx context.Context) (*Archive, error) {
	for {
		name, err := a.successorName(ctx)
		if name == "" {
			return a, err
		}
		if !continues(name, a.Cluster) {
			return nil, Corrupt(successorKey, fmt.Errorf("%q cannot continue %s", name, a.URL()))
		}
		a = a.beside(name)
	}
}

// continues reports whether a major upgrade can lead from the name old to next. No such names form a cycle.
func continues(next, old string) bool {
	base, major := splitName(old)
	nextBase, nextMajor := splitName(next)
	isFirstUpgrade := nextBase == old && nextMajor > 0
	return isFirstUpgrade || nextBase == base && nextMajor > major
}

var upgradedName = regexp.MustCompile(`^(.+)-pg([1-9][0-9])$`)

// splitName undoes cluster.UpgradedArchive. The major version is 0 for any other name.
func splitName(name string) (base string, major int) {
	m := upgradedName.FindStringSubmatch(name)
	if m == nil {
		return name, 0
	}
	major, _ = strconv.Atoi(m[2]) // it is two digits
	return m[1], major
}

// beside returns another archive under the same prefix, with the same keys.
func (a *Archive) beside(name string) *Archive {
	return &Archive{Cluster: name, Bucket: bucket.Sub(a.parent, name), parent: a.parent,
		recipients: a.recipients, recipientKeys: a.recipientKeys, identities: a.identities}
}

// Predecessors returns the readable archives from before major upgrades, the latest first.
func (a *Archive) Predecessors(ctx context.Context) (all []*Archive) {
	base, own := splitName(a.Cluster)
	if own == 0 || a.parent == nil {
		return nil
	}
	var names []string
	for major := own - 1; major >= postgres.MinMajor; major-- {
		names = append(names, cluster.UpgradedArchive(base, major))
	}
	for _, name := range append(names, base) {
		old := a.beside(name)
		if next, _ := old.Successor(ctx); next != "" {
			all = append(all, old)
		}
	}
	return all
}

// CopyAcrossUpgrade is Copy for a dst that may hold the cluster as it was before a major upgrade.
// It then completes dst, copies src beside it, and makes that the successor of dst. It returns the
// archive that src went to.
func CopyAcrossUpgrade(ctx context.Context, dst, src *Archive, progress ProgressFunc) (*Archive, CopyResult, error) {
	outdated, old, err := precedes(ctx, dst, src)
	if err != nil {
		return dst, CopyResult{}, err
	}
	if !outdated {
		copied, err := Copy(ctx, dst, src, progress)
		return dst, copied, err
	}
	var rest CopyResult
	if old != nil {
		if rest, err = Copy(ctx, dst, old, progress); err != nil {
			return dst, rest, fmt.Errorf("copy the last commits before the major upgrade: %w", err)
		}
	}
	base, _ := splitName(dst.Cluster)
	_, major := splitName(src.Cluster)
	next := dst.beside(cluster.UpgradedArchive(base, major))
	copied, err := Copy(ctx, next, src, progress)
	if err != nil {
		return next, copied, err
	}
	copied.Objects, copied.Bytes = copied.Objects+rest.Objects, copied.Bytes+rest.Bytes
	copied.Corrupt, copied.Damaged = append(copied.Corrupt, rest.Corrupt...), append(copied.Damaged, rest.Damaged...)
	if err := dst.SetSuccessor(ctx, next.Cluster); err != nil {
		return next, copied, fmt.Errorf("record the major upgrade in %s: %w", dst.URL(), err)
	}
	return next, copied, nil
}

// precedes reports whether dst is a copy of a predecessor of src. old is that predecessor, or nil if
// its objects have been deleted.
func precedes(ctx context.Context, dst, src *Archive) (outdated bool, old *Archive, _ error) {
	if _, major := splitName(src.Cluster); major == 0 {
		return false, nil, nil
	}
	theirs, err := dst.ReadIdentity(ctx)
	if errors.Is(err, ErrNoArchive) {
		return false, nil, nil
	} else if err != nil {
		return false, nil, err
	}
	ours, err := src.requireIdentity(ctx)
	if err != nil || ours.SystemID == theirs.SystemID {
		return false, nil, err
	}
	for _, old := range src.Predecessors(ctx) {
		switch id, err := old.ReadIdentity(ctx); {
		case errors.Is(err, ErrNoArchive):
			outdated = ours.Owner != "" && ours.Owner == theirs.Owner
		case err != nil:
			return false, nil, err
		case id.SystemID == theirs.SystemID:
			return true, old, nil
		}
	}
	return outdated, nil, nil
}
