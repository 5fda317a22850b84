//go:build linux

package measurecmd

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"charm.land/lipgloss/v2"

	"github.com/holdfast-db/holdfast/internal/advise"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
)

func runAdvise(t *testing.T, flags string) (code int, stdout, stderr string) {
	return clitest.Capture(t.Context(), commands, "", strings.Fields("advise "+flags)...)
}

func adviceFor(t *testing.T, flags string) *advise.Advice {
	t.Helper()
	var a advise.Advice
	code, out, errs := runAdvise(t, "--json "+flags)
	if err := json.Unmarshal([]byte(out), &a); err != nil || (code == command.ExitOK) != (a.Recommended != "") {
		t.Fatalf("advise %s: exit %d, %v, %s", flags, code, err, errs)
	}
	return &a
}

func inputFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "input")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestAdviseChooses(t *testing.T) {
	const p, s = "--without holdfast --kubernetes ", "--without holdfast --engine sqlite "
	for flags, want := range map[string]string{
		// The published rules of thumb.
		p:                                       "cnpg",
		p + "--has-drbd":                        "pg-drbd",
		p + "--databases 2":                     "pg-drbd",
		p + "--has-drbd --online-maintenance":   "cnpg",
		p + "--max-downtime 15min":              "pg-volume",
		p + "--max-commit 1.9ms --without drbd": "nearest cnpg", // never remote_write
		s:                                       "litestream",
		s + "--max-loss 0":                      "sqlite-volume",
		s + "--kubernetes --max-loss 0":         "sqlite-drbd",

		// Other software as its best user would configure it.
		"--without holdfast --size 800GB":                            "patroni-volumes",
		"--without holdfast --max-downtime 30s":                      "patroni",
		"--without holdfast --max-site-loss 30s":                     "patroni",
		p + "--max-site-loss 10s":                                    "cnpg",
		p + "--max-downtime 30s":                                     "patroni",
		p + "--max-downtime 8min":                                    "pg-volume",
		p + "--max-downtime 1h --max-loss 20s --max-commit 1.5ms":    "pg-local",
		"--engine sqlite --kubernetes --size 200MB":                  "litestream",
		s + "--max-loss 200ms":                                       "litestream",
		s + "--max-downtime 5s --app-can-change --max-site-loss 30s": "rqlite",
		"--max-downtime 5s --size 500GB":                             "holdfast", // although volumes would cost less
		"--kubernetes --size 100GB --growth 5GB":                     "cnpg",
		"--max-downtime 5s --size 500GB --max-commit 3ms":            "holdfast",

		s + "--max-downtime 5s --app-can-change": "rqlite",

		// SQLite without loss.
		"--engine sqlite --max-loss 0":                                     "holdfast-auto",
		"--engine sqlite --max-loss 0 --max-downtime 10s":                  "holdfast-auto",
		"--engine sqlite --max-loss 0 --max-downtime 10s --app-can-change": "holdfast-auto",
		"--engine sqlite --max-loss 0 --max-downtime 1s --app-can-change":  "rqlite",
		"--engine sqlite --max-site-loss 0 --app-can-change":               "holdfast-sync",
		"--engine sqlite --max-loss 0 --without holdfast-auto":             "sqlite-volume",

		"":                                     "holdfast",
		"--without holdfast":                   "patroni",
		"--max-downtime 1h":                    "pg-volume",
		"--max-downtime 1h --max-commit 3ms":   "holdfast",
		"--kubernetes":                         "cnpg",
		"--kubernetes --max-downtime 10s":      "holdfast",
		"--kubernetes --max-site-loss 1s":      "holdfast",
		"--kubernetes --size 2TB":              "cnpg-volumes",
		"--max-downtime 0":                     "nearest holdfast",
		"--size 2TB":                           "holdfast-volumes",
		"--size 20TB --without holdfast":       "nearest patroni-volumes",
		p + "--max-downtime 5s":                "nearest patroni",
		"--engine sqlite":                      "holdfast-sqlite",
		"--engine sqlite --max-downtime 1s":    "nearest holdfast-auto",
		"--engine sqlite --max-downtime 10s":   "holdfast-auto",
		"--engine sqlite --online-maintenance": "holdfast-auto",
		"--without holdfast,pgbackrest":        "nearest ",
	} {
		a := adviceFor(t, flags)
		if a.Recommended != want && (a.Recommended != "" || "nearest "+a.Nearest != want) {
			t.Errorf("%s: want %s:\n%s", flags, want, a.Text(false))
		}
		for _, o := range a.Setups {
			if (len(o.Reasons) == 0) != (o.Name == a.Recommended) {
				t.Errorf("%s: %s has the reasons %q", flags, o.Name, o.Reasons)
			}
		}
		if text := a.Text(true); lipgloss.Width(text) > 100 {
			t.Errorf("%s: too wide:\n%s", flags, a.Text(false))
		}
	}
}

