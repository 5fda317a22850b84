package experiment

import (
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/check"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/text/jsonsize"
)

// Survivors are the ids that were found, by where they were read: runs of
// consecutive ids, sorted; an id that was found twice stands twice. They are
// kept beside the history, so that a cell can be judged again.
type Survivors struct {
	Schema   int    `json:"schema"`
	Sets     []Set  `json:"sets"`
	Why      string `json:"why,omitempty"` // why nothing could be read
	WindowMs int64  `json:"window_ms"`     // over which a rate counts as sustained
	// Corrupt says that the database could not be read, which breaks any promise.
	Corrupt bool `json:"corrupt,omitempty"`

	Cell   *result.Cell `json:"cell,omitempty"`   // what was known of the cell before it was judged
	Beside bool         `json:"beside,omitempty"` // a second driver wrote on the primary's host
}

// Set is one reading.
type Set struct {
	Source check.Source `json:"source"`
	Name   string       `json:"name"`
	Runs   [][2]uint64  `json:"runs"`
}

const survivorsSchema = 1

// Add adds one reading; ids are sorted in place.
func (s *Survivors) Add(src check.Source, ids []uint64) {
	slices.Sort(ids)
	runs := [][2]uint64{}
	for _, id := range ids {
		if n := len(runs); n > 0 && runs[n-1][1]+1 == id {
			runs[n-1][1] = id
			continue
		}
		runs = append(runs, [2]uint64{id, id})
	}
	s.Sets = append(s.Sets, Set{Source: src, Name: src.String(), Runs: runs})
}

func (s Set) all() iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for _, r := range s.Runs {
			for id := r[0]; ; id++ {
				if !yield(id) {
					return
				}
				if id >= r[1] {
					break
				}
			}
		}
	}
}

// HistoryFile and survivorsFile are a cell's evidence within the run folder.
func HistoryFile(key string) string { return filepath.Join("histories", key+".history") }

func survivorsFile(historyFile string) string { return historyFile + ".survivors.json.gz" }

// Write replaces what was kept as a whole: a first reading is not lost to a second
// one that could not be written.
func (s *Survivors) Write(dir, historyFile string) (err error) {
	s.Schema = survivorsSchema
	name := filepath.Join(dir, survivorsFile(historyFile))
	err = atomicfile.WriteFunc(name, 0o644, func(w io.Writer) error {
		z := gzip.NewWriter(w)
		return errors.Join(json.NewEncoder(z).Encode(s), z.Close())
	})
	if err != nil {
		return fmt.Errorf("save the survivors: %w", err)
	}
	return nil
}

// maxSurvivorsJSON and maxSurvivorsSize bound what a survivors file may unpack to.
const maxSurvivorsJSON = 256 << 20

var maxSurvivorsSize = jsonsize.Size{Values: 10_000_000, Items: 10_000_000}

const restoreEvidence = "restore the file from a copy of the run"

func readSurvivors(dir, historyFile string) (*Survivors, error) {
	name := filepath.Join(dir, survivorsFile(historyFile))
	f, err := os.Open(name)
	if err != nil {
		return nil, fmt.Errorf("read the survivors: %w", err)
	}
	defer func() { _ = f.Close() }()
	s, err := decodeSurvivors(f)
	if err != nil {
		return nil, fmt.Errorf("read the survivors of %s: %w", historyFile, err)
	}
	return s, nil
}

