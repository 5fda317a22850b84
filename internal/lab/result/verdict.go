package result

import "slices"

// StudySelftest is the study in which the lab tests itself: there, a control that
// keeps its promise is the failure.
const StudySelftest = "selftest"

// StudyDRBD is the published DRBD study.
const StudyDRBD = "published-drbd"

// ChecksControls reports whether the run fails unless its negative controls lose writes.
func (r *Run) ChecksControls() bool {
	return r.Study == StudySelftest || r.Study == StudyDRBD && slices.ContainsFunc(r.Setups, func(s Setup) bool { return s.Control })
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

// Worst is the worst verdict of a run's cells. A run without cells proves
// nothing: it is unknown.
func Worst(run *Run) string {
	cells := make([]*Cell, len(run.Cells))
	for i := range run.Cells {
		cells[i] = &run.Cells[i]
	}
	return worstOf(cells)
}

// Exit is the run's verdict as an exit code is made from it (held 0, broken 3,
// else 2). It is Worst, unless it ChecksControls: that is held when every control was
// caught and no honest setup broke its promise, broken when an honest one did,
// and unknown when a control was missed, since then no other verdict can be trusted.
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

// Selftest tells which controls a run caught at least once, and which it missed
// (those that did not run among them).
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
