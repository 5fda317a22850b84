package diagnose

import "strings"

// withoutLiterals takes the comments out of a statement, its numbers and what its quotes hold:
// pg_stat_statements shows commands like ALTER ROLE as they were typed, password
// included. A text that was cut off within a quote ends there.
func withoutLiterals(sql string) string {
	var b strings.Builder
	for i := 0; i < len(sql); {
		rest, n := sql[i:], 1
		switch {
		case rest[0] == '\'':
			b.WriteString("'…'")
			n = stringLength(rest, isEscape(sql[:i]))
		case rest[0] == '"':
			if n = strings.IndexByte(rest[1:], '"') + 2; n > 1 {
				b.WriteString(rest[:n])
			}
		case strings.HasPrefix(rest, "--"):
			n = strings.IndexByte(rest, '\n')
		case strings.HasPrefix(rest, "/*"):
			b.WriteByte(' ')
			n = commentLength(rest)
		case rest[0] == '$' && !endsName(sql[:i]) && dollarTag(rest) != "":
			tag := dollarTag(rest)
			b.WriteString("'…'")
			n = strings.Index(rest[len(tag):], tag) + 2*len(tag)
			if n < 2*len(tag) {
				n = 0
			}
		case rest[0] >= '0' && rest[0] <= '9' && !endsName(sql[:i]): // not $1, nor t1
			b.WriteString("…")
			for n < len(rest) && (isNameByte(rest[n]) || rest[n] == '.') {
				n++
			}
		default:
			b.WriteByte(rest[0])
		}
		if n <= 0 {
			break
		}
		i += n
	}
	return strings.TrimSpace(b.String())
}

func isNameByte(c byte) bool {
	return c == '_' || c >= '0' && c <= '9' || c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= 0x80
}

func endsName(s string) bool { return s != "" && (isNameByte(s[len(s)-1]) || s[len(s)-1] == '$') }

// isEscape says whether the quote after s begins a string with escapes: E'…'.
func isEscape(s string) bool {
	return s != "" && (s[len(s)-1] == 'e' || s[len(s)-1] == 'E') && !endsName(s[:len(s)-1])
}

// stringLength is that of the quoted string at the beginning of s, 0 if it does
// not end. With a backslash in a plain string the end depends on a setting of the
// server's: then it is taken for none.
func stringLength(s string, escapes bool) int {
	for i := 1; i < len(s); i++ {
		switch {
		case s[i] == '\\' && !escapes:
			return 0
		case s[i] == '\\', s[i] == '\'' && strings.HasPrefix(s[i+1:], "'"):
			i++
		case s[i] == '\'':
			return i + 1
		}
	}
	return 0
}

// commentLength is that of the comment at the beginning of s, which may hold
// others; 0 if it does not end.
func commentLength(s string) int {
	depth := 0
	for i := 0; i < len(s)-1; i++ {
		switch s[i : i+2] {
		case "/*":
			depth++
			i++
		case "*/":
			i++
			depth--
			if depth == 0 {
				return i + 1
			}
		}
	}
	return 0
}

// dollarTag is the tag of a dollar-quoted string at the beginning of s: "$$" or "$name$".
func dollarTag(s string) string {
	end := strings.IndexByte(s[1:], '$') + 1
	if end == 0 {
		return ""
	}
	for i := 1; i < end; i++ {
		if !isNameByte(s[i]) || i == 1 && s[i] >= '0' && s[i] <= '9' {
			return ""
		}
	}
	return s[:end+1]
}
