// Package browsertest drives a headless Chromium.
package browsertest

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Browser is a headless Chromium, spoken to over a pair of pipes: one JSON
// message each way, ended by a zero byte (its --remote-debugging-pipe).
type Browser struct {
	T       *testing.T
	in      io.WriteCloser
	replies chan Reply
	nextID  int
	session string
	Events  []Reply // those that came between replies
}

// Reply is an answer or an event.
type Reply struct {
	ID     int             `json:"id"`
	Method string          `json:"method"`
	Params json.RawMessage `json:"params"`
	Result json.RawMessage `json:"result"`
	Error  *struct {
		Message string `json:"message"`
	} `json:"error"`
}

// Start skips the test where there is no Chromium. It ends with the test.
func Start(t *testing.T) *Browser {
	t.Helper()
	path := testenv.Program(t, "chromium")
	toUs, theirs, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	theirIn, toThem, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), path, "--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-dev-shm-usage",
		"--hide-scrollbars", "--disable-default-apps", "--disable-extensions", "--remote-debugging-pipe", "--user-data-dir="+t.TempDir(), "about:blank")
	cmd.ExtraFiles = []*os.File{theirIn, theirs} // its descriptors 3 and 4
	var stderr strings.Builder
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		t.Fatalf("start %s: %v", path, err)
	}
	b := &Browser{T: t, in: toThem, replies: make(chan Reply, 1000)}
	t.Cleanup(func() {
		b.stop(cmd)
		if err := errors.Join(ignoreClosed(toThem.Close()), toUs.Close()); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			t.Logf("chromium said: %s", stderr.String())
		}
	})
	if err := errors.Join(theirIn.Close(), theirs.Close()); err != nil {
		t.Fatal(err)
	}
	go readReplies(toUs, b.replies)
	return b
}

func ignoreClosed(err error) error {
	if errors.Is(err, os.ErrClosed) {
		return nil
	}
	return err
}

// stop asks the browser to close, so that its children go with it.
func (b *Browser) stop(cmd *exec.Cmd) {
	b.nextID++
	_, _ = fmt.Fprintf(b.in, `{"id":%d,"method":"Browser.close"}`+"\x00", b.nextID) // it may be gone already
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = cmd.Wait() // how it ended is of no matter
	}()
	select {
	case <-done:
	case <-time.After(time.Minute):
		b.T.Error("chromium did not close when asked to")
		_ = cmd.Process.Kill() // nothing else is left to do
		<-done
	}
}

func readReplies(r io.Reader, out chan<- Reply) {
	defer close(out)
	in := bufio.NewReaderSize(r, 1<<20)
	for {
		msg, err := in.ReadBytes(0)
		if err != nil {
			return
		}
		var rep Reply
		if json.Unmarshal(msg[:len(msg)-1], &rep) == nil {
			out <- rep
		}
	}
}

// Call sends one command and returns its result.
func (b *Browser) Call(method string, params any) json.RawMessage {
	b.T.Helper()
	b.nextID++
	id := b.nextID
	msg := map[string]any{"id": id, "method": method}
	if params != nil {
		msg["params"] = params
	}
	if b.session != "" {
		msg["sessionId"] = b.session
	}
	data, err := json.Marshal(msg)
	if err != nil {
		b.T.Fatal(err)
	}
	if _, err := b.in.Write(append(data, 0)); err != nil {
		b.T.Fatalf("send %s to chromium: %v", method, err)
	}
	rep := b.next(func(r Reply) bool { return r.ID == id })
	if rep.Error != nil {
		b.T.Fatalf("%s: %s", method, rep.Error.Message)
	}
	return rep.Result
}

// next waits for a message that fits and keeps the others.
func (b *Browser) next(fits func(Reply) bool) Reply {
	b.T.Helper()
	deadline := time.After(time.Minute)
	for {
		select {
		case r, ok := <-b.replies:
			if !ok {
				b.T.Fatal("chromium closed its pipe")
			}
			if r.Method != "" {
				b.Events = append(b.Events, r)
			}
			if fits(r) {
				return r
			}
		case <-deadline:
			b.T.Fatal("chromium did not answer within 30 s")
		}
	}
}

// Open loads a file with scripts off, or a URL with scripts on, in a new page.
// The page is width pixels wide and prefers the scheme ("light" or "dark").
func (b *Browser) Open(file string, width int, scheme string) {
	b.T.Helper()
	b.session, b.Events = "", nil
	live := strings.Contains(file, "://")
	if !live {
		file = "file://" + file
	}
	var target struct{ TargetID string }
	Unmarshal(b.T, b.Call("Target.createTarget", map[string]any{"url": "about:blank"}), &target)
	var attached struct{ SessionID string }
	Unmarshal(b.T, b.Call("Target.attachToTarget", map[string]any{"targetId": target.TargetID, "flatten": true}), &attached)
	b.session = attached.SessionID
	for _, domain := range []string{"Page", "Network", "Log", "Runtime", "Security"} {
		b.Call(domain+".enable", nil)
	}
	b.Call("Emulation.setScriptExecutionDisabled", map[string]any{"value": !live})
	b.Call("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 600})
	b.Call("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{{"name": "prefers-color-scheme", "value": scheme}}})
	b.Call("Page.navigate", map[string]any{"url": file})
	b.next(func(r Reply) bool { return r.Method == "Page.loadEventFired" })
}

// Eval runs an expression from outside the page.
func (b *Browser) Eval(expression string, into any) {
	b.T.Helper()
	var out struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails json.RawMessage
	}
	Unmarshal(b.T, b.Call("Runtime.evaluate", map[string]any{"expression": expression, "returnByValue": true}), &out)
	if out.ExceptionDetails != nil {
		b.T.Fatalf("%s: %s", expression, out.ExceptionDetails)
	}
	Unmarshal(b.T, out.Result.Value, into)
}

// Screenshots writes the whole page as PNGs of a screen each: base-00.png, ...
func (b *Browser) Screenshots(base string, width int) {
	b.T.Helper()
	var height int
	b.Eval(`document.documentElement.scrollHeight`, &height)
	const slice = 1500
	for i := 0; i*slice < height; i++ {
		var shot struct{ Data string }
		Unmarshal(b.T, b.Call("Page.captureScreenshot", map[string]any{"captureBeyondViewport": true, "clip": map[string]any{
			"x": 0, "y": i * slice, "width": width, "height": min(slice, height-i*slice), "scale": 1}}), &shot)
		data, err := base64.StdEncoding.DecodeString(shot.Data)
		if err != nil {
			b.T.Fatal(err)
		}
		if err := os.WriteFile(fmt.Sprintf("%s-%02d.png", base, i), data, 0o600); err != nil {
			b.T.Fatal(err)
		}
	}
}

// Unmarshal decodes a result or an event.
func Unmarshal(t *testing.T, data json.RawMessage, into any) {
	t.Helper()
	if err := json.Unmarshal(data, into); err != nil {
		t.Fatalf("%v in %s", err, data)
	}
}
