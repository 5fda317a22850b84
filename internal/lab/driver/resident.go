package driver

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"sync"
)

// Finished is the answer of Serve for a driver that ended without an error.
const Finished = "finished"

// Serve runs drivers in this process until ctx ends. It is for a setup that must start its application itself.
//
// Each connection to the unix socket sends one Config on one line. Any further byte, or the end of the
// connection, stops that driver. The answer is Finished, or the driver's error.
func Serve(ctx context.Context, socket string, engines ...Engine) error {
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the former socket: %w", err)
	}
	ln, err := new(net.ListenConfig).Listen(ctx, "unix", socket)
	if err != nil {
		return fmt.Errorf("listen for the lab: %w", err)
	}
	defer func() { _ = ln.Close() }()
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	var drivers sync.WaitGroup
	defer drivers.Wait()
	for {
		conn, err := ln.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept a connection of the lab: %w", err)
		}
		drivers.Go(func() {
			defer func() { _ = conn.Close() }()
			answer := Finished
			if err := runFor(ctx, conn, engines); err != nil {
				answer = err.Error()
			}
			_, _ = io.WriteString(conn, answer) // the lab may have hung up
		})
	}
}

func runFor(ctx context.Context, conn net.Conn, engines []Engine) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	in := bufio.NewReader(conn)
	line, err := in.ReadBytes('\n')
	if err != nil {
		return fmt.Errorf("read the driver's configuration: %w", err)
	}
	cfg, err := ReadConfig(bytes.NewReader(line), engines...)
	if err != nil {
		return err
	}
	go func() {
		_, _ = in.ReadByte()
		cancel()
	}()
	return Run(ctx, cfg, engines...)
}
