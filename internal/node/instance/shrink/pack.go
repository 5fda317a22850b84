package shrink

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
)

const (
	stepPages   = 256
	stepBytes   = 4 << 20
	rowsPerPage = 291 // at most, with pages of 8 kB
	vacuums     = 10  // for all the space that there is to gain
)

// rowsOf returns every possible row address in a range of pages. PostgreSQL 13 cannot scan a range.
func rowsOf(from, to uint32) []pgtype.TID {
	all := make([]pgtype.TID, 0, (to-from)*rowsPerPage)
	for page := from; page < to; page++ {
		for row := range uint16(rowsPerPage) {
			all = append(all, pgtype.TID{BlockNumber: page, OffsetNumber: row + 1, Valid: true})
		}
	}
	return all
}

// packRows empties the table's last pages, until the earlier ones are full.
func (s *shrinker) packRows(ctx context.Context, t table) error {
	pages, err := s.pages(ctx, t)
	if err != nil {
		return err
	}
	between := max(pages/vacuums, 8*stepPages)
	for end, vacuumedAt, more := pages, pages, true; more && end > 1; {
		s.progress(fmt.Sprintf("moving the rows of %s: page %d of %d", t.Name, end, pages))
		if err := s.awaitSpace(ctx); err != nil {
			return err
		}
		start := end - min(stepPages, max(end/8, 1))
		if more, err = s.emptyPages(ctx, t, start, end); err != nil {
			return err
		}
		if end = start; more && vacuumedAt-end >= between {
			if err := s.vacuum(ctx, t.Name); err != nil {
				return err
			}
			vacuumedAt = end
		}
	}
	return s.vacuum(ctx, t.Name)
}

// emptyPages reports whether every row has found room before start. An update stays on its page
// until that is full, and one transaction keeps the page from being pruned meanwhile.
func (s *shrinker) emptyPages(ctx context.Context, t table, start, end uint32) (moved bool, err error) {
	update := fmt.Sprintf("UPDATE ONLY %s SET %s = %[2]s WHERE ctid = ANY ($1::tid[]) RETURNING ctid", t.Name, t.Column)
	tx, err := s.conn.Begin(ctx)
	if err != nil {
		return false, err
	}
	defer func() { _ = tx.Rollback(ctx) }()
	var occupied map[uint32]bool // the pages that the rows were on
	for left := rowsOf(start, end); len(left) > 0; {
		rows, _ := tx.Query(ctx, update, left)
		if left, err = pgx.CollectRows(rows, pgx.RowTo[pgtype.TID]); err != nil {
			return false, fmt.Errorf("move rows: %w", err)
		}
		left = slices.DeleteFunc(left, func(row pgtype.TID) bool { return row.BlockNumber < start })
		now := map[uint32]bool{}
		for _, row := range left {
			if row.BlockNumber >= end || occupied != nil && !occupied[row.BlockNumber] {
				return false, nil
			}
			now[row.BlockNumber] = true
		}
		occupied = now
	}
	return true, tx.Commit(ctx)
}

// packToast stores each large value again. It goes to the first free pages, so after one pass all
// values are at the front, whatever their order was.
func (s *shrinker) packToast(ctx context.Context, t table) error {
	if t.Toast == "" || len(t.Toastable) == 0 {
		return nil
	}
	var size, used int64
	query := "SELECT pg_relation_size($1::text::regclass), coalesce(sum(pg_column_size(chunk_data) + 40), 0) FROM " + t.Toast
	if err := s.conn.QueryRow(ctx, query, t.Toast).Scan(&size, &used); err != nil {
		return fmt.Errorf("measure %s: %w", t.Toast, err)
	}
	if size-used < max(size/4, 1<<20) {
		return nil
	}
	pages, err := s.pages(ctx, t)
	if err != nil {
		return err
	}
	var sizes, copies []string
	for _, c := range t.Toastable {
		sizes = append(sizes, fmt.Sprintf("coalesce(pg_column_size(%s), 0)::bigint", c))
		copies = append(copies, fmt.Sprintf("%s = ((ARRAY[ROW(holdfast_row.*)::%s])[1]).%[1]s", c, t.Name)) // a plain assignment would keep the stored value
	}
	list := fmt.Sprintf("SELECT ctid, %s FROM ONLY %s WHERE ctid = ANY ($1::tid[])", strings.Join(sizes, " + "), t.Name)
	update := fmt.Sprintf("UPDATE ONLY %s holdfast_row SET %s WHERE ctid = ANY ($1::tid[])", t.Name, strings.Join(copies, ", "))
	var unvacuumed int64
	for page := uint32(0); page < pages; page += stepPages {
		s.progress(fmt.Sprintf("moving the large values of %s: page %d of %d", t.Name, page, pages))
		steps, err := s.listSteps(ctx, list, rowsOf(page, min(page+stepPages, pages)))
		if err != nil {
			return err
		}
		for _, x := range steps {
			if err := s.awaitSpace(ctx); err != nil {
				return err
			}
			if _, err := s.conn.Exec(ctx, update, x.rows); err != nil {
				return fmt.Errorf("move large values: %w", err)
			}
			unvacuumed += x.bytes
			if unvacuumed >= (size-used)/vacuums {
				if err := s.vacuum(ctx, t.Toast); err != nil {
					return err
				}
				unvacuumed = 0
			}
		}
	}
	return s.vacuum(ctx, t.Name)
}

// step is the work of one transaction.
type step struct {
	rows  []pgtype.TID
	bytes int64
}

func (s *shrinker) listSteps(ctx context.Context, list string, candidates []pgtype.TID) (steps []step, err error) {
	var row pgtype.TID
	var bytes int64
	rows, _ := s.conn.Query(ctx, list, candidates)
	_, err = pgx.ForEachRow(rows, []any{&row, &bytes}, func() error {
		if len(steps) == 0 || steps[len(steps)-1].bytes >= stepBytes {
			steps = append(steps, step{})
		}
		last := &steps[len(steps)-1]
		last.rows, last.bytes = append(last.rows, row), last.bytes+bytes
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the large values: %w", err)
	}
	return steps, nil
}
