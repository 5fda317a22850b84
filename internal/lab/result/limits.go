package result

import (
	"encoding/json"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/text/jsonsize"
)

// The limits of a run.json. A cell takes hundreds of bytes in memory, even if it is empty.
const (
	MaxBytes = 512 << 20
	MaxCells = 100_000
)

// MaxSize limits the content of a run.json.
var MaxSize = jsonsize.Size{Values: 20_000_000, Items: 4_000_000}

// A report compares each setup with the others, and has a figure for each group and each metric of its experiment.
const (
	maxSetups     = 1000
	maxGroups     = 10_000
	maxParamNames = 200
	maxFigures    = 200_000
)

const splitStudy = "check that it is the right file, or split the study into several runs"

func pastLimit(err error) error {
	return &ValidationError{Where: "the run", Problem: fmt.Sprintf("has %v; %s", err, splitStudy)}
}

// checkSize refuses valid JSON that would take too much memory as a Run.
func checkSize(data []byte) error {
	size := jsonsize.Of(data)
	if size.Items > MaxCells {
		var doc struct {
			Cells []struct{} `json:"cells"` // takes no memory
		}
		_ = json.Unmarshal(data, &doc) // Decode reports a wrong type
		if len(doc.Cells) > MaxCells {
			return fmt.Errorf("more than the limit of %d cells", MaxCells)
		}
	}
	return size.Within(MaxSize)
}

// checkVariety refuses a run whose report would be far larger than the run.
func checkVariety(run *Run) error {
	type name struct{ experiment, text string }
	setups, params, groups, metrics := map[string]bool{}, map[string]bool{}, map[name]bool{}, map[name]bool{}
	for i := range run.Cells {
		c := &run.Cells[i]
		setups[c.Setup], groups[name{c.Experiment, Key(c)}] = true, true
		for param := range c.Params {
			params[param] = true
		}
		for metric := range c.Metrics {
			metrics[name{c.Experiment, metric}] = true
		}
	}
	rows, figures := map[string]int{}, 0
	for group := range groups {
		rows[group.experiment]++
	}
	for metric := range metrics {
		figures += rows[metric.experiment]
	}
	switch {
	case max(len(setups), len(run.Setups)) > maxSetups:
		return fmt.Errorf("more than the limit of %d setups", maxSetups)
	case len(groups) > maxGroups:
		return fmt.Errorf("more than the limit of %d combinations of setup, experiment and parameters", maxGroups)
	case len(params) > maxParamNames:
		return fmt.Errorf("more than the limit of %d names of parameters", maxParamNames)
	case figures > maxFigures:
		return fmt.Errorf("more than the limit of %d figures in the tables of its report", maxFigures)
	}
	return nil
}
