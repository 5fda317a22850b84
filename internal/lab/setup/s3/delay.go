package s3

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"time"
)

// delayedPort is where the lab relays connections to the server. It needs no netem.
const delayedPort = "7071"

// Delay makes Endpoint lead through a relay that adds a round trip to each exchange. With 0, it leads to the server again.
// The relay ends with the server's host. It does not delay the handshake of TCP.
func (s *Server) Delay(ctx context.Context, roundTrip time.Duration) error {
	s.roundTrip.Store(int64(roundTrip))
	if roundTrip == 0 || s.relaying {
		return nil
	}
	ln, err := s.host.Listen(ctx, "tcp", net.JoinHostPort(s.host.Addr(), delayedPort))
	if err != nil {
		return fmt.Errorf("listen in front of the S3 server: %w", err)
	}
	s.relaying = true
	go func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			go s.relay(context.WithoutCancel(ctx), client)
		}
	}()
	return nil
}

func (s *Server) relay(ctx context.Context, client net.Conn) {
	server, err := s.host.Dial(ctx, "tcp", net.JoinHostPort(s.host.Addr(), port))
	if err != nil {
		_ = client.Close()
		return
	}
	oneWay := time.Duration(s.roundTrip.Load()) / 2
	go copyDelayed(client, server, oneWay)
	copyDelayed(server, client, oneWay)
}

// copyDelayed writes what it reads after delay, and reads on meanwhile. It closes dst at the end.
func copyDelayed(dst, src net.Conn, delay time.Duration) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	inFlight := make(chan chunk, 256)
	go func() {
		defer close(inFlight)
		for buf := make([]byte, 64<<10); ; {
			n, err := src.Read(buf)
			inFlight <- chunk{bytes.Clone(buf[:n]), time.Now().Add(delay)}
			if err != nil {
				return
			}
		}
	}()
	for c := range inFlight {
		time.Sleep(time.Until(c.due))
		if _, err := dst.Write(c.data); err != nil {
			_ = src.Close()
		}
	}
	_ = dst.Close()
}
