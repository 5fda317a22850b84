package result

import "slices"

// StudySelftest is the study in which the lab tests itself. It fails if a negative control loses nothing.
const StudySelftest = "selftest"

// StudyDRBD is the published DRBD study.
const StudyDRBD = "published-drbd"

// ChecksControls reports whether the run fails unless its negative controls lose writes.
func (r *Run) ChecksControls() bool {
	drbdWithControl := r.Study == StudyDRBD && slices.ContainsFunc(r.Setups, func(s Setup) bool { return s.Control })
	return r.Study == StudySelftest || drbdWithControl
}

// StudyDemo is the study that `holdfast demo` runs.
const StudyDemo = "demo"

// severity orders verdicts: broken beats unknown and invalid, which beat held.
func severity(verdict string) int {
	return slices.Index([]string{Held, Invalid, Unknown, Broken}, verdict)
}

// Worse returns the worse of two verdicts.
func Worse(a, b string) string {
	if severity(b) > severity(a) {
		return b
	}
	return a
}

func worstOf(cells []*Cell) string {
	if len(cells) == 0 {
		return Unknown
	}
	worst := Held
	for _, c := range cells {
		worst = Worse(worst, c.Verdict)
	}
	return worst
}

// Worst returns the worst verdict of a run's cells. A run without cells is Unknown.
func Worst(run *Run) string {
	cells := make([]*Cell, len(run.Cells))
	for i := range run.Cells {
		cells[i] = &run.Cells[i]
	}
	return worstOf(cells)
}

// Exit returns the verdict that decides the exit code (held 0, broken 3, else 2).
// That is Worst, unless the run checks its negative controls. Their own verdicts are then
// ignored, and a missed control makes the run Unknown. Outside the self-test,
// a broken promise of another setup still makes it Broken.
func Exit(run *Run) string {
	if !run.ChecksControls() {
		return Worst(run)
	}
	verdict := Held
	if _, missed := Selftest(run); len(missed) > 0 {
		if run.Study == StudySelftest {
			return Unknown
		}
		verdict = Unknown // a real loss still counts
	}
	for i := range run.Cells {
		if c := &run.Cells[i]; !run.Setup(c.Setup).Control {
			verdict = Worse(verdict, c.Verdict)
		}
	}
	return verdict
}

// Selftest returns the negative controls that broke their promise at least once, and
// the others, including those that did not run.
func Selftest(run *Run) (caught, missed []string) {
	for _, control := range run.Controls() {
		if slices.ContainsFunc(run.Cells, func(c Cell) bool { return c.Setup == control && c.Verdict == Broken }) {
			caught = append(caught, control)
		} else {
			missed = append(missed, control)
		}
	}
	return caught, missed
}
