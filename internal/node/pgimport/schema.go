//go:build linux

package pgimport

import (
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"
)

//go:embed schema.sql
var schemaSQL string

// schema maps each object, such as `table column "public"."t"."id"`, to a hash of its definition.
// A missing object reads as zero.
type schema map[string]int64

func readSchema(ctx context.Context, c *pgx.Conn, publication string) (schema, error) {
	return readHashes(ctx, c, publication, false)
}

func readHashes(ctx context.Context, c *pgx.Conn, publication string, onlyRights bool) (schema, error) {
	s := schema{}
	var name string
	var hash int64
	rows, _ := c.Query(ctx, schemaSQL, publication, onlyRights) // ForEachRow returns the error
	if _, err := pgx.ForEachRow(rows, []any{&name, &hash}, func() error {
		s[name] = hash | 1
		return nil
	}); err != nil {
		return nil, fmt.Errorf("read the schema: %w", err)
	}
	return s, nil
}

// baseline holds the objects that differed right after pg_restore, mostly because major versions
// print definitions differently. They count as equal until either side changes.
type baseline map[string]hashes

type hashes struct {
	Source int64 `json:"source"`
	Target int64 `json:"target"`
}

// newBaseline takes the source's schema from before and after the dump, because the dump may hold
// either form of an object that changed in between.
func newBaseline(before, after, target schema) baseline {
	b := baseline{}
	for _, name := range b.differing(before, target) {
		if before[name] == after[name] {
			b[name] = hashes{before[name], target[name]}
		}
	}
	return b
}

// missing returns the objects that the dump left out.
func (b baseline) missing() (names []string) {
	for name, h := range b {
		if h.Target == 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// rightsNotes names the objects whose owner or privileges differ, which no way of printing explains.
func rightsNotes(ctx context.Context, b baseline, p pair, publication string) ([]string, error) {
	if len(b) == 0 {
		return nil, nil
	}
	source, sourceErr := readHashes(ctx, p.source, publication, true)
	target, targetErr := readHashes(ctx, p.target, publication, true)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(b)), func(name string) bool {
		return source[name] == 0 || target[name] == 0 || source[name] == target[name]
	})
	if err := cmp.Or(sourceErr, targetErr); err != nil || len(names) == 0 {
		return nil, err
	}
	return []string{"These objects have another owner or other privileges than on the source, so compare them in psql: " + list(names) + "."}, nil
}

func (b baseline) differing(source, target schema) (names []string) {
	for _, side := range []schema{source, target} {
		for name := range side {
			if now := (hashes{source[name], target[name]}); now.Source != now.Target && now != b[name] {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// differences describes each object that differs.
func (b baseline) differences(source, target schema) []string {
	names := b.differing(source, target)
	for i, name := range names {
		switch {
		case target[name] == 0:
			names[i] += " (only on the source)"
		case source[name] == 0:
			names[i] += " (only on the target)"
		default:
			names[i] += " (changed)"
		}
	}
	return names
}

func compareSchemas(ctx context.Context, p pair, st state) ([]string, error) {
	var source, target schema
	var both errgroup.Group
	both.Go(func() (err error) {
		source, err = readSchema(ctx, p.source, st.name())
		return err
	})
	both.Go(func() (err error) {
		target, err = readSchema(ctx, p.target, st.name())
		return err
	})
	if err := both.Wait(); err != nil {
		return nil, err
	}
	return st.Baseline.differences(source, target), nil
}

func schemaBlocker(differences []string) string {
	return "the schemas differ: " + shortList(differences) + ". Make the same change on the target as user holdfast, undo it, or abort and start again"
}
