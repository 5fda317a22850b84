package replica

import (
	"context"
	"errors"
	"slices"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// baseKey holds the base of an epoch or a stream for as long as that exists. Earlier releases do not write it.
func baseKey(epoch uint64) string { return Dir(epoch) + "base.json" }

// Route returns the positions at which a copy at from enters each epoch or stream on its way into that of to.
// It applies its current one's increments up to the next position's TXID, and goes on there.
// The route is empty if one of them began with a snapshot, or if the copy has gone past a base.
func (r *Replica) Route(ctx context.Context, from, to Base) (route []Base, err error) {
	for to.Epoch > from.Epoch {
		source, number := r.locate(to)
		base, err := readRecord[Base](ctx, source, baseKey(number))
		if errors.Is(err, bucket.ErrNotFound) || errors.Is(err, ErrDamaged) || err == nil && base.Epoch >= to.Epoch {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		to.TXID = base.TXID
		route, to = append(route, to), base
	}
	if to.Epoch != from.Epoch || to.Stream != from.Stream || to.TXID < from.TXID {
		return nil, nil
	}
	slices.Reverse(route)
	return route, nil
}

// Includes reports whether the current history provably continues from p.
func (r *Replica) Includes(ctx context.Context, p Position) (bool, error) {
	h, err := r.History(ctx)
	if err != nil || h.Current == nil {
		return false, err
	}
	e := h.Current
	if e.Number == p.Epoch {
		beat, err := r.Heartbeat(ctx, e)
		return err == nil && p.TXID <= beat.TXID, err
	}
	for e.Parent != nil && !e.Forced {
		if e.Parent.Epoch <= p.Epoch {
			return e.Parent.Epoch == p.Epoch && p.TXID <= e.Parent.TXID, nil
		}
		if e, err = r.Epoch(ctx, e.Parent.Epoch); errors.Is(err, bucket.ErrNotFound) { // it has expired
			return false, nil
		} else if err != nil {
			return false, err
		}
	}
	return false, nil
}
