package kubeaudit

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"sigs.k8s.io/yaml"

	"github.com/holdfast-db/holdfast/internal/config"
)

// tree is a decoded YAML or JSON mapping.
type tree = map[string]any

// text returns the string at a path, or "".
func text(t tree, path ...string) string {
	s, _ := lookup(t, path...).(string)
	return s
}

func lookup(value any, path ...string) any {
	for _, key := range path {
		t, _ := value.(tree)
		value = t[key]
	}
	return value
}

// treesAt returns the mappings of a list, or a single mapping as a list.
func treesAt(t tree, key string) (found []tree) {
	items, isList := t[key].([]any)
	if !isList {
		items = []any{t[key]}
	}
	for _, item := range items {
		if child, ok := item.(tree); ok {
			found = append(found, child)
		}
	}
	return found
}

// parseScalar reads YAML that is embedded in a string. It returns nil if that is invalid.
func parseScalar(source string) any {
	value, _ := new(usage).parseYAML(source)
	return value
}

func parseMapping(source string) tree {
	t, _ := parseScalar(source).(tree)
	return t
}

// convert copies a value into another type through JSON.
func convert(from, to any) error {
	data, err := json.Marshal(from)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, to)
}

// parsed is the content of one file.
type parsed struct {
	documents []any
	broken    []error // documents that the checks need, and that are not valid YAML
	template  bool    // a document that the checks need has Go or Jinja control flow
	database  bool    // a broken document or a template defines a database
}

var (
	// placeholder matches ${NAME:=default} and {{ .Name }}.
	placeholder = regexp.MustCompile(`\$\{[^{}\n]*\}|\{\{[^{}:\n]*\}\}`)
	controlFlow = regexp.MustCompile(`(?m)^\s*(\{\{.*\}\}|[{#]%.*%[}#])\s*$`)
	// needed matches the text of a document that can change the result.
	needed    = regexp.MustCompile(`cnpg\.io/v1|(?m:^\W*kind\W+(StorageClass|ScheduledBackup|Kustomization|Component)\W*$)`)
	errorLine = regexp.MustCompile(`^yaml: line (\d+): `)

	// Braces end a plain scalar in YAML's flow style, so those of a placeholder are hidden from the parser.
	hideBraces    = strings.NewReplacer("{", "\ue000", "}", "\ue001", `"`, "\ue002")
	restoreBraces = strings.NewReplacer("\ue000", "{", "\ue001", "}", "\ue002", `\"`)
)

// parse reads a YAML or JSON stream as kubectl does. A broken document is reported if it is
// needed, or if strict is set and it is no template. Content past a limit is always reported.
func parse(name, content string, strict bool) parsed {
	documents, err := parseJSON(content)
	p := parsed{documents: documents}
	if err != nil && !isLimit(err) {
		p, err = parseYAMLStream(name, content, strict)
	}
	if err == nil && countItems(p.documents) > maxObjects {
		err = errTooManyObjects
	}
	if err != nil {
		return parsed{broken: []error{fmt.Errorf("%s: %w", name, err)}}
	}
	return p
}

// parseYAMLStream fails only if content is past a limit.
func parseYAMLStream(name, content string, strict bool) (p parsed, err error) {
	if strings.Count(content, "\n") > maxLines {
		return p, tooLarge("the file has more than the limit of %d lines", maxLines)
	}
	sources := splitDocuments(content)
	if len(sources) > maxObjects {
		return p, errTooManyObjects
	}
	var u usage
	next := 0 // the number of lines above the next document
	for _, source := range sources {
		offset := next
		next += strings.Count(source, "\n")
		document, err := u.parseYAML(source)
		if isLimit(err) {
			return p, err
		}
		isTemplate := hasControlFlow(source) || err != nil && strings.Contains(source, "{{")
		if err == nil && !isTemplate && !hasPastedKey(document) {
			p.documents = append(p.documents, document)
			continue
		}
		isDatabase := holdsDatabase(source)
		isNeeded := isDatabase || needed.MatchString(source)
		p.database = p.database || isDatabase
		switch {
		case isTemplate && isNeeded:
			p.template = true
		case isTemplate && err != nil:
		case err == nil && !isNeeded:
			p.documents = append(p.documents, document)
		case len(p.broken) == maxBroken:
		case strict || isNeeded:
			p.broken = append(p.broken, explainSyntax(name, source, offset, err))
		}
	}
	return p, nil
}

