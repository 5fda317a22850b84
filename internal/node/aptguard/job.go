package aptguard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
	"github.com/holdfast-db/holdfast/packaging"
)

// The agent changes packages only through the systemd unit packaging.PatchUnitName, which outlives it.
// The unit's one input is its instance: RefreshJob, or the version to install.

// RefreshJob refreshes apt's lists.
const RefreshJob = "refresh"

// versionForm matches the version of a server's package, and captures its major version.
// apt would take a final + or - as an order to install or to remove.
var versionForm = regexp.MustCompile(`^(?:[0-9]:)?([1-9][0-9])[.~][0-9A-Za-z.+~-]{0,60}[0-9A-Za-z~]$`)

// LaterError means that a job has changed nothing, for a reason that may pass by itself.
type LaterError struct {
	Reason      string
	Unavailable bool // a download has failed
}

func (e *LaterError) Error() string { return e.Reason }

// The exit codes of the scripts for a LaterError.
const (
	exitLocked      = 75
	exitUnavailable = 69
)

// jobScript never waits for apt's lock, because the changes of remote.AptScript would apply to its holder meanwhile.
const jobScript = remote.AptScript + `export LC_ALL=C
nowait='-o DPkg::Lock::Timeout=0'
fail() {
	if grep -q 'Could not get lock' "$log"; then exit 75; fi
	exit "$1"
}
`

const refreshScript = jobScript + `apt update || fail 69
if grep -Eq '^(E:|W: Failed)' "$log"; then exit 69; fi`

// installScript takes the major version and the version. dpkg refuses all work after a power cut
// until it has been told to configure, so that comes first.
const installScript = jobScript + `server=postgresql-$1 client=postgresql-client-$1 version=$2
for entry in /var/lib/dpkg/updates/[0-9]*; do
	if [ -e "$entry" ]; then
		forbid_services
		dpkg --force-confold --configure "$client" "$server" >"$log" 2>&1 9>&- || true
		restore
	fi
	break
done
set -- "$server=$version"
if apt-cache madison "$client" | cut -d'|' -f2 | grep -qxF " $version "; then set -- "$@" "$client=$version"; fi
case $(dpkg-query -W -f '${db:Status-Eflag}' "$server" "$client") in *reinstreq*) set -- --reinstall "$@" ;; esac
apt --simulate --only-upgrade install "$@" || fail 1
apt $nowait --download-only --only-upgrade install "$@" || fail 69
forbid_services
apt $nowait --only-upgrade install "$@" || fail 1
restore
sync -f /usr /etc /var/lib`

// outcome is how the unit tells the agent of its last job.
type outcome struct {
	Format int       `json:"format"`
	Job    string    `json:"job"`
	Ended  time.Time `json:"ended"`
	Code   int       `json:"exit_code"`
	Error  string    `json:"error,omitempty"`
}

const outcomeFormat = 1

func outcomeFile() *statefile.File[outcome] {
	return &statefile.File[outcome]{Path: "/run/holdfast-patch.json", Format: outcomeFormat, NoSync: true}
}

// jobCommand refuses anything but RefreshJob and a version.
func jobCommand(job string) ([]string, error) {
	if job == RefreshJob {
		return remote.Shell(refreshScript), nil
	}
	match := versionForm.FindStringSubmatch(job)
	if match == nil {
		return nil, fmt.Errorf("%.80q is no version of a PostgreSQL package", job)
	}
	return remote.Shell(installScript, match[1], job), nil
}

// RunJob is the work of the unit, and needs root. It copies apt's last lines to log if the job fails.
// The end of ctx does not interrupt it, because dpkg must finish.
func RunJob(ctx context.Context, job string, log io.Writer) error {
	args, err := jobCommand(job)
	if err != nil {
		return err
	}
	var stderr strings.Builder
	cmd := exec.CommandContext(context.WithoutCancel(ctx), args[0], args[1:]...)
	cmd.Stderr = io.MultiWriter(&stderr, log)
	err = cmd.Run()
	o := outcome{Format: outcomeFormat, Job: job, Ended: time.Now(), Code: cmd.ProcessState.ExitCode()}
	if err != nil {
		o.Error = summarize(stderr.String(), err)
	}
	if err := outcomeFile().Save(o); err != nil {
		return fmt.Errorf("record the outcome: %w", err)
	}
	if _, later := errors.AsType[*LaterError](o.err()); later {
		return nil // the unit has not failed
	}
	return o.err()
}

// urlUser matches the credentials in the URL of a repository.
var urlUser = regexp.MustCompile(`://[^/ ]*@`)

// summarize returns the first line of apt's output that names a fault.
func summarize(output string, cause error) string {
	summary := cause.Error()
	for line := range strings.Lines(output) {
		summary = strings.TrimSpace(line)
		if strings.HasPrefix(line, "E: ") || strings.HasPrefix(line, "W: Failed") || strings.Contains(line, "subprocess returned error") {
			break
		}
	}
	return fmt.Sprintf("%.300s", urlUser.ReplaceAllString(strings.TrimSuffix(summary, "."), "://"))
}

func (o outcome) err() error {
	switch o.Code {
	case 0:
		return nil
	case exitLocked:
		return &LaterError{Reason: "another program holds apt's lock"}
	case exitUnavailable:
		return &LaterError{Reason: o.Error, Unavailable: true}
	}
	return errors.New(o.Error)
}

// StartJob runs the unit, or joins the run that is under way, and waits for its end. The unit goes on if ctx ends.
func StartJob(ctx context.Context, job string) error {
	if _, err := jobCommand(job); err != nil {
		return err
	}
	began := time.Now()
	out, failed := exec.CommandContext(ctx, "systemctl", "--no-ask-password", "start", unitOf(job)).CombinedOutput()
	o, _, err := outcomeFile().Load()
	if err == nil && o.Job == job && !o.Ended.Before(began) {
		return o.err()
	}
	// The host shuts down, or the unit was killed. What is left shows in dpkg's status.
	return &LaterError{Reason: "the unit " + packaging.PatchUnitName + " did not finish: " + summarize(string(out), errors.Join(errors.New("no outcome"), failed))}
}

// unitOf escapes the instance as systemd-escape does.
func unitOf(job string) string {
	escaped := strings.NewReplacer("-", `\x2d`, "+", `\x2b`, "~", `\x7e`).Replace(job)
	return strings.Replace(packaging.PatchUnitName, "@", "@"+escaped, 1)
}

// HasUnit reports whether the unit is installed under root, and not masked.
func HasUnit(root string) bool {
	for _, dir := range []string{"etc/systemd/system", "usr/lib/systemd/system"} {
		if info, err := os.Stat(filepath.Join(root, dir, packaging.PatchUnitName)); err == nil {
			return info.Size() > 0
		}
	}
	return false
}

// Deploying reports whether `cluster deploy --upgrade` holds this host. The file is in memory, so it does not wait for a disk.
func Deploying() bool {
	return time.Since(changedAt(packaging.DeployHold)).Abs() < packaging.DeployHoldLasts
}
