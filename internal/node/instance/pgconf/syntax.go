package pgconf

import (
	"strings"
)

// QuoteValue quotes a value for a configuration file.
func QuoteValue(s string) string {
	return "'" + strings.ReplaceAll(strings.ReplaceAll(s, `\`, `\\`), "'", "''") + "'"
}

func unquoteValue(s string) (string, bool) {
	if len(s) < 2 || s[0] != '\'' || s[len(s)-1] != '\'' {
		return "", false
	}
	return strings.ReplaceAll(strings.ReplaceAll(s[1:len(s)-1], "''", "'"), `\\`, `\`), true
}

// withIncludeLast returns conf with the holdfast.conf include as its last line.
func withIncludeLast(conf string) string {
	var lines []string
	for line := range strings.Lines(conf) {
		if strings.TrimSpace(line) != includeLine {
			lines = append(lines, strings.TrimSuffix(line, "\n"))
		}
	}
	text := strings.TrimRight(strings.Join(lines, "\n"), "\n \t")
	if text != "" {
		text += "\n"
	}
	return text + includeLine + "\n"
}

// withoutSettings returns conf without the matching settings, and their names.
func withoutSettings(conf string, ours func(name, value string) bool) (text string, gone []string) {
	var b strings.Builder
	for line := range strings.Lines(conf) {
		name, value := ParseSetting(line)
		if ours(name, value) {
			gone = append(gone, name)
			continue
		}
		b.WriteString(line)
	}
	return b.String(), gone
}

// SettingIn returns the last value that conf assigns to name, or "".
func SettingIn(conf, name string) (value string) {
	for line := range strings.Lines(conf) {
		if n, v := ParseSetting(line); n == name {
			value = v
		}
	}
	return value
}

// ParseSetting returns the lower-case name and the value in a configuration line.
func ParseSetting(line string) (name, value string) {
	name = strings.TrimSpace(line)
	if at := strings.IndexAny(name, "= \t#"); at >= 0 {
		name, value = name[:at], strings.TrimLeft(name[at:], "= \t")
	}
	if q, whole := strings.CutPrefix(value, "'"); whole {
		value, _, _ = strings.Cut(q, "'")
	} else if at := strings.IndexAny(value, " \t#"); at >= 0 {
		value = value[:at]
	}
	return strings.ToLower(name), value
}

// CanonicalBool returns "on" or "off" for any Postgres spelling of a boolean, and ""
// otherwise.
func CanonicalBool(value string) string {
	switch strings.ToLower(strings.TrimSpace(value)) {
	case "on", "1", "t", "tr", "tru", "true", "y", "ye", "yes":
		return "on"
	case "of", "off", "0", "f", "fa", "fal", "fals", "false", "n", "no":
		return "off"
	}
	return ""
}
