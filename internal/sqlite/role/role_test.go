package role

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

var (
	primaryFile = Facts{HasFile: true, IsPrimary: true, HasHistory: true}
	standbyFile = Facts{HasFile: true, IsStandby: true, HasHistory: true}
	emptyDisk   = Facts{HasHistory: true}
	loneFile    = Facts{HasFile: true, IsPrimary: true, IsLone: true}
)

// Each case begins with a survey. The events end one step after another.
func TestSteps(t *testing.T) {
	for name, c := range map[string]struct {
		policy Policy
		facts  Facts
		events []Event
		want   []Step
	}{
		"a first start":               {Run, Facts{}, []Event{Done, Stopped}, []Step{Lead, Exit}},
		"a failover":                  {Run, standbyFile, []Event{Done, Promoted}, []Step{StandBy, Serve}},
		"an empty host waits":         {Run, emptyDisk, []Event{Done}, []Step{StandBy}},
		"replicate restores":          {Replicate, emptyDisk, []Event{Done, Promoted}, []Step{TakeOver, Serve}},
		"follow never leads unasked":  {Follow, Facts{}, []Event{Done}, []Step{StandBy}},
		"a promoted follow goes on":   {Follow, primaryFile, []Event{Done}, []Step{Lead}},
		"a promotion that fails":      {Replicate, primaryFile, []Event{Done, Fenced, Done, Done}, []Step{Lead, AwaitPromotion, Survey, Lead}},
		"replicate is superseded":     {Replicate, primaryFile, []Event{Done, Fenced, Superseded}, []Step{Lead, AwaitPromotion, Exit}},
		"follow rejoins":              {FollowAndRejoin, primaryFile, []Event{Done, Superseded, Superseded, Done}, []Step{Lead, AwaitRival, StepDown, Survey}},
		"run waits for the bucket":    {Run, primaryFile, []Event{Failed, TimedOut, Done}, []Step{Survey, Survey, Lead}},
		"replicate does not":          {Replicate, primaryFile, []Event{Failed}, []Step{Exit}},
		"a lone host needs none":      {Replicate, loneFile, []Event{TimedOut}, []Step{LeadAlone}},
		"unless its settings are bad": {Run, loneFile, []Event{Refused}, []Step{Exit}},
		"a full disk":                 {Run, primaryFile, []Event{Done, Resigned, Done}, []Step{Lead, AwaitSuccessor, Survey}},
		"a deleted state directory":   {Follow, standbyFile, []Event{Done, StateLost}, []Step{StandBy, Restart}},
	} {
		var s State
		var steps []Step
		for _, c.facts.Event = range c.events {
			s = Next(c.policy, s, c.facts)
			steps = append(steps, s.Step)
		}
		if !slices.Equal(steps, c.want) {
			t.Errorf("%s: the steps are %v, want %v", name, steps, c.want)
		}
	}
}

func TestRulesOfEveryPolicy(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		policy := Policy(rapid.IntRange(int(Run), int(FollowAndRejoin)).Draw(t, "policy"))
		var s State
		for range 30 {
			f := rapid.Make[Facts]().Draw(t, "facts")
			f.Event = Event(rapid.IntRange(int(Done), int(Refused)).Draw(t, "event"))
			last := s.Step
			switch s = Next(policy, s, f); {
			case s.Step == Serve != (f.Event == Promoted):
				t.Fatal("only a promotion leads to Serve, and every one does")
			case s.Step == LeadAlone && (!f.IsLone || last != Survey):
				t.Fatal("only a lone host leads without the bucket, and only after it has asked")
			case s.Step == Lead && (last != Survey || f.Event != Done):
				t.Fatal("it leads without a fresh survey")
			case s.Step == Lead && f.HasFile && f.IsStandby && !f.Force:
				t.Fatal("it leads on a standby's file")
			case s.Step == TakeOver && policy == Run:
				t.Fatal("run takes over only as a standby")
			}
			if s.Step == Exit || s.Step == Restart {
				s = State{}
			}
		}
	})
}
