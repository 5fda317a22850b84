package advise

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/text/jsonsize"
)

type quantity int

const (
	diskFlush    quantity = iota // from `measure`
	unknownFlush                 // from `measure`, of a slow disk that may be of either kind
	networkTrip
	runFlush // from a lab run
	runTrip
	singleCPU // from `measure postgres`
	quorumCPU
	commitTime
	hostLoss
	siteLoss
	outage
)

type key struct {
	what       quantity
	lab        string
	disk       Disk
	intervalMs int // of the archive, for a loss that depends on it
}

// Inputs are the user's measurements. The zero value has none.
type Inputs struct {
	figures     map[key]Figure
	broken      map[string]string // by lab setup: the run in which it broke its promise
	unsteadyCPU bool
	used        []string // how each input was read
}

func (in *Inputs) set(k key, f Figure) {
	if in.figures == nil {
		in.figures = map[key]Figure{}
	}
	f.Source = Measured
	// Real figures beat simulated ones. Otherwise the worse one counts.
	old, ok := in.figures[k]
	if !ok || old.Simulated && !f.Simulated || old.Simulated == f.Simulated && !old.Unbounded && (f.Unbounded || f.worseThan(old)) {
		in.figures[k] = f
	}
}

func (in *Inputs) first(keys ...key) (Figure, bool) {
	for _, k := range keys {
		if f, ok := in.figures[k]; ok {
			return f, true
		}
	}
	return Figure{}, false
}

// of returns a lab measurement of the setup.
func (in *Inputs) of(s setup, what quantity) (Figure, bool) {
	if f, ok := in.first(key{what, s.lab, Local, s.IntervalMs}, key{what, s.lab, Local, 0}); ok && s.disk == Volume && s.path.standby && what != commitTime {
		if own, ok := in.first(key{what, s.lab, Volume, s.IntervalMs}, key{what, s.lab, Volume, 0}); ok {
			return own, true
		}
		f.Source, f.Basis = Predicted, "as on local disks in "+f.Basis // the failover is the same
		return f, true
	}
	if s.lab == "pg-volume" && what == commitTime { // it commits as any single instance does
		return in.first(key{what, s.lab, Volume, 0}, key{what, "pg-single", Volume, 0})
	}
	if !slices.Contains(s.software, "drbd") {
		return in.first(key{what, s.lab, s.disk, s.IntervalMs}, key{what, s.lab, s.disk, 0})
	}
	if what == commitTime { // also from the lab's own DRBD, which has no Kubernetes to wait for
		return in.first(key{what, s.lab, replicated, 0}, key{what, s.name, replicated, 0})
	}
	return in.first(key{what, s.lab, replicated, 0})
}

// firstReal prefers real hardware to a simulation, and then an earlier key to a later one.
func (in *Inputs) firstReal(keys ...key) (Figure, bool) {
	for _, k := range keys {
		if f, ok := in.figures[k]; ok && !f.Simulated {
			return f, true
		}
	}
	return in.first(keys...)
}

func (in *Inputs) flush(disk Disk) (Figure, bool) {
	return in.firstReal(key{what: diskFlush, disk: disk}, key{what: runFlush, disk: disk}, key{what: unknownFlush})
}

func (in *Inputs) hasRealDisk(disk Disk) bool {
	f, ok := in.flush(disk)
	return ok && !f.Simulated
}

func (in *Inputs) roundTrip() (Figure, bool) {
	return in.firstReal(key{what: networkTrip}, key{what: runTrip})
}

// AddJSON adds the output of a `holdfast measure` command, or a run.json.
// disk says what a single measured disk is; if it is empty, that is inferred.
func (in *Inputs) AddJSON(name string, data []byte, disk Disk) error {
	const maxMeasurement = 100_000 // objects or list entries; only a run has more
	isLarge := jsonsize.Of(data).Items > maxMeasurement
	if isLarge && disk != "" {
		return notOneDisk(disk)
	}
	if isLarge {
		return in.addRunJSON(name, data)
	}
	var doc struct {
		measure.Report
		Disks     []measure.Report
		Full, TCP *measure.RoundTripResult
		CPU       *measure.PostgresCPU
		Cells     json.RawMessage
	}
	const hint = "give the output of `holdfast measure disk|network|sqlite|postgres --json`, or a run folder"
	if err := json.Unmarshal(data, &doc); err != nil {
		return fmt.Errorf("%w; %s", err, hint)
	}
	switch {
	case doc.Schema > 1:
		return fmt.Errorf("schema %d is from a newer release; upgrade holdfast", doc.Schema)
	case doc.Full != nil:
		return in.addSQLite(name, doc.Report, doc.Full.MeanMs, disk)
	case doc.Steps != nil:
		return in.addDisk(name, doc.Report, disk)
	case disk != "":
		return notOneDisk(disk)
	case len(doc.Disks) > 0:
		return in.addDisks(name, doc.Disks)
	case doc.CPU != nil && plausible(doc.CPU.SingleMs) && plausible(doc.CPU.QuorumMs):
		in.addCPU(name, *doc.CPU)
		return nil
	case doc.TCP != nil && plausible(doc.TCP.P50Ms):
		in.set(key{what: networkTrip}, Figure{Ms: doc.TCP.P50Ms, Basis: name})
		in.used = append(in.used, fmt.Sprintf("%s: a round trip of %s between the database servers", name, duration(doc.TCP.P50Ms)))
		return nil
	case doc.Cells != nil:
		return in.addRunJSON(name, data)
	}
	return errors.New("it has no flush, commit or TCP round trip; " + hint)
}

