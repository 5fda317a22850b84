// Package litestream configures, starts and drives a Litestream process, and decides when that is stuck.
package litestream

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

// InstallHint says how to get Litestream.
const InstallHint = "install it with `go install github.com/benbjohnson/litestream/cmd/litestream@v0.5.18` or from litestream.io, then put it on the PATH or give --litestream"

const minLitestreamPatch = 17

// litestreamConfig is the part of litestream.yml that we set. It is written as JSON, a subset of YAML.
type litestreamConfig struct {
	Socket struct {
		Enabled bool   `json:"enabled"`
		Path    string `json:"path"`
	} `json:"socket,omitzero"`
	Snapshot struct {
		Interval  string `json:"interval"`
		Retention string `json:"retention"`
	} `json:"snapshot,omitzero"`
	L0Check string `json:"l0-retention-check-interval"`
	Logging struct {
		Level string `json:"level"`
	} `json:"logging"`
	DBs [1]struct {
		Path     string `json:"path"`
		MetaPath string `json:"meta-path,omitempty"`
		Monitor  string `json:"monitor-interval,omitempty"`
		Truncate int    `json:"truncate-page-n,omitempty"`
		Replica  struct {
			Type      string `json:"type"`
			Path      string `json:"path"`
			Bucket    string `json:"bucket,omitempty"`
			Endpoint  string `json:"endpoint,omitempty"`
			Region    string `json:"region,omitempty"`
			PathStyle *bool  `json:"force-path-style,omitempty"`
			Sync      string `json:"sync-interval,omitempty"`
		} `json:"replica"`
	} `json:"dbs"`
}

func CheckVersion(ctx context.Context, program string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute) // a host that is stopping may still have to save its state
	defer cancel()
	out, err := exec.CommandContext(ctx, program, "version").Output()
	if err != nil {
		return errkind.Invalid("cannot run Litestream: %w; %s", err, InstallHint)
	}
	var patch int
	version := strings.TrimPrefix(strings.TrimSpace(string(out)), "v")
	_, _ = fmt.Sscanf(version, "0.5.%d", &patch)
	if patch < minLitestreamPatch && !strings.HasPrefix(version, "(development build") {
		return errkind.Invalid("%s is version %.40q, but holdfast needs Litestream 0.5.%d or a later 0.5; %s", program, version, minLitestreamPatch, InstallHint)
	}
	return nil
}

// Spec is the work of one Litestream process.
type Spec struct {
	Program   string
	Path      string
	Dir       *statedir.Dir
	Access    bucket.Options
	Epoch     uint64
	Retention time.Duration
	Environ   []string
	Output    io.Writer
}

func (s Spec) config() (c litestreamConfig) {
	u, _ := url.Parse(s.Access.URL) // replica.Open has validated it
	c.Logging.Level, c.DBs[0].Path = "warn", s.Path
	r := &c.DBs[0].Replica
	r.Type, r.Path = u.Scheme, path.Join("/", u.Path, replica.Dir(s.Epoch))
	if u.Scheme == "s3" {
		r.Bucket, r.Path = u.Host, r.Path[1:]
		r.Endpoint, r.Region, r.PathStyle = s.Access.Endpoint, s.Access.Region, s.Access.PathStyle
	}
	return c
}

// env makes Litestream use the credentials and certificates that we use.
func (s Spec) env() []string {
	b, caFile := s.Access, s.Access.CAFile
	env := []string{}
	for _, entry := range s.Environ {
		switch name, value, _ := strings.Cut(entry, "="); {
		case name == "AWS_CA_BUNDLE": // the SDK cannot add it to Litestream's HTTP client
			caFile = cmp.Or(caFile, value)
		case name == "AWS_SHARED_CREDENTIALS_FILE" && value != "", name == "AWS_CONFIG_FILE" && value != "":
			absolute, _ := filepath.Abs(value)
			env = append(env, name+"="+absolute)
		case name != "LOG_LEVEL" && !strings.HasPrefix(name, "LITESTREAM_"):
			env = append(env, entry)
		}
	}
	if b.CredentialsFile != "" || b.Profile != "" {
		env = append(env, "AWS_ACCESS_KEY_ID=", "AWS_SECRET_ACCESS_KEY=", "AWS_SESSION_TOKEN=", "AWS_PROFILE="+cmp.Or(b.Profile, "default"))
	}
	if b.CredentialsFile != "" {
		env = append(env, "AWS_SHARED_CREDENTIALS_FILE="+b.CredentialsFile)
	}
	if caFile != "" {
		absolute, _ := filepath.Abs(caFile)
		env = append(env, "SSL_CERT_FILE="+absolute)
	}
	return env
}

// SnapshotPeriod is the time between Litestream's snapshots. It grows with the retention, which keeps
// their number small, but only to a week, because a restore applies every hourly file since the last one.
func SnapshotPeriod(retention time.Duration) time.Duration {
	const day = 24 * time.Hour
	return max(time.Minute, min(retention, day), min(retention/4, 7*day))
}

// Start starts Litestream.
func (s Spec) Start() (*child.Process, error) {
	c, period := s.config(), SnapshotPeriod(s.Retention)
	c.Socket.Enabled, c.Socket.Path = true, statedir.LitestreamSocket
	// A restore starts from the snapshot before its target, so that one must be kept too.
	c.Snapshot.Interval, c.Snapshot.Retention = period.String(), (s.Retention + period).String()
	c.L0Check = "10m" // two listings each time, and each compaction does the same
	// The uploader takes the place of Litestream's two timers.
	db := &c.DBs[0]
	db.Monitor, db.Replica.Sync, db.MetaPath = "24h", "24h", s.Dir.Path(replica.Dir(s.Epoch))
	db.Truncate = math.MaxInt32 // that checkpoint blocks writers for as long as a reader stays; see tendDatabase
	data, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return nil, err
	}
	file := s.Dir.Path("litestream.yml")
	if old, _ := os.ReadFile(file); !bytes.Equal(old, data) { // a restart must work on a full disk
		if err := os.WriteFile(file, data, 0o600); err != nil {
			return nil, err
		}
	}
	cmd := exec.CommandContext(context.Background(), s.Program, "replicate", "-config", file, "-no-expand-env")
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = s.Dir.Path(""), s.env(), s.Output, s.Output
	return child.StartHelper(cmd, s.Dir.Handle)
}

var ErrNoAnswer = errors.New("no answer from Litestream")

// Sync has Litestream copy every commit to a local file. With upload, it also
// waits until all such files are in the bucket, and returns the last one's TXID.
func Sync(ctx context.Context, dir *statedir.Dir, path string, upload bool) (txid uint64, err error) {
	request := struct {
		Path    string `json:"path"`
		Wait    bool   `json:"wait"`
		Timeout int    `json:"timeout"`
	}{path, upload, 24 * 3600} // its default of 30 s would abort a large snapshot
	var reply struct {
		Error string `json:"error"`
		TXID  uint64 `json:"replicated_txid"`
	}
	socket, err := dir.LitestreamPath(ctx)
	if err == nil { // a cancelled request could interrupt a checkpoint, so this one ends with Litestream
		err = statedir.PostJSON(context.WithoutCancel(ctx), socket, "/sync", request, &reply)
	}
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrNoAnswer, err)
	}
	if reply.Error != "" {
		return 0, fmt.Errorf("litestream: %s", reply.Error)
	}
	return reply.TXID, nil
}
