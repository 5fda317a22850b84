package servers

import (
	"errors"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestRemote(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network, ctx := sshtest.New(t), t.Context()
	s := network.Servers(t, "", "a", "b")[0]
	host := func(target string, options ...string) remote.Host {
		return remote.Host{Target: target, Config: network.Config, Options: options}
	}
	for _, c := range []struct {
		host remote.Host
		want error
		hint string
	}{
		{host("a", "Port="+strconv.Itoa(testenv.Port(t))), remote.ErrUnreachable, "Connection refused"},
		{host("a", "HostKeyAlias=b"), remote.ErrHostKey, "ssh-keygen -R"},
		{host("a", "HostKeyAlias=new"), remote.ErrHostKey, "not in known_hosts"},
		{host("missing@a"), remote.ErrLogin, "ssh-add"},
		{host(sshtest.PlainUser + "@a"), remote.ErrNoSudo, "without a password"},
	} {
		if _, err := c.host.Run(ctx, "true"); !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.hint) {
			t.Errorf("got %v, want %v and %q", err, c.want, c.hint)
		}
	}

	const path = `/etc/it's a "file" $HOME`
	admin := host(sshtest.SudoUser+"@a", "ProxyJump=b", "HostName="+s.Addr, "Port=22")
	must(t, admin.Put(ctx, path, strings.NewReader("whole"), 5, 0o640))
	if s.SSH.Put(ctx, path, strings.NewReader("cut"), 5, 0o640) == nil {
		t.Error("a short upload succeeded")
	}
	if got := s.Shell(t, `cat "$1"*; stat -c ' %U %a' "$1"`, path); got != "whole root 640" {
		t.Errorf("the file is %q", got)
	}
	if _, err := os.Stat(path); err == nil {
		t.Error("the server wrote to this machine's /etc")
	}

	f, err := s.SSH.Inspect(ctx)
	if err != nil || f.Addr != s.Addr || f.Arch != runtime.GOARCH || !f.Container || !slices.Contains(f.Listening, 22) {
		t.Errorf("%+v, %v", f, err)
	}
	for _, arch := range []string{"amd64", "arm64", "riscv64"} {
		if err := remote.CheckBinary(network.Binary, arch); (err == nil) != (arch == runtime.GOARCH) {
			t.Errorf("%s: %v", arch, err)
		}
	}
}

func TestTerminatedInstallRestoresPolicy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := sshtest.New(t).Servers(t, "", "a")[0]
	const apt = "#!/bin/sh\nif grep -q holdfast /usr/sbin/policy-rc.d; then kill $PPID; fi"
	s.Shell(t, `cd /usr/local/sbin; echo "$1" >apt-get; chmod +x apt-get; echo 'exit 0' >/usr/sbin/policy-rc.d`, apt)
	err := s.SSH.Install(t.Context(), "nftables")
	if got := s.Shell(t, "cat /usr/sbin/policy-rc.d*"); err == nil || got != "exit 0" {
		t.Errorf("the policy is %q after %v", got, err)
	}
}

func TestInstallCreatesNoCluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := sshtest.NewDebian(t).Servers(t, "", "a")[0]
	s.Shell(t, "echo 'exit 0' >/usr/sbin/policy-rc.d")
	missing, err := s.SSH.Missing(t.Context(), "sudo", "postgresql-17")
	must(t, err)
	if !slices.Equal(missing, []string{"postgresql-17"}) {
		t.Fatalf("missing: %q", missing)
	}
	if err := s.SSH.Install(t.Context(), "postgresql-99"); !errors.Is(err, remote.ErrNoPackage) || !strings.Contains(err.Error(), "Unable to locate") {
		t.Errorf("an unknown package: %v", err)
	}
	must(t, s.SSH.Install(t.Context(), remote.PostgresPackage(0)))
	const state = `apt-mark showmanual | grep postgresql; pg_lsclusters -h; grep -r ^create_main_cluster /etc/postgresql-common || true; cat /usr/sbin/policy-rc.d*`
	if got := s.Shell(t, state); got != "postgresql-17\nexit 0" {
		t.Errorf("want the server without its metapackage, no cluster, no setting and the old policy, got %q", got)
	}
}
