package instance_test

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestLinksOfPostgresUser: whoever commands Postgres's user may leave links in the
// directories of that user. An agent that runs as root neither writes, nor gives away,
// nor reads aloud what they point to.
func TestLinksOfPostgresUser(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only an agent that runs as root has more rights than Postgres")
	}
	n := newNodes(t)
	p := n.node("a")
	p.create(t)
	p.watch(t)
	secret := []byte("root's alone\n")
	vault := filepath.Join(n.dir, "vault")
	must(t, os.Mkdir(vault, 0o700))
	file := filepath.Join(vault, "secret")
	must(t, os.WriteFile(file, secret, 0o600))
	for _, at := range []string{"data/pgsql_tmp_holdfast_probe", "data/promote", "data/postgresql.conf", "data/postgresql.auto.conf", "data/pg_hba.conf",
		"data/holdfast.conf", "run/server.lock", "run/started", "run/place.conf", "run/permit.conf", "run/tls/server.key", "run/tls", "run/credential"} {
		t.Run(at, func(t *testing.T) {
			where, name := filepath.Split(at)
			dir := map[string]string{"data/": p.cfg.DataDir, "run/": p.cfg.RunDir, "run/tls/": filepath.Join(p.cfg.RunDir, "tls")}[where]
			link, target := filepath.Join(dir, name), file
			if at == "run/tls" || at == "run/credential" {
				target = vault
			}
			aside := link + ".aside"
			_ = os.Rename(link, aside)
			must(t, os.Symlink(target, link))
			ctx, cancel := context.WithCancel(t.Context())
			p.Probe(ctx)
			cancel()
			p.begin(cluster.SaveDurable{SSN: any1(memberB)})
			if d := p.do(t, func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} }); d.OK {
				p.Probe(t.Context())
				p.stop(t, true)
			}
			for what, perm := range map[string]os.FileMode{vault: 0o700, file: 0o600} {
				st, err := os.Stat(what)
				must(t, err)
				if st.Mode().Perm() != perm || st.Sys().(*syscall.Stat_t).Uid != 0 {
					t.Errorf("%s is %v now, and belongs to user %d", what, st.Mode(), st.Sys().(*syscall.Stat_t).Uid)
				}
			}
			got, err := os.ReadFile(file)
			must(t, err)
			if !bytes.Equal(got, secret) {
				t.Errorf("the secret is %q now", got)
			}
			if entries, _ := os.ReadDir(vault); len(entries) != 1 {
				t.Errorf("left in another's directory: %v", entries)
			}
			if got, _ := os.ReadFile(link); bytes.Contains(got, bytes.TrimSpace(secret)) {
				if st, err := os.Lstat(link); err != nil || st.Mode()&os.ModeSymlink == 0 {
					t.Error("the secret was copied to where Postgres's user can read it")
				}
			}
			_ = os.RemoveAll(link)
			_ = os.Rename(aside, link)
		})
	}
}
