package pki

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The files are made as users make them.
const opensslScript = `
ec='-newkey ec -pkeyopt ec_paramgen_curve:P-256'
new() { n=$1; shift; openssl req -x509 -nodes -days 9 -subj /CN=$n -keyout $n.key -out $n.crt "$@"; }
new root $ec
new middle $ec -CA root.crt -CAkey root.key -days 5
new db $ec -CA middle.crt -CAkey middle.key
new client $ec -addext extendedKeyUsage=clientAuth
new weak -newkey rsa:1024
new edwards -newkey ed25519
new twin $ec -CA root.crt -CAkey root.key -subj /CN=root
cat db.crt middle.crt > chain.crt
cat db.key db.crt root.crt middle.crt | sed 's/$/\r/' > all.pem
openssl pkey -in db.key -aes256 -passout pass:test-only -out locked.key
chmod 600 *; install -m 644 db.key public.key
`

func TestLoadServerCertificate(t *testing.T) {
	if _, err := exec.LookPath("openssl"); err != nil {
		t.Skip(err)
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", opensslScript)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	load := func(files string, days int) (*ServerCertificate, error) {
		var paths [3]string
		for i, name := range strings.Fields(files) {
			paths[i] = filepath.Join(cmd.Dir, name)
		}
		return LoadServerCertificate(paths[0], paths[1], paths[2], time.Now().AddDate(0, 0, days))
	}
	for files, want := range map[string]string{
		"chain.crt db.key root.crt":     "",
		"all.pem all.pem":               "",
		"root.crt root.key":             "",
		"db.crt db.key root.crt":        "intermediate",
		"db.crt db.key middle.crt":      "root certificate",
		"chain.crt root.key root.crt":   "does not match",
		"chain.crt locked.key root.crt": "passphrase",
		"chain.crt public.key root.crt": "chmod",
		"db.key db.key":                 "no PEM certificate",
		". db.key":                      "PEM file",
		"client.crt client.key":         "key usage",
		"weak.crt weak.key":             "2048",
		"edwards.crt edwards.key":       "unsupported key",
		"twin.crt twin.key root.crt":    "same subject",
	} {
		if _, err := load(files, 0); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", files, err, want)
		}
	}
	if s := must(load("all.pem all.pem", 0)); len(must(ParseCertificates(s.CertPEM))) != 2 || time.Until(s.NotAfter) > 5*24*time.Hour {
		t.Errorf("want the intermediate and its expiry, got %s and\n%s", s.NotAfter, s.CertPEM)
	}
	if _, err := load("all.pem all.pem", 6); err == nil {
		t.Error("accepted an expired intermediate")
	}
}
