package result

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Write validates the run and saves it atomically and durably to path, a run folder or the
// file itself. After a crash, the file holds either the former run or this one.
// The folder must exist.
func Write(path string, run *Run) error {
	data, err := Encode(run)
	if err != nil {
		return err
	}
	file := File(path)
	if err := atomicfile.Write(file, data, 0o644); err != nil {
		return fmt.Errorf("save the run: %w", err)
	}
	return nil
}

// Encode validates the run and returns its run.json. Fields are in schema order, map keys are
// sorted and each cell has its own line, so that diff and grep work on runs.
func Encode(run *Run) ([]byte, error) {
	if run == nil {
		return nil, errors.New("encode the run: it is nil")
	}
	if err := Validate(run); err != nil {
		return nil, err
	}
	var out bytes.Buffer
	out.WriteString("{")
	v := reflect.ValueOf(run).Elem()
	first := true
	for i := range v.NumField() {
		name, options, _ := strings.Cut(v.Type().Field(i).Tag.Get("json"), ",")
		field := v.Field(i)
		omitted := strings.Contains(options, "omitempty") && isEmpty(field)
		if name == "" || name == "-" || omitted {
			continue
		}
		if !first {
			out.WriteString(",")
		}
		first = false
		fmt.Fprintf(&out, "\n %q: ", name)
		if err := encodeField(&out, field); err != nil {
			return nil, fmt.Errorf("encode %s of the run: %w", name, err)
		}
	}
	out.WriteString("\n}\n")
	return out.Bytes(), nil
}

// isEmpty reports whether omitempty drops the value.
func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Slice, reflect.Map:
		return v.Len() == 0
	default:
		return v.IsZero()
	}
}

// encodeField writes a list with one element a line, and anything else as it is.
func encodeField(out *bytes.Buffer, v reflect.Value) error {
	if v.Kind() != reflect.Slice {
		return encodeValue(out, v.Interface())
	}
	out.WriteString("[")
	for i := range v.Len() {
		if i > 0 {
			out.WriteString(",")
		}
		out.WriteString("\n  ")
		if err := encodeValue(out, v.Index(i).Interface()); err != nil {
			return err
		}
	}
	if v.Len() > 0 {
		out.WriteString("\n ")
	}
	out.WriteString("]")
	return nil
}

func encodeValue(out *bytes.Buffer, value any) error {
	enc := json.NewEncoder(out)
	enc.SetEscapeHTML(false) // commands hold && and <; the report escapes for itself
	if err := enc.Encode(value); err != nil {
		return err
	}
	out.Truncate(out.Len() - 1) // the encoder's newline
	return nil
}
