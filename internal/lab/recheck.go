package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/holdfast-db/holdfast/internal/lab/check"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// Rechecked is a cell judged again, or one figure of the run computed again.
type Rechecked struct {
	Cell    string             `json:"cell"`
	History string             `json:"history,omitempty"`
	Then    string             `json:"then"`
	Now     string             `json:"now,omitempty"` // "" if the evidence could not be read
	Metrics map[string]float64 `json:"metrics,omitempty"`
	Differs string             `json:"differs,omitempty"`
	Damaged string             `json:"damaged,omitempty"` // why the evidence could not be read
	Note    string             `json:"note,omitempty"`    // what was not compared, and why that is no finding
}

// counted are the metrics that must come out the same again.
var counted = []string{"acked", "refused", "unknown", "lost", "lost_ms", "recovered", "ghost", "phantom", "duplicated"}

// timed are those about time that every run has, if its cells were timed. The
// other gaps came later: they must come out the same where outage_ms is there.
var timed = []string{"baseline_gap_ms", "longest_gap_ms", "first_ack_ms", "sustained_ms", "slowest_commit_ms"}

// Recheck judges every cell of a run that has a history again, from its
// evidence; of the others it computes the mean latency again from the histogram.
// Evidence that is missing, truncated or corrupt is told in Damaged, and the
// rest is checked all the same. env is the present environment, which tells whether
// this build made the run. An error means that ctx was cancelled.
func Recheck(ctx context.Context, dir string, run *result.Run, env map[string]string) ([]Rechecked, error) {
	var all []Rechecked
	for i := range run.Cells {
		c := &run.Cells[i]
		if ctx.Err() != nil {
			return all, context.Cause(ctx)
		}
		r := Rechecked{
			Cell:    fmt.Sprintf("%s %s #%d", result.On(c.Setup, c.Params), c.Experiment, c.Repetition),
			History: c.History, Then: c.Verdict, Now: c.Verdict,
		}
		switch {
		case c.History != "":
			j, err := experiment.Judge(dir, c.History, c.Promise)
			if err != nil {
				r.Damaged, r.Now = err.Error(), ""
				break
			}
			r.Now, r.Metrics = j.Verdict, j.Findings.Metrics()
			if r.Now == result.Held && experiment.InVain(c.Metrics) {
				r.Now = result.Unknown
			}
			if _, two := c.Metrics["beside_acked"]; two {
				if err := experiment.TimesOutside(dir, c.History, r.Metrics); err != nil {
					r.Damaged, r.Now = err.Error(), ""
					break
				}
			}
			if err := experiment.AddSlowestCommit(dir, c, r.Metrics); err != nil {
				r.Damaged, r.Now = err.Error(), ""
				break
			}
			r.Differs = difference(c, r)
		case c.Experiment == pairedExperiment && c.Histogram != "":
			r.Differs = meanDiffers(c)
			if r.Differs == "" {
				continue // a measurement has no verdict to check
			}
		default:
			continue
		}
		all = append(all, r)
	}
	return append(all, conclusions(run, SameBuild(run, env) == nil)...), nil
}

// meanDiffers holds a cell's mean latency against its histogram, whose values
// have three significant digits.
func meanDiffers(c *result.Cell) string {
	h, err := hdrhistogram.Decode([]byte(c.Histogram))
	if err != nil {
		return "the histogram cannot be read: " + err.Error()
	}
	now, then := h.Mean()/1000, c.Metrics["latency_mean_ms"]
	if math.Abs(now-then) > 0.002*now {
		return fmt.Sprintf("latency_mean_ms is %.4g in run.json and %.4g in the histogram", then, now)
	}
	return ""
}

// conclusions draws a finished run's noise, comparisons and summary again from
// its cells, and says which of them run.json has otherwise. The sentences of
// another build may be worded otherwise: of those the figures are compared.
func conclusions(run *result.Run, same bool) []Rechecked {
	if run.Finished == "" {
		return nil // they are drawn whenever it is read
	}
	again := *run
	Conclude(&again)
	var out []Rechecked
	if !same {
		former := *run
		former.Summary = reworded(run.Summary, again.Summary)
		if !slices.EqualFunc(former.Summary, run.Summary, sameSentence) {
			out = append(out, Rechecked{
				Cell: "the run's summary",
				Note: "written by another build (" + orNone(run.Environment[VersionFact]) + "): figures were compared, wording was not",
			})
		}
		run = &former
	}
	for _, part := range []struct {
		name      string
		then, now any
	}{
		{"noise", run.Noise, again.Noise}, {"comparisons", run.Comparisons, again.Comparisons}, {"summary", run.Summary, again.Summary},
	} {
		then, errThen := json.Marshal(part.then)
		now, errNow := json.Marshal(part.now)
		if errThen != nil || errNow != nil || !bytes.Equal(then, now) {
			out = append(out, Rechecked{
				Cell:    "the run's " + part.name,
				Differs: "does not match the cells: run.json was edited or written by another version (" + orNone(run.Environment["holdfast"]) + ")",
			})
		}
	}
	return out
}

func sameSentence(a, b result.Summary) bool { return a.Sentence == b.Sentence }

// reworded is a summary with the sentences of another one of the same groups.
func reworded(summary, words []result.Summary) []result.Summary {
	out := slices.Clone(summary)
	for i := range min(len(out), len(words)) {
		out[i].Sentence = words[i].Sentence
	}
	return out
}

func difference(c *result.Cell, r Rechecked) string {
	if r.Now != r.Then {
		return fmt.Sprintf("the verdict was %s and is now %s", r.Then, r.Now)
	}
	compared := counted
	if !c.Stalled() { // its times are not the setup's, so it has none
		compared = slices.Concat(compared, timed)
		if _, ok := c.Metrics["outage_ms"]; ok {
			compared = slices.Concat(compared, check.GapMetrics())
		}
	}
	for _, m := range compared {
		then, had := c.Metrics[m]
		now, has := r.Metrics[m]
		if had != has || then != now {
			return fmt.Sprintf("%s was %g and is now %g", m, then, now)
		}
	}
	return ""
}