func TestAdviseCosts(t *testing.T) {
	prices := inputFile(t, `{provider: x, date: 2026-01-31, currency: USD, volume_per_gb: 0.1, bucket_per_gb: 0.01,
 servers: [{name: large, disk_gb: 510, monthly: 50}, {name: small, disk_gb: 210, monthly: 10}]}`)
	a := adviceFor(t, "--size 80GB --growth 10GB --prices "+prices) // 200 GB in a year, 6 USD of backups
	if c := a.Option("holdfast").Cost; c.Monthly != 156 || *c.MonthsUntilFull != 32 {
		t.Errorf("%+v", c)
	}
	if c := a.Option("pg-volume").Cost; c.Monthly != 41 || c.MonthsUntilFull != nil {
		t.Errorf("%+v", c)
	}
}

func TestAdvisePricesRequests(t *testing.T) {
	aws := inputFile(t, strings.Replace(advise.DefaultPrices, "put_per_1000: 0 ", "put_per_1000: 0.005 ", 1))
	free, charged := adviceFor(t, "").Option("holdfast"), adviceFor(t, "--prices "+aws).Option("holdfast")
	if c := charged.Cost; c.Requests != 64.8 || math.Abs(c.Monthly-free.Cost.Monthly-64.8) > 0.001 {
		t.Errorf("four PUTs and a listing a second: %+v", c)
	}
	if !strings.Contains(strings.Join(free.Notes, " "), "about 66 USD") || strings.Contains(strings.Join(charged.Notes, " "), "USD") {
		t.Errorf("%q, %q", free.Notes, charged.Notes)
	}
}

func TestCalibrationNarrowsTheRange(t *testing.T) {
	disk := "--from " + inputFile(t, diskJSON(0.1))
	if f := adviceFor(t, disk).Option("pg-local").Commit; f.String() != "0.2–1.3 ms" {
		t.Errorf("%+v", f)
	}
	a := adviceFor(t, disk+" --from "+inputFile(t, `{"schema":1,"cpu":{"single_ms":0.3,"quorum_ms":0.5,"spread":1.1}}`))
	if single, quorum := a.Option("pg-local").Commit.String(), a.Option("patroni").Commit.String(); single != "0.3–0.6 ms" || quorum != "0.7–1.2 ms" {
		t.Errorf("%s and %s", single, quorum)
	}
}

func TestMeasurePostgresCalibratesAdvise(t *testing.T) {
	if _, err := postgres.FindBinDir(""); err != nil {
		t.Skip(err)
	}
	code, out, errs := clitest.Capture(t.Context(), commands, "", "measure", "postgres", "--for", "1s", "--json")
	if code != command.ExitOK {
		t.Fatalf("exit %d: %s", code, errs)
	}
	if f := adviceFor(t, "--from "+inputFile(t, out)).Option("patroni").Commit; f.Source != advise.Predicted || strings.HasPrefix(f.Basis, "1.34 ms CPU") {
		t.Errorf("%+v from %s", f, out)
	}
}

func diskJSON(ms float64) string {
	return fmt.Sprintf(`{"schema":1,"steps":[{"pattern":"zero-filled","call":"fdatasync","count":9,"mean_ms":%g}]}`, ms)
}