// splitDocuments cuts a YAML stream before each separator. Every part ends with a newline.
func splitDocuments(content string) (sources []string) {
	var from, at int
	for line := range strings.Lines(content) {
		if at > 0 && isSeparator(line) {
			sources, from = append(sources, content[from:at]), at
		}
		at += len(line)
	}
	return append(sources, content[from:]+"\n")
}

func isSeparator(line string) bool {
	rest, found := strings.CutPrefix(line, "---")
	return found && (rest == "" || strings.ContainsAny(rest[:1], " \t\n\f\r"))
}

func hasControlFlow(source string) bool {
	mayHave := strings.Contains(source, "{{") || strings.Contains(source, "{%") || strings.Contains(source, "#%") // the expression is slow
	return mayHave && controlFlow.MatchString(source)
}

func parseJSON(content string) (documents []any, err error) {
	var u usage
	decoder := json.NewDecoder(strings.NewReader(content))
	for len(documents) <= maxObjects {
		var data json.RawMessage
		if err := decoder.Decode(&data); errors.Is(err, io.EOF) {
			return documents, nil
		} else if err != nil {
			return nil, err
		}
		document, err := u.decodeJSON(data)
		if err != nil {
			return nil, err
		}
		documents = append(documents, document)
	}
	return nil, errTooManyObjects
}

func (u *usage) decodeJSON(data []byte) (document any, err error) {
	if err := u.addJSON(data); err != nil {
		return nil, err
	}
	if err := json.Unmarshal(data, &document); err != nil {
		return nil, err
	}
	if longestPath(document) > maxPath {
		return nil, errLongPath
	}
	return document, nil
}

// parseYAML reads one document.
func (u *usage) parseYAML(source string) (any, error) {
	if countMarks(source) > maxMarks {
		return u.parseList(source)
	}
	return u.parseWhole(source)
}

// parseWhole gives all of source to the YAML parser at once.
func (u *usage) parseWhole(source string) (any, error) {
	if countMarks(source) > maxMarks {
		return nil, errLargeDocument
	}
	if strings.Contains(source, "${") || strings.Contains(source, "{{") { // the expression is slow
		source = placeholder.ReplaceAllStringFunc(source, hideBraces.Replace)
	}
	if err := u.addYAML([]byte(source)); err != nil {
		return nil, err
	}
	data, err := yaml.YAMLToJSON([]byte(source))
	if err != nil {
		return nil, err
	}
	return u.decodeJSON([]byte(restoreBraces.Replace(string(data))))
}

// hasPastedKey finds a key that begins with a non-breaking space or the like.
// YAML takes such a character for a letter, so the key moves to another level without an error.
func hasPastedKey(value any) bool {
	switch v := value.(type) {
	case tree:
		for key, child := range v {
			if strings.ContainsFunc(key, func(r rune) bool { return r != ' ' && unicode.In(r, unicode.Z, unicode.Cf) }) || hasPastedKey(child) {
				return true
			}
		}
	case []any:
		if slices.ContainsFunc(v, hasPastedKey) {
			return true
		}
	}
	return false
}

// explainSyntax names the cause and its line. The document follows offset other lines.
func explainSyntax(name, source string, offset int, err error) error {
	line, message := 1, "a key contains an invisible character; retype it"
	if err != nil {
		message = err.Error()
		if m := errorLine.FindStringSubmatch(message); m != nil {
			line, _ = strconv.Atoi(m[1])
			message = message[len(m[0]):]
		}
	}
	return config.ExplainYAML(name, strings.Repeat("\n", offset)+source, offset+line, fmt.Sprintf("invalid YAML: %s", strings.TrimPrefix(message, "yaml: ")))
}
