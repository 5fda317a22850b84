package advise

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

// BenchmarkAccuracy logs predicted against measured commit latency on two disks
// that the model was not fitted to: with the published constants, with those of
// `measure postgres`, and refitted on a third disk. It runs the lab, so it needs root.
func BenchmarkAccuracy(b *testing.B) {
	dir := b.TempDir()
	binary := testbin.Build(b)
	cpu, err := exec.CommandContext(b.Context(), binary, "measure", "postgres", "--json").Output()
	if err != nil {
		b.Fatal(err)
	}
	b.Log(strings.Join(strings.Fields(string(cpu)), " ")) // a benchmark prints only ten lines
	// The run also fails over an unsteady flush pattern that the model does not use.
	out, runErr := exec.CommandContext(b.Context(), binary, "lab", "run", "testdata/accuracy.yaml", "--out", dir).CombinedOutput()
	run, err := result.Read(dir)
	if err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	only := func(disk string) *Inputs {
		in, part := &Inputs{}, *run
		part.Cells = slices.DeleteFunc(slices.Clone(run.Cells), func(c result.Cell) bool {
			return c.Params["disk"] != disk && c.Experiment != "round-trip"
		})
		if err := in.addRun("run", &part); err != nil {
			b.Fatal(err)
		}
		return in
	}
	for name, disk := range map[string]Disk{"instance-nvme": Local, "gp3-3000": Volume} {
		truth := only(name)
		flush, steady := truth.flush(disk)
		for lab, path := range map[string]commitPath{"pg-single": {flushes: 1}, "pg-any1": quorumPath} {
			measured := truth.figures[key{commitTime, lab, disk, 0}].Ms
			if !steady || measured == 0 {
				b.Fatalf("no valid measurement of %s on %s: %v\n%s", lab, name, runErr, out)
			}
			percent := func(in *Inputs) float64 {
				in.set(key{what: diskFlush, disk: disk}, flush)
				return 100 * (newModel(Postgres, in).commit(setup{disk: disk, path: path}, in).Ms/measured - 1)
			}
			calibrated := only("none")
			if err := calibrated.AddJSON("cpu", cpu, ""); err != nil {
				b.Fatal(err)
			}
			b.Logf("%s on %s (flush %.2f ms): %.2f ms; error %+.0f %% as published, %+.0f %% calibrated, %+.0f %% refitted",
				lab, name, flush.Ms, measured, percent(only("none")), percent(calibrated), percent(only("local-nvme")))
		}
	}
}
