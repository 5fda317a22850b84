package branch

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// A scrubbed branch runs in a systemd unit of its own. It then returns after a reboot, and does
// not end with the timer's service that has created it.

const unitDir = "/etc/systemd/system"

const unitText = `# Written by holdfast branch create, and removed by holdfast branch drop.
[Unit]
Description=holdfast branch %[1]s
After=network-online.target
Wants=network-online.target
RequiresMountsFor=%[3]s
StartLimitIntervalSec=0

[Service]
Type=forking
ExecStart=%[2]s branch start %[1]s --dir %[4]s
Restart=on-failure
RestartSec=5s
KillMode=mixed
KillSignal=SIGINT
TimeoutStartSec=infinity
OOMPolicy=continue

[Install]
WantedBy=multi-user.target
`

// unitName differs between stores, because each may have a branch of this name.
func (b *Branch) unitName() string {
	return fmt.Sprintf("holdfast-branch-%s-%.2x.service", b.Name, sha256.Sum256([]byte(b.home())))
}

func systemctl(ctx context.Context, args ...string) error {
	_, err := localpg.Output(exec.CommandContext(ctx, "systemctl", args...))
	return err
}

// installUnit does not start the branch. program is the path of holdfast.
func (b *Branch) installUnit(ctx context.Context, program string) error {
	quote := func(path string) string { return fmt.Sprintf("%q", strings.ReplaceAll(path, "%", "%%")) }
	store := quote(filepath.Dir(b.home()))
	text := fmt.Sprintf(unitText, b.Name, quote(program), store, strings.ReplaceAll(store, "$", "$$"))
	if err := atomicfile.Write(filepath.Join(unitDir, b.Unit), []byte(text), 0o644); err != nil {
		return err
	}
	if err := systemctl(ctx, "enable", b.Unit); err != nil { // which reloads the units
		return err
	}
	return atomicfile.SyncDir(filepath.Join(unitDir, "multi-user.target.wants"))
}

func (b *Branch) hasUnit() bool {
	_, err := os.Stat(filepath.Join(unitDir, b.Unit))
	return b.Unit != "" && !errors.Is(err, fs.ErrNotExist)
}

func (b *Branch) removeUnit(ctx context.Context) error {
	if !b.hasUnit() {
		return nil
	}
	if err := systemctl(ctx, "disable", "--now", b.Unit); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(unitDir, b.Unit)); err != nil {
		return err
	}
	return systemctl(ctx, "daemon-reload")
}