func notOneDisk(disk Disk) error {
	return fmt.Errorf("%s= applies to the measurement of one disk; remove it", disk)
}

func (in *Inputs) addRunJSON(name string, data []byte) error {
	run, err := result.Decode(data)
	if err != nil {
		return err
	}
	return in.addRun(name, run)
}

func (in *Inputs) addCPU(name string, cpu measure.PostgresCPU) {
	in.set(key{what: singleCPU}, Figure{Ms: cpu.SingleMs, Basis: name})
	in.set(key{what: quorumCPU}, Figure{Ms: cpu.QuorumMs, Basis: name})
	text := fmt.Sprintf("%s: %s of CPU time a commit, and %s with a quorum", name, duration(cpu.SingleMs), duration(cpu.QuorumMs))
	if cpu.Unsteady() {
		in.unsteadyCPU, text = true, text+"; the machine was busy"
	}
	in.used = append(in.used, text)
}

func plausible(ms float64) bool { return ms > 0 && ms < hour }

// walFlush is the mean WAL flush, or 0. After a change of level, such as a throttle, the slower level counts.
func walFlush(r measure.Report) (ms float64) {
	step, isWAL := r.MainStep()
	if !isWAL {
		return 0
	}
	if step.Latency != nil {
		ms = step.MeanMs
	}
	for _, regime := range step.Regimes {
		ms = max(ms, regime.MeanMs)
	}
	return ms
}

// volumeModel matches the device models of cloud providers' network volumes.
var volumeModel = regexp.MustCompile(`(?i)volume|elastic block|persistentdisk`)

// inferDisk returns "" for a flush of 1 ms or more on an unknown device: that is a network volume, or a slow local disk.
func inferDisk(r measure.Report, ms float64) Disk {
	switch {
	case volumeModel.MatchString(r.Facts["model"]):
		return Volume
	case ms >= 1:
		return ""
	}
	return Local
}

// addDisks takes the fastest disk for a local one if the slowest is far slower.
func (in *Inputs) addDisks(name string, disks []measure.Report) error {
	slices.SortFunc(disks, func(a, b measure.Report) int { return cmp.Compare(walFlush(a), walFlush(b)) })
	kinds, last := make([]Disk, len(disks)), len(disks)-1
	if walFlush(disks[last]) > 2*walFlush(disks[0]) && !volumeModel.MatchString(disks[0].Facts["model"]) {
		kinds[0], kinds[last] = Local, Volume
	}
	for i, r := range disks {
		if err := in.addDisk(name, r, kinds[i]); err != nil {
			return err
		}
	}
	return nil
}

func (in *Inputs) addDisk(name string, r measure.Report, disk Disk) error {
	ms := walFlush(r)
	return in.addFlush(name, r, ms, cmp.Or(disk, inferDisk(r, ms)))
}

func (in *Inputs) addSQLite(name string, r measure.Report, commitMs float64, disk Disk) error {
	disk = cmp.Or(disk, inferDisk(r, commitMs))
	in.set(key{commitTime, "sqlite-full", cmp.Or(disk, Volume), 0}, Figure{Ms: commitMs, Basis: name, Simulated: isSimulated(r)})
	return in.addFlush(name, r, max(commitMs-sqliteCPUMs, commitMs/2), disk)
}

func isSimulated(r measure.Report) bool { return r.Facts["filesystem"] == "fuse.holdfast" }

func (in *Inputs) addFlush(name string, r measure.Report, ms float64, disk Disk) error {
	if r.Verdict.Word == measure.Memory {
		return fmt.Errorf("%q is in memory; measure a directory on the database's disk", r.Path)
	}
	if !plausible(ms) {
		return errors.New("it has no WAL flush; measure again without --only")
	}
	flush := Figure{Ms: ms, Basis: name, Simulated: isSimulated(r)}
	in.set(key{what: diskFlush, disk: cmp.Or(disk, Volume)}, flush)
	text := fmt.Sprintf("%s: %s as the %s, with a mean flush of %s", name, r.Path, disk.noun(), duration(ms))
	if disk == "" {
		in.set(key{what: unknownFlush}, flush)
		text = fmt.Sprintf("%s: %s has a mean flush of %s. That counts for local disks too, unless you measure one or pass --from volume=FILE", name, r.Path, duration(ms))
	}
	if r.Verdict.Word == measure.Suspicious {
		text += "; this disk may ignore flushes"
	}
	in.used = append(in.used, text)
	return nil
}
