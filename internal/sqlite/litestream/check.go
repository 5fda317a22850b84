package litestream

import (
	"context"
	"errors"
	"io"
	"net/rpc"
)

// This file has the primary check a database's files after Litestream has read them, and before the bucket gets the result.
// Litestream opens the WAL by its path for each read, and takes any WAL there for the next one of its database.

// checkRequest waits in the child process for the primary's check of one database.
type checkRequest struct {
	id      uint64
	failure chan string // gets "" if the files have passed
}

// check returns the result of the database's Spec.Check, which runs in the primary.
func (s *Server) check(ctx context.Context, id uint64) error {
	request := checkRequest{id, make(chan string, 1)}
	select {
	case s.checks <- request:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case failure := <-request.failure:
		if failure != "" {
			return errors.New(failure)
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// NextCheck takes the result of the last check, and waits for the next database that needs one. Its calls must not overlap.
func (s *Server) NextCheck(lastFailure string, id *uint64) error {
	if last := s.checking.Load(); last != nil {
		last.failure <- lastFailure
	}
	request := <-s.checks
	s.checking.Store(&request)
	*id = request.id
	return nil
}

// serveChecks answers the child process until that ends.
func (c *Child) serveChecks(client *rpc.Client) {
	var failure string
	for {
		var id uint64
		if client.Call("Server.NextCheck", failure, &id) != nil {
			return
		}
		failure = ""
		if err := c.check(id); err != nil {
			failure = err.Error()
		}
	}
}

func (c *Child) check(id uint64) error {
	check, isOpen := c.checks.Load(id)
	if !isOpen {
		return errClosed
	}
	return check.(func() error)()
}

// checkedReader ends with the error of check in place of io.EOF, if there is one.
type checkedReader struct {
	io.Reader
	check func() error
}

func (r checkedReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if !errors.Is(err, io.EOF) {
		return n, err
	}
	if err := r.check(); err != nil {
		return n, err
	}
	return n, io.EOF
}
