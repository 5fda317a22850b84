package experiment

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/holdfast-db/holdfast/internal/lab/driver"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// residentDriver is a driver inside the setup's application, which runs driver.Serve. It implements place.Process.
type residentDriver struct {
	conn net.Conn
	done chan struct{}
	err  error
}

func startResident(ctx context.Context, h place.Host, socket string, config []byte) (place.Process, error) {
	conn, err := h.Dial(ctx, "unix", socket)
	if err != nil {
		return nil, err
	}
	if _, err := fmt.Fprintf(conn, "%s\n", config); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	d := &residentDriver{conn: conn, done: make(chan struct{})}
	go func() {
		defer close(d.done)
		defer func() { _ = conn.Close() }()
		answer, _ := io.ReadAll(conn) // a killed application leaves it empty
		if string(answer) != driver.Finished {
			d.err = errors.New(cmp.Or(string(answer), "the application was stopped"))
		}
	}()
	return d, nil
}

func (*residentDriver) Pid() int                { return 0 }
func (d *residentDriver) Done() <-chan struct{} { return d.done }

func (d *residentDriver) Wait() error {
	<-d.done
	return d.err
}

// Signal stops the driver, and leaves the application running.
func (d *residentDriver) Signal(sig int) error {
	if sig == sigkill {
		return d.conn.Close()
	}
	_, err := d.conn.Write([]byte{'\n'})
	return err
}
