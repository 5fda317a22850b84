package clustertest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Node is one member's host.
type Node struct {
	Name   string
	Host   string   // its loopback address
	Binary string   // used by the next Start and by Run
	Env    []string // added to the environment of the agent and of commands
	// Wrapper is the command under which every Start runs the agent.
	Wrapper []string

	c     *Cluster
	agent *exec.Cmd
	done  chan struct{} // closed when the agent has exited
}

// Dir holds all of the node's files on disk.
func (n *Node) Dir() string { return filepath.Join(n.c.Dir, n.Name) }

// EtcDir holds node.yaml and the certificates.
func (n *Node) EtcDir() string { return filepath.Join(n.Dir(), "etc") }

// StateDir is the agent's state directory.
func (n *Node) StateDir() string { return filepath.Join(n.Dir(), "state") }

// DataDir is PGDATA.
func (n *Node) DataDir() string { return filepath.Join(n.Dir(), "pg") }

// RunDir holds the sockets.
func (n *Node) RunDir() string { return filepath.Join(n.c.runDir, n.Name) }

// ConfigFile is the path of node.yaml.
func (n *Node) ConfigFile() string { return filepath.Join(n.EtcDir(), "node.yaml") }

// LogFile is the agent's log.
func (n *Node) LogFile() string { return filepath.Join(n.Dir(), "agent.log") }

// Install copies a generated node folder into EtcDir and gives it this node's paths.
func (n *Node) Install(folder string) {
	n.c.t.Helper()
	n.c.must(os.MkdirAll(n.EtcDir(), 0o755))
	files, err := os.ReadDir(folder)
	n.c.must(err)
	for _, f := range files {
		b, err := os.ReadFile(filepath.Join(folder, f.Name()))
		n.c.must(err)
		n.c.must(os.WriteFile(filepath.Join(n.EtcDir(), f.Name()), b, 0o600))
	}
	port := ":" + strconv.Itoa(n.c.HTTPPort)
	n.EditConfig(strings.NewReplacer(nodePlaceholder, n.Name, "127.0.0.1"+port, n.Host+port).Replace)
}

// EditConfig rewrites node.yaml.
func (n *Node) EditConfig(edit func(string) string) {
	n.c.t.Helper()
	b, err := os.ReadFile(n.ConfigFile())
	n.c.must(err)
	n.c.must(os.WriteFile(n.ConfigFile(), []byte(edit(string(b))), 0o600))
}

// Start starts the agent, under a wrapper command if one is given.
func (n *Node) Start(wrapper ...string) {
	n.c.t.Helper()
	log, err := os.OpenFile(n.LogFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	n.c.must(err)
	defer log.Close()
	wrapper = slices.Concat(n.Wrapper, wrapper, []string{n.Binary, "node", "--config", n.ConfigFile()})
	cmd := exec.CommandContext(context.Background(), wrapper[0], wrapper[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Dir, cmd.Env = log, log, "/", append(os.Environ(), n.Env...)
	// An agent has its own session, as a service does. Where the kernel schedules by session, it would
	// otherwise raise its priority at the expense of the tests alone, and starve them.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGINT}
	exited, err := childproc.Start(cmd, (*exec.Cmd).Start)
	n.c.must(err)
	done := make(chan struct{})
	go func() {
		<-exited //nolint:errcheck // ProcessState has the exit code
		close(done)
	}()
	n.agent, n.done = cmd, done
}

// Running reports whether the agent runs.
func (n *Node) Running() bool {
	select {
	case <-n.done:
		return false
	default:
		return n.agent != nil
	}
}

// StopAgent sends SIGTERM to the agent and waits until it exits.
func (n *Node) StopAgent() {
	n.c.t.Helper()
	n.c.must(n.agent.Process.Signal(syscall.SIGTERM))
	select {
	case <-n.done:
	case <-time.After(Timeout):
		n.c.t.Fatalf("the agent of %s did not exit", n.Name)
	}
}

// FreezeAgent stops the agent at once, for a step that lasts only milliseconds. SIGCONT resumes it.
func (n *Node) FreezeAgent() { n.c.must(n.agent.Process.Signal(syscall.SIGSTOP)) }

// Signal signals the agent, its guard and Postgres. It returns the number of processes.
func (n *Node) Signal(sig syscall.Signal) int {
	pids := n.processes()
	for _, pid := range pids {
		_ = syscall.Kill(pid, sig)
	}
	return len(pids)
}

// processes returns the processes that work in this node's directories. The start probe works in RunDir.
func (n *Node) processes() (pids []int) {
	procs, _ := filepath.Glob("/proc/[0-9]*")
	for _, proc := range procs {
		cwd, _ := os.Readlink(proc + "/cwd")
		args, _ := os.ReadFile(proc + "/cmdline")
		worksHere := strings.HasPrefix(cwd, n.Dir()+"/") || strings.HasPrefix(cwd, n.RunDir()+"/")
		if worksHere || strings.Contains(string(args), n.Dir()+"/") {
			pid, _ := strconv.Atoi(filepath.Base(proc))
			pids = append(pids, pid)
		}
	}
	return pids
}

// freeze stops all of the node's processes, including those that are forked meanwhile, and returns them.
func (n *Node) freeze() map[int]bool {
	stopped := map[int]bool{}
	for before := -1; len(stopped) != before; {
		before = len(stopped)
		for _, pid := range n.processes() {
			_ = syscall.Kill(pid, syscall.SIGSTOP)
			stopped[pid] = true
		}
	}
	return stopped
}

// Kill ends all of the node's processes at once, as a crash of the host would, except
// that unflushed data survives and connections are reset.
func (n *Node) Kill() {
	frozen := n.freeze() // so that none reacts to the death of another, or creates more shared memory
	for _, pid := range n.processes() {
		release := testenv.SharedMemory(pid)
		release()
	}
	for pid := range frozen { // on an unmounted disk, a new backend is no longer found once it has set its title
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	for deadline := time.Now().Add(Timeout); n.Signal(syscall.SIGKILL) > 0 || n.Running(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			n.c.t.Errorf("processes of %s survive SIGKILL", n.Name)
			return
		}
	}
	_ = os.RemoveAll(n.RunDir())
}

// Result is the outcome of a command.
type Result struct {
	Stdout, Stderr string
	Code           int
}

func (r Result) String() string { return fmt.Sprintf("exit code %d\n%s%s", r.Code, r.Stdout, r.Stderr) }

// Run runs a holdfast command on this node.
func (n *Node) Run(args ...string) Result {
	return run(n.Binary, append([]string{"HOLDFAST_CONFIG=" + n.ConfigFile()}, n.Env...), args)
}

// MustRun is Run for a command that must succeed. It returns the standard output.
func (n *Node) MustRun(args ...string) string {
	n.c.t.Helper()
	r := n.Run(args...)
	if r.Code != 0 {
		n.c.t.Fatalf("holdfast %s on %s: %s", strings.Join(args, " "), n.Name, r)
	}
	return r.Stdout
}

func run(binary string, env, args []string) Result {
	ctx, cancel := context.WithTimeout(context.Background(), CommandTimeout)
	defer cancel()
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Stdout, cmd.Stderr, cmd.Dir, cmd.Env = &stdout, &stderr, "/", append(os.Environ(), env...)
	if err := cmd.Run(); cmd.ProcessState == nil {
		return Result{Stderr: err.Error(), Code: -1}
	}
	return Result{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}
