package kubernetes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	clientexec "k8s.io/client-go/util/exec"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// self is the place.Cmd.Path of this program.
const self = "holdfast"

// executor runs a command in a container, as kube.Client.Exec does.
type executor func(ctx context.Context, argv []string, stdin io.Reader, stdout, stderr io.Writer) error

// execLocal is the executor of the client pod, in which the runner itself runs.
func execLocal(ctx context.Context, argv []string, stdin io.Reader, stdout, stderr io.Writer) error {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = stdin, stdout, stderr, 10*time.Second
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return clientexec.CodeExitError{Err: err, Code: exit.ExitCode()}
	}
	return err
}

// shell runs a script with args as $0, $1 and so on.
func (e executor) shell(ctx context.Context, stdin io.Reader, script string, args ...string) error {
	var stderr bytes.Buffer
	if err := e(ctx, append([]string{"/bin/sh", "-ec", script}, args...), stdin, io.Discard, &stderr); err != nil {
		return fmt.Errorf("%w: %s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	return nil
}

// put checks the size, because a broken stream looks like the end of the input.
func put(ctx context.Context, e executor, to string, data io.Reader, size int64, perm uint32) error {
	const script = `mkdir -p "$1"; umask 077; head -c "$2" > "$0.part"; [ "$(wc -c < "$0.part")" -eq "$2" ]
		chmod "$3" "$0.part"; sync "$0.part"; mv "$0.part" "$0"; sync "$1"`
	if err := e.shell(ctx, data, script, to, path.Dir(to), strconv.FormatInt(size, 10), fmt.Sprintf("%o", perm)); err != nil {
		return fmt.Errorf("write %s in the pod: %w", to, err)
	}
	return nil
}

// upload copies a program unless it is already there.
func upload(ctx context.Context, e executor, from, to string) error {
	if err := e.shell(ctx, nil, `[ -x "$0" ]`, to); !errors.As(err, new(clientexec.CodeExitError)) {
		return err
	}
	f, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	return put(ctx, e, to, f, info.Size(), 0o755)
}

// Run implements place.Host.
func (p *Pod) Run(ctx context.Context, cmd place.Cmd) ([]byte, error) {
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = cmp.Or[io.Writer](cmd.Stdout, &out), cmp.Or[io.Writer](cmd.Stderr, &out)
	proc, err := p.start(ctx, cmd)
	if err == nil {
		stop := context.AfterFunc(ctx, func() {
			_ = proc.Signal(int(syscall.SIGKILL)) // it may have just ended
			proc.disconnect()
		})
		err = proc.Wait()
		if !stop() {
			err = context.Cause(ctx)
		}
	}
	if tail := bytes.TrimSpace(out.Bytes()[max(0, out.Len()-1000):]); err != nil && len(tail) > 0 {
		err = fmt.Errorf("%w: %s", err, tail)
	}
	return out.Bytes(), err
}

// Start implements place.Host.
func (p *Pod) Start(ctx context.Context, cmd place.Cmd) (place.Process, error) {
	proc, err := p.start(ctx, cmd)
	if err != nil {
		return nil, err
	}
	return proc, nil
}

func (p *Pod) start(ctx context.Context, cmd place.Cmd) (*process, error) {
	life, err := p.lifetime()
	if err != nil {
		return nil, err
	}
	if cmd.Path == self {
		cmd.Path = path.Join(p.RunDir(), self)
		if err := upload(ctx, p.exec, "/proc/self/exe", cmd.Path); err != nil {
			return nil, err
		}
	}
	// The exec API can neither signal a command nor name its process, so the command prints its id.
	dir := cmp.Or(cmd.Dir, p.DataDir(), p.RunDir())
	argv := slices.Concat([]string{"/bin/sh", "-ec", `cd "$0"; echo $$; exec env "$@"`, dir}, cmd.Env, []string{cmd.Path}, cmd.Args)
	connected, disconnect := context.WithCancel(life)
	proc := &process{exec: p.exec, disconnect: disconnect, started: make(chan struct{}), done: make(chan struct{})}
	go func() {
		defer close(proc.done)
		defer disconnect()
		proc.err = p.exec(connected, argv, cmd.Stdin, &output{proc, cmd.Stdout, true}, &output{proc, cmd.Stderr, false})
		if exit, ok := errors.AsType[clientexec.CodeExitError](proc.err); life.Err() != nil {
			proc.err = place.ErrNoPower
		} else if ok {
			proc.err = &place.ExitError{Path: cmd.Path, Code: exit.Code}
		}
	}()
	defer context.AfterFunc(ctx, disconnect)()
	select {
	case <-proc.started:
	case <-proc.done:
	}
	if proc.Pid() == 0 {
		disconnect()
		return nil, fmt.Errorf("start %s on %s: %w", cmd.Path, p.name, cmp.Or(context.Cause(ctx), proc.Wait(), io.ErrUnexpectedEOF))
	}
	return proc, nil
}

type process struct {
	exec          executor
	disconnect    func()
	started, done chan struct{}
	pid           []byte // complete once started is closed
	err           error
	writing       sync.Mutex // stdout and stderr may be one writer
}

// Pid is the process id within the container.
func (p *process) Pid() int {
	pid, _ := strconv.Atoi(string(p.pid))
	return pid
}

func (p *process) Done() <-chan struct{} { return p.done }

func (p *process) Wait() error {
	<-p.done
	return p.err
}

func (p *process) Signal(sig int) error {
	select {
	case <-p.done:
		return os.ErrProcessDone
	default:
	}
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
	defer cancel()
	return p.exec.shell(ctx, nil, `kill "-$0" "$1"`, strconv.Itoa(sig), strconv.Itoa(p.Pid()))
}

// output forwards a stream of a process to w, which may be nil.
type output struct {
	proc    *process
	w       io.Writer
	pidLine bool // the line with the process id is still to come
}

func (o *output) Write(data []byte) (int, error) {
	o.proc.writing.Lock()
	defer o.proc.writing.Unlock()
	rest := data
	if o.pidLine {
		digits, after, complete := bytes.Cut(data, []byte("\n"))
		o.proc.pid, rest, o.pidLine = append(o.proc.pid, digits...), after, !complete
		if complete {
			close(o.proc.started)
		}
	}
	if o.w != nil && len(rest) > 0 {
		_, _ = o.w.Write(rest) // a reader that has left must not stall the stream
	}
	return len(data), nil
}
