package s3

import (
	"io"
	"net"
	"testing"
	"time"
)

func TestCopyDelayedKeepsTheOrderAndDelaysOnce(t *testing.T) {
	const delay, text = 200 * time.Millisecond, "each byte is a write of its own"
	sender, src := net.Pipe()
	dst, receiver := net.Pipe()
	go copyDelayed(dst, src, delay)
	began := time.Now()
	go func() {
		for _, b := range []byte(text) {
			_, _ = sender.Write([]byte{b})
		}
		_ = sender.Close()
	}()
	got, err := io.ReadAll(receiver)
	if err != nil || string(got) != text {
		t.Fatalf("got %q, %v", got, err)
	}
	if took := time.Since(began); took < delay || took >= time.Duration(len(text))*delay {
		t.Errorf("the copy took %s", took)
	}
}