func TestAdviseUsesMeasurements(t *testing.T) {
	cell := func(setup, experiment, params, rest string) string {
		return fmt.Sprintf(`{"setup":%q,"experiment":%q,"params":{"disk":"local-nvme"%s},"verdict":"held",%s}`, setup, experiment, params, rest)
	}
	runJSON := `{"schema":1,"study":"s","started":"2026-01-01T00:00:00Z","cells":[` + strings.Join([]string{
		cell("pg-single", "flush", `,"pattern":"zero-filled","call":"fdatasync","direct":false`, `"metrics":{"mean_ms":0.5}`),
		cell("pg-single", "commit", `,"clients":1`, `"metrics":{"latency_mean_ms":0.7}`),
		cell("pg-single", "commit", `,"clients":8`, `"metrics":{"latency_mean_ms":9}`),
		cell("holdfast", "power-off", "", `"fault":"host-power","metrics":{"lost":0,"outage_ms":4000,"first_ack_ms":4000}`),
	}, ",") + `]}`
	run, disks := "--from "+inputFile(t, runJSON), "--from "+inputFile(t, `{"disks":[`+diskJSON(0.9)+","+diskJSON(0.1)+`]}`)
	for _, c := range []struct {
		flags, setup string
		ms           float64
		source       advise.Source
	}{
		{"", "cnpg", 2.23, advise.Published},
		{"--from " + inputFile(t, diskJSON(0.34)), "cnpg", 2.23, advise.Predicted},
		{"--from " + inputFile(t, diskJSON(2)), "pg-volume", 2.75, advise.Predicted},
		{"--from local=" + inputFile(t, diskJSON(2)), "pg-volume", 3.66, advise.Published},
		{"--from " + inputFile(t, `{"tcp":{"p50_ms":1.21}}`), "cnpg", 3.23, advise.Predicted},
		{"--engine sqlite --from " + inputFile(t, `{"full":{"mean_ms":3}}`), "sqlite-volume", 3, advise.Measured},
		{disks, "pg-volume", 1.65, advise.Predicted},
		{run, "pg-local", 0.7, advise.Measured},
		{"--from " + inputFile(t, strings.ReplaceAll(runJSON, "local-nvme", "cloud-volume")), "pg-volume", 0.7, advise.Measured},
		{run + " " + disks, "pg-local", 0.3, advise.Predicted},
	} {
		if got := adviceFor(t, c.flags).Option(c.setup).Commit; math.Abs(got.Ms-c.ms) > 1e-9 || got.Source != c.source {
			t.Errorf("%s: %s has %v, %s; want %v ms, %s", c.flags, c.setup, got, got.Source, c.ms, c.source)
		}
	}
	if a := adviceFor(t, run+" --max-downtime 2s"); a.Nearest != "holdfast" || a.Option("holdfast").Downtime.Ms != 4000 {
		t.Error(a.Text(false))
	}
	if a := adviceFor(t, "--from "+inputFile(t, strings.Replace(runJSON, `"held","fault"`, `"`+result.Broken+`","fault"`, 1))); a.Recommended != "patroni" {
		t.Error(a.Text(false))
	}
}

func TestAdviseRefusesBadInput(t *testing.T) {
	full := filepath.Dir(inputFile(t, "mine"))
	for flags, want := range map[string]string{
		"--engine mysql":   "use postgres or sqlite",
		"--max-downtime 5": "such as 1.5s",
		"--without typo":   "use one of",
		"--write " + full:  "never overwritten",

		"--write " + full + " --archive s3://b/$(id)":                                       "invalid archive",
		"--write " + full + " --setup cnpg":                                                 "needs Kubernetes",
		"--from " + inputFile(t, "{}"):                                                      "holdfast measure",
		"--from " + inputFile(t, `{"steps":[],"verdict":{"word":"memory"}}`):                "is in memory",
		"--prices " + inputFile(t, strings.Replace(advise.DefaultPrices, "35.99", "-1", 1)): "servers[0].monthly",
		"--prices " + inputFile(t, "provider: x"):                                           "date",
	} {
		if code, out, errs := runAdvise(t, flags); code == command.ExitOK || out != "" || !strings.Contains(errs, want) {
			t.Errorf("%s: exit %d, %s%s", flags, code, out, errs)
		}
	}
}

