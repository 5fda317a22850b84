package pool

import (
	"bytes"
	"strings"
)

const (
	// lookahead is how much of the text after a word can change what the word suggests.
	lookahead = 512
	// longWord is more than the length of any keyword or qualified name.
	longWord = 256
)

// codeWords are those without which DDL changes no catalog, unless it names something that the catalog lists.
// A DO block in another language can run any statement.
var codeWords = append([]string{"function", "procedure", "routine", "extension", "execute", "language"}, sessionFunctions...)

// scanner finds the hints of a statement whose text may come in pieces, and holds only about one piece.
// It does not tell code from strings and comments, because DO blocks and set_config have names in strings.
type scanner struct {
	code  *catalog
	found hints

	pending    []byte // written, and not yet scanned
	before     []byte // the last word
	count      int    // of the words
	updates    bool   // the text is one UPDATE or INSERT, whose SET changes no setting
	terminated bool   // that statement has had a semicolon
	ddl        bool   // a word can begin DDL
	usesCode   bool   // a word could make that DDL matter to the catalog
}

// scan returns the hints of a whole text.
func scan(sql []byte, code *catalog) hints {
	s := scanner{code: code, pending: sql}
	return s.end()
}

// Write takes the next piece of the text.
func (s *scanner) Write(piece []byte) (int, error) {
	s.pending = append(s.pending, piece...)
	if len(s.pending) < 4*lookahead {
		return len(piece), nil
	}
	end := endOfWords(s.pending[:len(s.pending)-lookahead])
	s.words(end)
	s.found.names = customNames(s.found.names, s.pending[:end]) // only the end tells whether they matter
	s.before = bytes.Clone(s.before)
	s.pending = append(s.pending[:0], s.pending[end:]...)
	return len(piece), nil
}

// endOfWords returns where to cut text so that no word is split, unless it is too long to be a name.
func endOfWords(text []byte) int {
	end := len(text)
	for end > 0 && (inWord(text[end-1]) || text[end-1] == '"') {
		end--
	}
	if len(text)-end > 2*longWord {
		return len(text) - longWord
	}
	return end
}

// end returns the hints, once the whole text has been written.
func (s *scanner) end() hints {
	s.words(len(s.pending))
	h := s.found
	h.defines = s.ddl && s.usesCode
	if !h.changes && (!h.sets || s.updates) {
		h.names = nil
		return h
	}
	h.names = customNames(h.names, s.pending)
	h.taints = h.taints || h.changes && len(h.names) == maxNames
	return h
}

// words scans the pending text up to end.
func (s *scanner) words(end int) {
	for text := s.pending[:end]; len(text) > 0; {
		word, rest := nextWord(text)
		if s.updates {
			s.terminated = s.terminated || bytes.IndexByte(text[:len(text)-len(rest)], ';') >= 0
			s.updates = !s.terminated || len(word) == 0
		}
		if len(word) > 0 {
			after := s.pending[end-len(rest):]
			s.word(word, after[:min(len(after), lookahead)])
			s.before = word
		}
		text = rest
	}
}

// word notes what a word suggests. rest is the text after it, up to lookahead.
func (s *scanner) word(word, rest []byte) {
	h, before := &s.found, s.before
	s.count++
	h.sets = h.sets || is(before, "set") && !is(word, "local", "transaction", "constraints")
	if len(s.code.stateful) > 0 {
		found, taints := s.code.find(word)
		h.changes, h.taints, s.usesCode = h.changes || found, h.taints || taints, s.usesCode || found
	}
	name := word[bytes.LastIndexByte(word, '.')+1:] // without its schema
	s.ddl = s.ddl || is(word, "create", "alter", "do")
	escaped := is(name, "u") && bytes.HasPrefix(rest, []byte(`&"`)) // the escapes can spell any name
	s.usesCode = s.usesCode || escaped || is(name, codeWords...)
	switch {
	case is(name, "set_config"):
		if m := nullValue.FindSubmatch(rest); m != nil && len(h.resets) < maxNames {
			h.resets = append(h.resets, setToNull+strings.ToLower(string(m[1])))
		}
		if !isLocalCall(rest) { // Postgres lists no custom settings, so one whose name is computed cannot move
			h.changes, h.taints = true, h.taints || computedName(rest)
		}
	case is(name, "pg_settings"), is(name, runsSQL...), is(word, "execute") && (s.count == 1 || is(before, "analyze")):
		h.changes = true
	case escaped:
		h.changes, h.taints = true, h.taints || is(before, "set", "session") || bytes.HasSuffix(before, []byte("."))
	case is(name, "setseed", "dblink_connect"):
		h.taints = h.taints || mayBeCall(rest)
	case is(word, "seed") && is(before, "set") && s.count == 2, is(word, "load") && s.count == 1:
		h.taints = true
	case is(word, "session") && is(before, "reset") && len(h.resets) < maxNames: // RESET SESSION AUTHORIZATION
		h.resets = append(h.resets, "role")
	case is(before, "reset") && len(h.resets) < maxNames:
		h.resets = append(h.resets, strings.ToLower(string(word)))
	case is(word, "temp", "temporary"):
		h.changes = h.changes || is(before, "create", "into", "local", "global", "replace")
	case len(word) >= 7 && is(word[:3], "pg_"), len(name) >= 7 && is(name[:3], "pg_"):
		lower := strings.ToLower(string(word))
		h.changes = h.changes || strings.HasPrefix(lower, "pg_temp") || strings.Contains(lower, "advisory") && !strings.Contains(lower, "xact")
	}
	h.dropsAll = h.dropsAll || is(word, "all") && is(before, "deallocate", "prepare", "discard")
	if s.count == 1 {
		s.updates = is(word, "update", "insert")
		if is(word, "deallocate") {
			h.deallocates = deallocated(rest)
		}
	}
}
