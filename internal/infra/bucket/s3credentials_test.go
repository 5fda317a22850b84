package bucket_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

func TestUnusableCredentialsFileIsExplained(t *testing.T) {
	const secret, key = "hunter2", "aws_access_key_id = AKIA\naws_secret_access_key = hunter2\n"
	t.Setenv("AWS_CONFIG_FILE", os.DevNull)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	store := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer store.Close()
	for name, c := range map[string]struct{ text, profile, want string }{
		"valid":           {text: "[default]\n" + key},
		"Windows":         {text: strings.ReplaceAll("[default]\n"+key, "\n", "\r\n")},
		"byte order mark": {text: "\ufeff[default]\n" + key, want: "byte order mark"},
		"environment":     {text: "AWS_ACCESS_KEY_ID=AKIA\nAWS_SECRET_ACCESS_KEY=hunter2\n", want: "[default]"},
		"JSON":            {text: `{"SecretAccessKey": "hunter2"}`, want: "aws_secret_access_key = "},
		"empty":           {want: "[default]"},
		"another profile": {text: "[default]\n" + key, profile: "backups", want: "[backups]"},
		"half a key":      {text: "[default]\naws_secret_access_key = hunter2\n", want: "aws_access_key_id = "},
		"other names":     {text: "[default]\naccess_key = AKIA\nsecret_key = hunter2\n", want: "aws_access_key_id = "},
		"over the limit":  {text: "[default]\n" + key + strings.Repeat("\n", 1<<20), want: "limit of 1 MB"},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "credentials")
			if err := os.WriteFile(file, []byte(c.text), 0o600); err != nil {
				t.Fatal(err)
			}
			b, err := bucket.Open(t.Context(), bucket.Options{URL: "s3://backups/app", Endpoint: store.URL, CredentialsFile: file, Profile: c.profile})
			if err == nil {
				err = b.Put(t.Context(), "key", strings.NewReader("text"))
			}
			switch {
			case c.want == "" && err == nil:
			case c.want == "" || err == nil:
				t.Errorf("the error is %v, want %q", err, c.want)
			case !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), file) || strings.Contains(err.Error(), secret):
				t.Errorf("the error must have %q and the file's name, and no secret: %v", c.want, err)
			}
		})
	}
}