func TestAdviseWritesWhatPassesTheChecks(t *testing.T) {
	for flags, setups := range map[string]string{
		"":                                      "pg-volume pg-local holdfast patroni holdfast-volumes patroni-volumes",
		"--max-downtime 30s --max-site-loss 5s": "patroni",
		"--kubernetes --max-downtime 8min":      "pg-volume patroni",
		"--kubernetes":                          "pg-volume pg-local cnpg pg-drbd holdfast holdfast-volumes cnpg-volumes",
		"--engine sqlite":                       "holdfast-sqlite litestream holdfast-auto sqlite-volume holdfast-follow litestream-follow holdfast-sync rqlite",
		"--engine sqlite --kubernetes":          "litestream sqlite-volume sqlite-drbd",
	} {
		for setup := range strings.FieldsSeq(setups) {
			dir := t.TempDir()
			a := adviceFor(t, flags+" --name on --setup "+setup+" --write "+dir) // YAML reads a bare on as true
			data, _ := os.ReadFile(filepath.Join(dir, "study.yaml"))
			study, err := config.ParseStudy("study.yaml", data)
			if err == nil {
				err = lab.Check(study)
			}
			if err == nil && flags == "" && setup == "holdfast" {
				data, _ = os.ReadFile(filepath.Join(dir, "on/a/node.yaml"))
				_, err = config.ParseNode("node.yaml", data)
			}
			if err != nil {
				t.Errorf("%s %s: %v\n%s", flags, setup, err, data)
			}
			if !a.Needs.Kubernetes {
				continue
			}
			code, out, errs := clitest.Capture(t.Context(), commands, "", "check", "kubernetes", "-f", dir)
			if code != command.ExitOK || !strings.Contains(out, " 0 warnings.") {
				t.Errorf("%s %s: exit %d\n%s%s", flags, setup, code, out, errs)
			}
		}
	}
}

func TestAdviseSaysWhatCheckObjectsTo(t *testing.T) {
	for endpoint, objects := range map[string]bool{"http://minio.storage.svc:9000": true, "https://s3.example.com": false} {
		_, out, errs := runAdvise(t, "--kubernetes --archive s3://b --archive-endpoint "+endpoint+" --write "+t.TempDir())
		if strings.Contains(out, "objects: Backups go to") != objects || errs != "" {
			t.Errorf("%s: %s%s", endpoint, out, errs)
		}
	}
}

func TestCheckExitCodes(t *testing.T) {
	const lone = "r0 role:Secondary\n  disk:UpToDate\n"
	for _, c := range []struct {
		what, input string
		code        int
	}{
		{"drbd", lone + "  peer role:Primary\n    peer-disk:UpToDate\n", command.ExitOK},
		{"drbd", lone, command.ExitRefused},
		{"drbd", "", command.ExitInfra}, // as when the command before the pipe failed
		{"kubernetes", "", command.ExitUsage},
		{"kubernetes", `{"apiVersion":"postgresql.cnpg.io/v1","kind":"Cluster","metadata":{"name":"a"}}`, command.ExitRefused},
		{"kubernetes", `{"apiVersion":"postgresql.cnpg.io/v1","kind":"Clustr","metadata":{"name":"a"}}`, command.ExitInfra},
		{"kubernetes", `{apiVersion: v1, kind: Pod, spec: {containers: [{image: postgres}]}}`, command.ExitRefused},
		{"kubernetes", `{apiVersion: v1, kind: Pod, spec: {containers: [{image: postgres, command: [psql]}]}}`, command.ExitOK},
		{"kubernetes", `{apiVersion: acid.zalan.do/v1, kind: postgresql}`, command.ExitInfra},
	} {
		if code, out, errs := clitest.Capture(t.Context(), commands, c.input, "check", c.what, "-f", "-"); code != c.code {
			t.Errorf("%+v: exit %d, %s%s", c, code, out, errs)
		}
	}
}
