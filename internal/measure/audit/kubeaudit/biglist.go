package kubeaudit

import (
	"fmt"
	"strconv"
	"strings"
)

// batchSize is the number of bytes after which the items of a large list are parsed.
const batchSize = 64 << 10

var errLargeDocument = tooLarge("a YAML document has more than the limit of %d lines and punctuation marks", maxMarks)

// parseList reads a document that is too large for the YAML parser. It accepts a list as
// `kubectl get -o yaml` prints it, and parses a few items at a time.
func (u *usage) parseList(source string) (any, error) {
	const key = "\nitems:\n"
	head, rest, found := strings.Cut("\n"+source, key)
	batches, tail, count := splitItems(rest)
	if !found || count == 0 {
		return nil, errLargeDocument
	}
	if count > maxObjects {
		return nil, errTooManyObjects
	}
	var items []any
	offset := strings.Count(head, "\n") + 1
	for _, batch := range batches {
		value, err := u.parseWhole(batch)
		if err != nil {
			return nil, belowLine(offset, err)
		}
		more, ok := value.([]any)
		if !ok {
			return nil, errLargeDocument
		}
		items = append(items, more...)
		offset += strings.Count(batch, "\n")
	}
	value, err := u.parseWhole(head + key + tail)
	if err != nil {
		return nil, fmt.Errorf("outside its items: %w", err)
	}
	list, ok := value.(tree)
	if !ok {
		return nil, errLargeDocument
	}
	list["items"] = items
	return list, nil
}

// splitItems cuts the block sequence at the start of text into batches of whole items. It also
// returns what follows the sequence, and the number of items.
func splitItems(text string) (batches []string, tail string, count int) {
	var indent string
	var from, at int
	for line := range strings.Lines(text) {
		content := strings.TrimLeft(line, " ")
		margin := line[:len(line)-len(content)]
		isItem := strings.HasPrefix(content, "- ") || content == "-\n"
		isBlank := strings.TrimSpace(content) == "" || content[0] == '#'
		if count == 0 {
			indent = margin
		}
		if margin == "" && !isItem && !isBlank {
			break
		}
		if isItem && margin == indent {
			count++
			if at-from > batchSize {
				batches, from = append(batches, text[from:at]), at
			}
		}
		at += len(line)
	}
	return append(batches, text[from:at]), text[at:], count
}

// belowLine corrects the line in a syntax error of a text that follows offset other lines.
func belowLine(offset int, err error) error {
	m := errorLine.FindStringSubmatch(err.Error())
	if m == nil {
		return err
	}
	line, _ := strconv.Atoi(m[1])
	return fmt.Errorf("yaml: line %d: %s", offset+line, err.Error()[len(m[0]):])
}
