package servers

import (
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
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a", "b", "c", "store")
	must(t, s[3].SSH.Upload(t.Context(), s3test.Program(t), "/var/tmp/versitygw", 0o755))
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
	dryRun := func(code int, dir string) string {
		// As root, because sudo would drop the variable that keeps the SDK from asking for an instance role.
		s[0].Shell(t, `test "$AWS_EC2_METADATA_DISABLED" = true`)
		out := holdfast(t, code, "cluster", "deploy", dir, "--dry-run", "--ssh-config", network.Config)
		s[0].Shell(t, `test ! -e /etc/holdfast; test -z "$(find /var/cache -name 'holdfast-check-*')"`)
		return out
	}
	contains(t, dryRun(4, dir), "s3://backups/pg/orders", "SignatureDoesNotMatch")
	contains(t, dryRun(4, initCluster(t, s[:3], "--archive", "s3://backups/pg", "--archive-endpoint", "http://"+s[3].Addr+":9000")), "no S3 credentials")
	credentials(s3test.SecretKey)
	contains(t, dryRun(0, dir), "Checks passed")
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
