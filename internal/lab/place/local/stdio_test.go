package local

import (
	"io"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// On a busy machine, the copy of a program's output may not run until long after the program's end.
func TestLateCopyLosesNoOutput(t *testing.T) {
	r, w := io.Pipe()
	c, err := newCopying(place.Cmd{Stdout: w})
	if err != nil {
		t.Fatal(err)
	}
	defer c.closeTheirs() // until then, a descendant has the output open
	write := func(text string) {
		if _, err := c.streams[1].WriteString(text); err != nil {
			t.Fatal(err)
		}
	}
	c.begin()
	write("ab")
	if _, err := r.Read(make([]byte, 1)); err != nil { // the copy now waits to deliver "b"
		t.Fatal(err)
	}
	write("c")
	go func() {
		c.finish()
		_ = w.Close()
	}()
	time.Sleep(2 * outputGrace) // the stall
	if rest, err := io.ReadAll(r); err != nil || string(rest) != "bc" {
		t.Errorf("the rest of the output is %q, %v; want bc", rest, err)
	}
}
