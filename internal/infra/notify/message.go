package notify

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"time"
	"unicode"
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

func (n Notice) label() string {
	label := strings.ToUpper(string(n.Severity))
	if n.State == Resolved {
		label = "RESOLVED"
	}
	if label += " " + n.Kind; n.Node != "" {
		label += " on " + plainName(n.Node)
	}
	return label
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
	title := plainName(m.subject) + ": " + m.notices[0].label()
	if more := len(m.notices) - 1; more > 0 {
		title += fmt.Sprintf(", and %d more", more)
	}
	return title
}

// body passes each fault's own text through quote.
func (m message) body(quote func(string) string) string {
	var b strings.Builder
	for _, n := range m.notices {
		if len(m.notices) > 1 {
			b.WriteString(n.label() + "\n")
		}
		since := n.Since.UTC().Format("Jan 2 15:04 MST")
		switch {
		case n.Missed:
			b.WriteString("This began at " + since + ", and ended before it could be reported:\n")
		case n.State == Resolved:
			b.WriteString("This has ended:\n")
		case n.Changed:
			b.WriteString("This still lasts, and has changed:\n")
		case n.Repeated:
			b.WriteString("This still lasts:\n")
		}
		b.WriteString(quote(oneLine(n.Text, maxText)) + "\n")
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

func (m message) plain() string { return m.body(func(text string) string { return text }) }

// markdown puts faults' texts into code blocks, where chat services see no mention, link or style.
func (m message) markdown() string {
	return m.title() + "\n" + m.body(func(text string) string { return "```\n" + strings.ReplaceAll(text, "`", "'") + "\n```" })
}

// severity is that of the most urgent notice.
func (m message) severity() Severity {
	if m.notices[0].State == Resolved {
		return Info
	}
	return m.notices[0].Severity
}

// PayloadVersion is the version of Payload. Fields may be added without changing it.
const PayloadVersion = 1

// Payload is the body of the json format, and the command's standard input.
type Payload struct {
	Version  int            `json:"version"`
	Cluster  string         `json:"cluster"`
	Sender   string         `json:"sender"`
	Severity Severity       `json:"severity"`
	Title    string         `json:"title"`
	Text     string         `json:"text"`
	Events   []PayloadEvent `json:"events"`
}

// PayloadEvent is one notice of a Payload.
type PayloadEvent struct {
	Key      string    `json:"key"`
	State    State     `json:"state"`
	Kind     string    `json:"kind"`
	Node     string    `json:"node,omitempty"`
	Severity Severity  `json:"severity"`
	Since    time.Time `json:"since"`
	Text     string    `json:"text"`
	Meaning  string    `json:"meaning"`
	Action   string    `json:"action"`
	Repeated bool      `json:"repeated,omitempty"`
	Flapping bool      `json:"flapping,omitempty"`
}

func (m message) json() []byte {
	p := Payload{Version: PayloadVersion, Cluster: m.subject, Sender: m.sender, Severity: m.severity(), Title: m.title(), Text: m.plain()}
	for _, n := range m.notices {
		p.Events = append(p.Events, PayloadEvent{Key: n.Key, State: n.State, Kind: n.Kind, Node: n.Node, Severity: n.Severity, Since: n.Since.UTC().Truncate(time.Second),
			Text: oneLine(n.Text, maxText), Meaning: n.Meaning, Action: n.Action, Repeated: n.Repeated, Flapping: n.Flapping})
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

var slackEscape = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;").Replace
