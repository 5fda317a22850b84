//go:build linux

package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/statuspage"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const defaultPageAddress = "127.0.0.1:7488"

// statusOf asks the agent anew at each call, so that it may restart in between.
func statusOf(env Env, f *finder) func(context.Context) (api.Status, error) {
	return func(ctx context.Context) (s api.Status, err error) {
		err = f.call(ctx, env, http.MethodGet, "/status", nil, &s)
		return s, err
	}
}

// servePage takes any free port if no address is given and the default is in use.
func servePage(ctx context.Context, address string, status func(context.Context) (api.Status, error)) (string, error) {
	if address != "" {
		return statuspage.Serve(ctx, address, status)
	}
	page, err := statuspage.Serve(ctx, defaultPageAddress, status)
	if errors.Is(err, syscall.EADDRINUSE) {
		return statuspage.Serve(ctx, "127.0.0.1:0", status)
	}
	return page, err
}

func runStatusWeb(ctx context.Context, env Env, f *finder, address string, asJSON bool) error {
	if _, err := f.where(env); err != nil {
		return err
	}
	page, err := servePage(ctx, address, statusOf(env, f))
	if err != nil {
		return fmt.Errorf("--listen %s: %w", address, err)
	}
	if err := printJSONOrText(env.Stdout, asJSON, map[string]string{"url": page}, page+"\n"); err != nil {
		return err
	}
	if u, err := url.Parse(page); err == nil {
		fmt.Fprintf(env.Stderr, "Anybody with this address can read the page. Ctrl-C stops it.\nFrom another machine, first run `ssh -L %[1]s:%[2]s HOST` or `kubectl port-forward POD %[1]s`.\n", u.Port(), u.Host)
	}
	<-ctx.Done()
	return nil
}

func writeStatusHTML(ctx context.Context, env Env, f *finder, file string) error {
	s, err := statusOf(env, f)(ctx)
	if err != nil {
		return err
	}
	write := func(w io.Writer) error { return statuspage.Write(w, s, time.Now()) }
	if file == "-" {
		return write(env.Stdout)
	}
	if err := atomicfile.WriteFunc(file, 0o644, write); err != nil {
		return fmt.Errorf("--html: %w", err)
	}
	fmt.Fprintf(env.Stderr, "Wrote %s.\n", file)
	return nil
}
