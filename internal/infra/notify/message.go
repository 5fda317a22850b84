package notify

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// message is what one request, e-mail or run of the command carries.
type message struct {
	subject string // the cluster or database
	sender  string // this host
	notices []Notice
}

// maxText bounds a fault's text in bytes, so that one notice fits every format.
const maxText = 900

// oneLine makes text valid UTF-8 without control characters, and shortens it to limit bytes.
func oneLine(text string, limit int) string {
	text = strings.Join(strings.FieldsFunc(strings.ToValidUTF8(text, "?"), func(r rune) bool { return !unicode.IsPrint(r) || r == ' ' }), " ")
	if len(text) > limit {
		return strings.ToValidUTF8(text[:limit], "") + "…"
	}
	return text
}

// name is the notice's kind and host.
func (n Notice) name() string {
	if n.Node == "" {
		return string(n.Kind)
	}
	return string(n.Kind) + " on " + plainName(n.Node)
}

// label names an incident's cause, with the severity of its worst part.
func label(incident []Notice) string {
	switch worst := mostUrgent(incident); {
	case incident[0].State == Resolved:
		return "RESOLVED " + incident[0].name()
	case worst.Planned != "":
		return "PLANNED " + incident[0].name()
	default:
		return strings.ToUpper(string(worst.Severity)) + " " + incident[0].name()
	}
}

// incidents splits the notices where a new cause begins.
func (m message) incidents() (all [][]Notice) {
	for _, n := range m.notices {
		if last := len(all) - 1; last >= 0 && n.Cause != "" && n.Cause == all[last][0].Key {
			all[last] = append(all[last], n)
		} else {
			all = append(all, []Notice{n})
		}
	}
	return all
}

// plainName keeps the characters of a name that are markup in no format.
func plainName(name string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-./, _", r) {
			return r
		}
		return '?'
	}, oneLine(name, 80))
}

// title is never empty, because a message has at least one notice.
func (m message) title() string {
	incidents := m.incidents()
	title := plainName(m.subject) + ": " + label(incidents[0])
	if more := len(incidents) - 1; more > 0 {
		title += fmt.Sprintf(", and %d more", more)
	}
	return title
}

// body passes each fault's own text through quote.
func (m message) body(quote func(string) string) string {
	var b strings.Builder
	incidents := m.incidents()
	for _, incident := range incidents {
		if len(incidents) > 1 {
			b.WriteString(label(incident) + "\n")
		}
		n := incident[0]
		since := n.Since.UTC().Format("Jan 2 15:04 MST")
		switch {
		case n.Missed:
			b.WriteString("This began at " + since + ", and ended before it could be reported:\n")
		case n.State == Resolved:
			b.WriteString("This has ended:\n")
		case n.Worse && n.Repeated:
			b.WriteString("This still lasts, and has become worse:\n")
		case n.Changed:
			b.WriteString("This still lasts, and has changed:\n")
		case n.Repeated:
			b.WriteString("This still lasts:\n")
		}
		b.WriteString(quote(oneLine(n.Text, maxText)) + "\n" + listSymptoms(incident, quote))
		if n.State != Resolved {
			b.WriteString("Your data: " + n.Meaning + "\nNext step: " + n.Action + "\n")
		} else if n.Caveat != "" {
			b.WriteString(n.Caveat + "\n")
		}
		if n.Flapping {
			fmt.Fprintf(&b, "This comes and goes. Its end is reported once it has stayed away for %.0f minutes.\n", flapQuiet.Minutes())
		}
		b.WriteString("\n")
	}
	return b.String() + "Sent by holdfast on " + plainName(m.sender) + "."
}

// maxSymptom bounds a symptom's text in bytes. The JSON format has all of it.
const maxSymptom = 200

func listSymptoms(incident []Notice, quote func(string) string) string {
	var lines []string
	for _, n := range incident[1:] {
		text := ": " + oneLine(n.Text, maxSymptom)
		if n.State == Resolved {
			text = " has ended"
		}
		lines = append(lines, "- "+n.name()+text)
	}
	if len(lines) == 0 {
		return ""
	}
	return "Symptoms:\n" + quote(strings.Join(lines, "\n")) + "\n"
}

func (m message) plain() string { return m.body(func(text string) string { return text }) }

// markdown puts faults' texts into code blocks, where chat services see no mention, link or style.
func (m message) markdown() string {
	return m.title() + "\n" + m.body(func(text string) string { return "```\n" + strings.ReplaceAll(text, "`", "'") + "\n```" })
}

// severity is that of the most urgent notice.
func (m message) severity() alarm.Severity {
	if n := mostUrgent(m.notices); n.State != Resolved {
		return n.Severity
	}
	return alarm.Info
}

// PayloadVersion is the version of Payload. Fields may be added without changing it.
const PayloadVersion = 1

// Payload is the body of the json format, and the command's standard input.
type Payload struct {
	Version  int            `json:"version"`
	Cluster  string         `json:"cluster"`
	Sender   string         `json:"sender"`
	Severity alarm.Severity `json:"severity"`
	Title    string         `json:"title"`
	Text     string         `json:"text"`
	Events   []PayloadEvent `json:"events"`
}

// PayloadEvent is one notice of a Payload.
type PayloadEvent struct {
	Key      string         `json:"key"`
	State    State          `json:"state"`
	Kind     alarm.Kind     `json:"kind"`
	Node     string         `json:"node,omitempty"`
	Severity alarm.Severity `json:"severity"`
	Since    time.Time      `json:"since"`
	Text     string         `json:"text"`
	Meaning  string         `json:"meaning"`
	Action   string         `json:"action"`
	Repeated bool           `json:"repeated,omitempty"`
	Flapping bool           `json:"flapping,omitempty"`
	Cause    string         `json:"cause,omitempty"`
	Planned  string         `json:"planned,omitempty"`
}

func (m message) json() []byte {
	p := Payload{Version: PayloadVersion, Cluster: m.subject, Sender: m.sender, Severity: m.severity(), Title: m.title(), Text: m.plain()}
	for _, n := range m.notices {
		p.Events = append(p.Events, PayloadEvent{Key: n.Key, State: n.State, Kind: n.Kind, Node: n.Node, Severity: n.Severity, Since: n.Since.UTC().Truncate(time.Second),
			Text: oneLine(n.Text, maxText), Meaning: n.Meaning, Action: n.Action, Repeated: n.Repeated, Flapping: n.Flapping, Cause: n.Cause, Planned: n.Planned})
	}
	text, _ := json.Marshal(p) // plain fields cannot fail
	return text
}

// sizeLimits are in bytes of Markdown. They are below the services' limits: 2,000 characters for
// Discord, 4,096 bytes for ntfy, and 4,000 characters for an old Mattermost.
var sizeLimits = map[Format]int{Discord: 2000, Ntfy: 4000, Slack: 3900}

// first returns as much of m as one request in a format can carry.
func (m message) first(f Format) message {
	for len(m.notices) > 1 && len(slackEscape(m.markdown())) > cmp.Or(sizeLimits[f], 60_000) {
		m.notices = m.notices[:len(m.notices)-1]
	}
	return m
}

// slackEscape escapes only what Slack would interpret, because Mattermost shows the escapes in a code block.
var slackEscape = strings.NewReplacer("<", "&lt;", "&amp;", "&amp;amp;", "&lt;", "&amp;lt;", "&gt;", "&amp;gt;").Replace
