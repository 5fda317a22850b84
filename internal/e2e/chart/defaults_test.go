package chart_test

import (
	"encoding/base64"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestRenderedDefaults needs helm, but no cluster.
func TestRenderedDefaults(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if _, err := exec.LookPath("helm"); err != nil {
		t.Skip("needs helm")
	}
	uri := regexp.MustCompile(`(?m)^  [a-z-]*uri: (.*)$`)
	for flags, want := range map[string]struct{ has, lacks string }{
		"":                                      {"archive.url:|none", "kind:"},
		"--is-upgrade":                          {"kind: StatefulSet", " archive:"},
		"--set archive.url=s3://b/p":            {"url: s3://b/p|verify_every: 7d", " mode: |holdfast/mode|holdfast/k"},
		"--set archive.url=none,mode=preferred": {" mode: preferred|holdfast/mode: preferred", " archive:"},
		"--set archive.url=none,k=2":            {` k: 2|holdfast/k: "2"`, " mode: "},
		"--set archive.url=none,k=2,replicas=4": {" mode: required", "holdfast/mode"},
		"--set archive.url=none,app.locale=de-DE,app.extensions={vector,citext}": {`POD_APP_LOCALE, value: "de-DE"|POD_APP_EXTENSIONS, value: "vector citext"`, " archive:"},
		"--set archive.url=none,replicas=1":                                      {"holdfast/single", " mode: "},
		"--set archive.url=none,proxy.enabled=true":                              {"db-proxy.default.svc:5432/app?sslmode=require&channel_binding=require\n|channelBinding=require|db-proxy.default.svc:5432/app?sslmode=require\n", "no-verify&"},

		"--set archive.url=none,k=2,replicas=4,fromArchive.url=s3://b/old":    {"from_archive:", " mode: "},
		"--set archive.url=none,postgres.hba[0]=hostssl\tall\tall\tall\tcert": {"sslmode=require", "inding=require"},
	} {
		args := []string{"template", "db", chartDir, "--namespace", "default", "--set", "image.repository=r,image.tag=1,storage.className=c"}
		out, _ := exec.CommandContext(t.Context(), "helm", append(args, strings.FieldsFunc(flags, func(r rune) bool { return r == ' ' })...)...).CombinedOutput()
		text := uri.ReplaceAllStringFunc(string(out), func(line string) string {
			plain, _ := base64.StdEncoding.DecodeString(uri.FindStringSubmatch(line)[1])
			return string(plain)
		})
		for part := range strings.SplitSeq(want.has, "|") {
			if !strings.Contains(text, part) {
				t.Errorf("%s: the output lacks %q: %.300s", flags, part, text)
			}
		}
		for part := range strings.SplitSeq(want.lacks, "|") {
			if strings.Contains(text, part) {
				t.Errorf("%s: the output has %q", flags, part)
			}
		}
	}
}

func TestModeFollowsChangedValues(t *testing.T) {
	t.Parallel()
	r := install(t, "")
	r.healthy(3)
	pods := r.get("pods", ".items[*].metadata.uid")
	await := func(mode string, k int) {
		t.Helper()
		r.await("mode "+mode, func(s api.Status) bool { return s.Mode == mode && s.WantK == k })
	}
	await("required", 1)
	r.helm("upgrade", "mode: preferred", "--wait")
	await("preferred", 1)
	r.holdfast("db-0", "cluster", "set", "--mode", "required")
	r.helm("upgrade", "{mode: preferred, k: 2}", "--wait") // k shows that the primary has seen these values
	await("required", 2)
	if now := r.get("pods", ".items[*].metadata.uid"); now != pods {
		t.Error("a change of mode or k has restarted a pod")
	}
}
