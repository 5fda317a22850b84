// Package jsonsize measures JSON before it is decoded. Three bytes such as "{}," can become a
// struct of hundreds, so the length of a text does not bound the memory that its value needs.
package jsonsize

import "fmt"

// Size counts what a JSON text holds. As a limit, it gives the highest counts that are accepted.
type Size struct {
	Values int // fields and list entries
	Items  int // list entries, or objects with fields if there are more of those
}

// Of measures a text in one pass, without allocating. The counts of invalid JSON mean nothing.
func Of(data []byte) Size {
	var values, fields, objects int
	var last byte // the previous byte outside strings that is not white space
	for i := 0; i < len(data); i++ {
		c := data[i]
		if c <= ' ' {
			continue
		}
		beginsObject := last == '{' && c != '}'
		beginsList := last == '[' && c != ']'
		if beginsObject {
			objects++
		}
		if beginsObject || beginsList || c == ',' {
			values++
		}
		switch c {
		case ':':
			fields++
		case '"':
			i = endOfString(data, i)
		}
		last = c
	}
	return Size{Values: values, Items: max(values-fields, objects)}
}

// endOfString returns the index of the quote that closes the one at start, or one past the text.
func endOfString(data []byte, start int) int {
	i := start + 1
	for ; i < len(data) && data[i] != '"'; i++ {
		if data[i] == '\\' {
			i++
		}
	}
	return i
}

// Plus returns the size of two texts together.
func (s Size) Plus(o Size) Size { return Size{Values: s.Values + o.Values, Items: s.Items + o.Items} }

// Within returns an error that names the limit if s exceeds it. The caller adds the next step.
func (s Size) Within(limit Size) error {
	if s.Items > limit.Items {
		return fmt.Errorf("more than the limit of %d objects or list entries", limit.Items)
	}
	if s.Values > limit.Values {
		return fmt.Errorf("more than the limit of %d values", limit.Values)
	}
	return nil
}
