package history

import (
	"fmt"
	"strconv"
	"strings"
)

const minMembers, maxMembers = 3, 5

// start says how a history's cluster is created.
type start struct {
	required bool // the mode; otherwise it is preferred
	members  int
	major    int // of PostgreSQL; 0 is the machine's own
}

var defaultStart = start{members: minMembers}

func (s start) String() string {
	text := "start"
	if s.required {
		text += "/required"
	}
	if s.members != defaultStart.members {
		text += fmt.Sprintf("/%d-members", s.members)
	}
	if s.major != 0 {
		text += fmt.Sprint("/pg", s.major)
	}
	return text
}

func (s start) shape() shape { return shape{members: s.members, major: s.major} }

// parseStart reads start[/required][/N-members][/pgMAJOR].
func parseStart(text string) (start, error) {
	s := defaultStart
	for _, word := range strings.Split(text, "/")[1:] {
		n, _ := strconv.Atoi(strings.TrimPrefix(strings.TrimSuffix(word, "-members"), "pg")) // 0 matches no case
		switch {
		case word == "required":
			s.required = true
		case word == fmt.Sprint(n, "-members") && n >= minMembers && n <= maxMembers:
			s.members = n
		case word == fmt.Sprint("pg", n) && n > 0:
			s.major = n
		default:
			return s, fmt.Errorf("%s: a start takes required, pgMAJOR, and %d-members to %d-members", text, minMembers, maxMembers)
		}
	}
	return s, nil
}

// scenario is all that a replay of a history needs.
type scenario struct {
	start start
	steps []step
}

func (s scenario) String() string {
	if s.start == defaultStart {
		return formatSteps(s.steps)
	}
	return strings.TrimSpace(s.start.String() + " " + formatSteps(s.steps))
}

// through returns the scenario up to the step after those that passed.
func (s scenario) through(passed int) scenario {
	s.steps = s.steps[:min(passed+1, len(s.steps))]
	return s
}

// parseScenario reads what String writes: an optional start, and the steps.
func parseScenario(text string) (s scenario, err error) {
	s.start = defaultStart
	words := strings.Fields(text)
	if len(words) > 0 && strings.HasPrefix(words[0]+"/", "start/") {
		s.start, err = parseStart(words[0])
		if err != nil {
			return s, err
		}
		words = words[1:]
	}
	s.steps, err = parseSteps(s.start.shape(), words)
	return s, err
}
