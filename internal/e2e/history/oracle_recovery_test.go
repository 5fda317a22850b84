package history

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// lingeringAlarms report something that has happened, and end by themselves only after an hour.
// checkLossAlarm decides whether amnesiac is true.
var lingeringAlarms = []alarm.Kind{"wait-cancelled", amnesiac}

// trueAlarms returns the alarms that a healthy cluster may rightly have.
func trueAlarms() []alarm.Kind {
	if testenv.MachineIsOverloaded() {
		return append([]alarm.Kind{alarm.Overloaded}, lingeringAlarms...)
	}
	return lingeringAlarms
}

// awaitHealthy is oracle 5. It returns the healthy status.
func (h *history) awaitHealthy() (s api.Status) {
	h.sleep(time.Until(h.calendar.noticeDeadline()))
	h.awaitWithHelp("a healthy cluster", func() (err error) {
		s, err = h.status()
		if err != nil {
			return err
		}
		if err := h.replicates(s); err != nil || h.installed().release != "" {
			return err
		}
		for _, v := range verdicts {
			if got := v.of(s); got.Answer != api.Yes {
				return fmt.Errorf("the verdict on %s is %s: %s", v, got.Answer, got.Why)
			}
		}
		if up := alarms(s, trueAlarms()...); len(up) > 0 {
			return fmt.Errorf("alarms are up: %q", up)
		}
		for _, m := range s.Members {
			for kind, text := range m.Alarms {
				h.excuse(alarmUp(string(kind)), text)
			}
		}
		return nil
	})
	return s
}

// replicates returns an error unless every member votes, and is the primary or its synchronous standby.
func (h *history) replicates(s api.Status) error {
	if want := len(h.members()); !s.Open || len(s.Members) != want {
		return fmt.Errorf("open is %t with %d of %d members, waiting for %q", s.Open, len(s.Members), want, s.Waiting)
	}
	for _, m := range s.Members {
		streams := m.InS && m.Follows == s.Primary && m.Timeline == s.Timeline && m.State == api.StateStreaming
		if !m.Answers || !m.Voter || m.Node != s.Primary && !streams {
			return fmt.Errorf("%s is %s (voter: %t, synchronous: %t), and the alarms are %q", m.Node, m.State.Label(), m.Voter, m.InS, alarms(s))
		}
	}
	return nil
}

// selfHelp is how long a person lets the cluster try by itself.
const selfHelp = 30 * time.Second

// manualSteps has the command that the manual leaves to a person, for each alarm that a history can cause.
// The cluster must end every other alarm by itself, whatever its text advises.
var manualSteps = map[string]string{
	commitsInDoubt:         "acknowledge commits-in-doubt",
	"limits-inherited":     "restart",
	"backup-verify-failed": "backup verify",
}

// awaitWithHelp waits for a condition. If that takes long, it takes the manual steps that status prints.
func (h *history) awaitWithHelp(what string, try func() error) {
	err := h.poll(selfHelp, try)
	if err == nil {
		return
	}
	h.logf("still waiting for %s: %.600v", what, err)
	followed := map[string]bool{}
	h.await(recovery, what, func() error {
		err := try()
		if err != nil {
			h.followStatus(followed)
		}
		return err
	})
}

func (h *history) followStatus(followed map[string]bool) {
	s, err := h.status()
	if err != nil {
		return
	}
	for _, m := range s.Members {
		if m.Alarms["pages-replaced"] != "" { // oracles 1 and 6 check the tables, as its text asks
			h.logf("as status says, removing the replaced pages on %s", m.Node)
			h.member(m.Node).shell("rm -rf ../state/replaced-pages")
			h.excuse(personHelped("pages-replaced"), m.Alarms["pages-replaced"])
		}
		for kind, command := range manualSteps {
			text, key := m.Alarms[alarm.Kind(kind)], kind+"/"+m.Node
			if followed[key] || !strings.Contains(text, "`holdfast "+command+"`") {
				continue
			}
			_, err := h.member(m.Node).holdfast(confirmed(strings.Fields(command))...)
			h.logf("as status says, ran `holdfast %s` on %s: %v", command, m.Node, err)
			h.excuse(personHelped(kind), text)
			followed[key] = err == nil
		}
	}
}

// confirmed answers the question of a command that asks one.
func confirmed(args []string) []string {
	if slices.Contains([]string{"restart", "switchover"}, args[0]) {
		return append(args, "--yes")
	}
	return args
}