func decodeSurvivors(r io.Reader) (*Survivors, error) {
	z, err := gzip.NewReader(r)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(z, maxSurvivorsJSON+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxSurvivorsJSON {
		return nil, fmt.Errorf("they unpack to more than the limit of %d MiB; %s", maxSurvivorsJSON>>20, restoreEvidence)
	}
	if err := jsonsize.Of(data).Within(maxSurvivorsSize); err != nil {
		return nil, fmt.Errorf("%w; %s", err, restoreEvidence)
	}
	var s Survivors
	if err := json.Unmarshal(data, &s); err != nil {
		return nil, err
	}
	if s.Schema != survivorsSchema {
		return nil, fmt.Errorf("schema %d, this holdfast reads %d", s.Schema, survivorsSchema)
	}
	if s.WindowMs < 0 || s.WindowMs > math.MaxInt64/int64(time.Millisecond) {
		return nil, fmt.Errorf("invalid window of %d ms", s.WindowMs)
	}
	for _, set := range s.Sets {
		if set.Source < check.FirstScan || set.Source > check.SecondIndex {
			return nil, fmt.Errorf("unknown source %d", set.Source)
		}
		var n uint64
		for _, r := range set.Runs {
			if r[1] < r[0] {
				return nil, fmt.Errorf("%s: invalid id range %d to %d", set.Name, r[0], r[1])
			}
			n += r[1] - r[0]
			if n > maxSurvivors {
				return nil, fmt.Errorf("%s: more than %d ids", set.Name, uint64(maxSurvivors))
			}
		}
	}
	return &s, nil
}

// maxSurvivors keeps a damaged file from keeping the checker busy for ever.
const maxSurvivors = 1 << 32

// maxUnattempted limits the ids of the survivors that no write of the history had. Each takes memory.
const maxUnattempted = 5_000_000

// checkAgainst refuses survivors that would take far more time or memory than their history.
func (s *Survivors) checkAgainst(ledger *check.Ledger) error {
	const readings = 8 // four, each with room for duplicates
	var ids, unattempted uint64
	for _, set := range s.Sets {
		for _, r := range set.Runs {
			ids += r[1] - r[0] + 1
			unattempted += r[1] - r[0] + 1 - ledger.Attempted(r[0], r[1])
		}
	}
	if unattempted > maxUnattempted || ids > maxUnattempted+readings*ledger.Attempted(0, math.MaxUint64) {
		return fmt.Errorf("the survivors have more than the limit of %d ids that the history does not explain; %s", maxUnattempted, restoreEvidence)
	}
	return nil
}

// Judgement is what a cell's evidence says.
type Judgement struct {
	Findings     *check.Findings
	Verdict, Why string
}

// Judge reads a cell's history and survivors and holds the promise against them.
// An error means that the evidence cannot be read whole.
func Judge(dir, historyFile string, promise *result.Promise) (*Judgement, error) {
	if promise == nil {
		return nil, errors.New("the cell has no promise to check")
	}
	s, err := readSurvivors(dir, historyFile)
	if err != nil {
		return nil, err
	}
	h, err := history.Open(filepath.Join(dir, historyFile))
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", historyFile, err)
	}
	defer func() { _ = h.Close() }()
	ledger, err := check.Read(h)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", historyFile, err)
	}
	if err := s.checkAgainst(ledger); err != nil {
		return nil, fmt.Errorf("judge %s: %w", historyFile, err)
	}
	for _, set := range s.Sets {
		ledger.Survived(set.Source, set.all())
	}
	f := ledger.Findings(check.Options{Window: time.Duration(s.WindowMs) * time.Millisecond})
	j := &Judgement{Findings: f}
	j.Verdict, j.Why = f.Judge(check.Promise{Lose: promise.Lose, Ms: promise.Ms})
	if s.Corrupt && j.Verdict != result.Broken {
		j.Verdict, j.Why = result.Broken, "no promise allows a corrupt or unreadable database."
	}
	if s.Why != "" {
		j.Why = s.Why + "; " + j.Why
	}
	return j, nil
}

// latencies encodes the latencies of a history's acknowledged writes.
func latencies(name string) (string, error) {
	all := NewLatencies()
	err := eachOutcome(name, func(e *history.Event) {
		if e.Outcome == history.Acked {
			all.Add(e.Latency)
		}
	})
	if err != nil {
		return "", err
	}
	return all.Text()
}
