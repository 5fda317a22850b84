package branch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
)

var errPortTaken = errors.New("another program has taken its port")

// startNew starts a restored branch. Only the branches of this store know that its port is reserved.
func (s Store) startNew(ctx context.Context, b *Branch, anyPort bool) error {
	for {
		if b.isFree(ctx, b.Port) {
			if err := b.launch(ctx); err == nil || b.isFree(ctx, b.Port) || b.isRunning(ctx) {
				return err
			}
		}
		if !anyPort {
			return errPortTaken
		}
		b.Port = 0
		if err := s.reservePort(ctx, b); err != nil {
			return err
		}
		if err := b.applyPort(); err != nil {
			return err
		}
	}
}

func (b *Branch) isFree(ctx context.Context, port int) bool {
	return tryListen(ctx, b.host(), port) == nil
}

func tryListen(ctx context.Context, host string, port int) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, fmt.Sprint(port)))
	if err != nil {
		return err
	}
	return l.Close()
}

// reservePort saves the branch's record with a free port, under a lock on the store.
func (s Store) reservePort(ctx context.Context, b *Branch) error {
	lock, err := os.Open(string(s))
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := filelock.Wait(lock); err != nil {
		return err
	}
	if err := tryListen(ctx, b.host(), 0); err != nil {
		return fmt.Errorf("%w: %w: give an address of this host", restore.ErrInvalid, err)
	}
	others, err := s.List(ctx)
	if err != nil {
		return err
	}
	for port := cmp.Or(b.Port, firstPort); port <= cmp.Or(b.Port, math.MaxUint16); port++ {
		if slices.ContainsFunc(others, func(o Branch) bool { return o.Port == port && o.Name != b.Name }) {
			continue
		}
		if b.isFree(ctx, port) {
			b.Port = port
			return b.save()
		}
	}
	return fmt.Errorf("%w: port %d is not available: choose another, or omit --port", restore.ErrInvalid, b.Port)
}
