package detach

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/rpc"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// requestTimeout is the silence after which a connection counts as dead.
	requestTimeout = time.Minute
	longestBackoff = 10 * time.Second
)

// errRunner marks a failure that reconnecting cannot fix.
var errRunner = errors.New("the runner on the client host failed")

// connection is the launcher's stream to the runner. It reconnects on demand.
type connection struct {
	site     place.Remote
	dir      string
	patience time.Duration
	report   func(text string)

	mu      sync.Mutex
	client  *rpc.Client // nil while disconnected
	reached bool        // at least once
}

// call repeats a request until the runner answers it.
func call[Result, Args any](ctx context.Context, c *connection, method string, args Args) (Result, error) {
	for began := time.Now(); ; {
		var result Result
		client, err := c.get(ctx)
		if err != nil {
			return result, err
		}
		bounded, cancel := context.WithTimeout(ctx, requestTimeout)
		stop := context.AfterFunc(bounded, func() { c.drop(client) })
		err = client.Call("Runner."+method, args, &result)
		stop()
		cancel()
		if err == nil {
			return result, nil
		}
		if errors.As(err, new(rpc.ServerError)) || time.Since(began) > defaultPatience {
			return result, fmt.Errorf("%w: %w", errRunner, err)
		}
		c.drop(client)
	}
}

// send is call for a request without a result.
func send[Args any](ctx context.Context, c *connection, method string, args Args) error {
	_, err := call[None](ctx, c, method, args)
	return err
}

func (c *connection) get(ctx context.Context) (*rpc.Client, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client != nil || ctx.Err() != nil {
		return c.client, context.Cause(ctx)
	}
	if c.reached {
		c.report("lost the connection to the client host; reconnecting while the run continues")
	}
	began := time.Now()
	for attempt, pause := 1, 100*time.Millisecond; ; attempt, pause = attempt+1, min(2*pause, longestBackoff) {
		client, err := c.dial(ctx)
		switch {
		case err == nil:
			c.client, c.reached = client, true
			return client, nil
		case errors.Is(err, errRunner), !c.reached && attempt == 3:
			return nil, err
		case time.Since(began) > c.patience:
			return nil, fmt.Errorf("no connection to the client host for %s: %w", c.patience, err)
		}
		if !wait.Sleep(ctx, pause) {
			return nil, context.Cause(ctx)
		}
	}
}

func (c *connection) drop(client *rpc.Client) {
	_ = client.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client == client {
		c.client = nil
	}
}

// dismiss tells the runner to exit, if it can be reached. Otherwise closing the site ends it.
func (c *connection) dismiss() {
	c.mu.Lock()
	client := c.client
	c.mu.Unlock()
	if client == nil {
		return
	}
	defer time.AfterFunc(pollEvery, func() { c.drop(client) }).Stop()
	_ = client.Call("Runner.Exit", None{}, &None{}) // it may exit before it answers
	c.drop(client)
}

// stream is the standard input and output of a relay.
type stream struct {
	io.Reader
	io.Writer
	close func()
}

func (s stream) Close() error {
	s.close()
	return nil
}

func (c *connection) dial(ctx context.Context) (*rpc.Client, error) {
	stdin, toRelay := io.Pipe()
	fromRelay, stdout := io.Pipe()
	execCtx, endExec := context.WithCancel(context.WithoutCancel(ctx))
	hangUp := func() {
		endExec()
		_, _ = toRelay.Close(), fromRelay.Close()
	}
	go func() {
		var stderr bytes.Buffer
		err := c.site.Exec(execCtx, []string{Command, c.dir}, stdin, stdout, &stderr)
		if err != nil && stderr.Len() > 0 {
			err = fmt.Errorf("%w: %s", err, bytes.TrimSpace(stderr.Bytes()))
		}
		_, _ = stdout.CloseWithError(err), stdin.Close()
	}()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, hangUp)()
	r := bufio.NewReader(fromRelay)
	if err := readGreeting(r); err != nil {
		hangUp()
		return nil, err
	}
	return rpc.NewClient(stream{r, toRelay, hangUp}), nil
}

func readGreeting(r *bufio.Reader) error {
	for {
		line, err := r.ReadString('\n')
		if err != nil {
			return err
		}
		switch word, ok := strings.CutPrefix(strings.TrimSpace(line), greetingPrefix); {
		case !ok:
		case word == greetingReady:
			return nil
		case word == greetingGone:
			output, _ := io.ReadAll(io.LimitReader(r, 4<<10))
			return fmt.Errorf("%w: it has exited; its output: %q", errRunner, bytes.TrimSpace(output))
		default:
			return fmt.Errorf("%w: it speaks protocol %q; set `binary` to a Linux build of this holdfast version", errRunner, word)
		}
	}
}
