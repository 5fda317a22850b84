package config

import (
	"errors"
	"strings"
)

// ExplainYAML locates an error of another YAML parser and, where a typing
// mistake is the likely cause, names that instead. line counts from 1, and is 0 if unknown.
func ExplainYAML(name, text string, line int, message string) error {
	src := &source{name: name, lines: strings.Split(text, "\n")}
	return src.locate(src.explain(fieldError{pos: position{line, 1}, err: errors.New(message)}))
}
