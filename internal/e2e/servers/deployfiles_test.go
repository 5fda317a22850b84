package servers

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const startS3 = `mkdir -p /mnt/disk/s3/backups
ROOT_ACCESS_KEY=$2 ROOT_SECRET_KEY=$3 AWS_EC2_METADATA_DISABLED=true setsid "$1" --port :9000 --quiet posix /mnt/disk/s3 </dev/null >/dev/null 2>&1 &`

func TestDeployWithBackups(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.New(t)
	s := network.Servers(t, "", "a", "b", "c", "store")
	// A server cannot see a checkout under /root or /var/tmp.
	program, err := os.ReadFile(s3test.Program(t))
	must(t, err)
	must(t, s[3].SSH.Put(t.Context(), "/var/tmp/versitygw", bytes.NewReader(program), int64(len(program)), 0o755))
	s[3].Shell(t, startS3, "/var/tmp/versitygw", s3test.AccessKey, s3test.SecretKey)
	const onHost = "/etc/holdfast/orders/s3 credentials"
	dir := initCluster(t, s[:3], "--archive", "s3://backups/pg", "--archive-endpoint", "http://"+s[3].Addr+":9000", "--archive-credentials-file", onHost)
	args := []string{dir, "--ssh-config", network.Config, "--ssh-user", sshtest.SudoUser, "--timeout", "3m"}
	fails := func(code int) string { return holdfast(t, code, append([]string{"cluster", "deploy"}, args...)...) }
	credentials := func(secret string) {
		must(t, os.WriteFile(dir+"/s3 credentials", []byte("[default]\naws_access_key_id="+s3test.AccessKey+"\naws_secret_access_key="+secret+"\n"), 0o644))
	}
	config, err := os.ReadFile(dir + "/a/node.yaml")
	must(t, err)
	nameToken := func(path string) {
		must(t, os.WriteFile(dir+"/a/node.yaml", append(config, "  token: "+path+"\n"...), 0o600))
	}

	contains(t, fails(4), "no host was changed", "archive.credentials_file", dir+"/s3 credentials")
	nameToken("/etc/holdfast/orders/ca.key")
	contains(t, fails(1), "CA key")

	token := t.TempDir() + "/token" // the same path on both machines
	must(t, os.WriteFile(token, []byte("0123456789abcdef"), 0o644))
	nameToken(token)
	credentials("wrong")
	contains(t, fails(4), "no agent was started")
	credentials(s3test.SecretKey)
	if d := deploy(t, args...); d.Archive != "s3://backups/pg/orders" || len(d.Warnings) > 0 {
		t.Errorf("want a backup and no warning: %+v", d)
	}
	if got := s[0].Shell(t, `stat -c %a:%U "$@"`, onHost, token, "/etc/needrestart/conf.d/holdfast.conf"); got != "600:root\n600:root\n644:root" {
		t.Errorf("the files' modes are %q", got)
	}
	s[1].Shell(t, "AWS_EC2_METADATA_DISABLED=true holdfast backup verify --config /etc/holdfast/orders/node.yaml")

	// A running node keeps its files, and gets back one that is missing.
	s[0].Shell(t, `echo >>"$1"; rm "$2"`, onHost, token)
	if d := deploy(t, args...); len(d.Changes) != 1 || len(d.Warnings) != 1 || !strings.Contains(d.Warnings[0], "is kept") {
		t.Errorf("want one upload and one warning: %+v", d)
	}
}

// The servers reach no mirror. This apt-get has PostgreSQL 18 only once the repository is listed.
const fakeApt = `rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
mv /usr/lib/postgresql /usr/lib/postgresql.hidden
cat >/usr/local/sbin/apt-get <<'END'
#!/bin/sh
case "$*" in indextargets*) exec /usr/bin/apt-get "$@" ;; *--simulate*) ;; *"install -- postgresql-18")
	grep -rq apt.postgresql.org /etc/apt/sources.list.d || { echo "E: Unable to locate package postgresql-18"; exit 100; }
	mkdir -p /usr/lib/postgresql/18/bin && ln -s /bin/false /usr/lib/postgresql/18/bin/postgres ;;
esac
END
chmod +x /usr/local/sbin/apt-get`

func TestDeployAddsPGDG(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.New(t)
	s := network.Servers(t, "", "a", "b")
	args := []string{"cluster", "deploy", initCluster(t, s), "--ssh-config", network.Config}
	for _, server := range s {
		server.Shell(t, fakeApt)
	}
	contains(t, holdfast(t, 2, append(args, "--postgres", "18")...), "Unable to locate package", "--pgdg")

	s[0].Shell(t, `printf 'Types: deb\nURIs: https://apt.postgresql.org/pub/repos/apt\nSuites: bookworm-pgdg\nComponents: main\nEnabled: no\n' >/etc/apt/sources.list.d/off.sources`)
	s[1].Shell(t, "echo deb https://apt.postgresql.org/pub/repos/apt bookworm-pgdg main >/etc/apt/sources.list.d/own.list")
	contains(t, holdfast(t, 0, append(args, "--pgdg", "--dry-run")...), "a: add the PGDG apt repository", "a: install postgresql-18")
	contains(t, holdfast(t, 4, append(args, "--pgdg")...), "no agent was started") // the package is a stand-in
	contains(t, s[0].Shell(t, "ls /usr/lib/postgresql; cat /etc/apt/sources.list.d/pgdg.*"), "18", "-pgdg", "apt.postgresql.org.gpg")
	if got := s[1].Shell(t, "ls /etc/apt/sources.list.d"); got != "own.list" {
		t.Errorf("the repository is listed twice: %s", got)
	}
}
