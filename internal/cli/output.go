package cli

import (
	"encoding/json"
	"io"
)

// printResult prints value as JSON, or through text.
func printResult[T any](env Env, asJSON bool, value T, text func(io.Writer, T)) error {
	if !asJSON {
		text(env.Stdout, value)
		return nil
	}
	return printJSON(env.Stdout, value)
}

// printJSONOrText is printResult for text that is already formatted.
func printJSONOrText[T any](w io.Writer, asJSON bool, value T, text string) error {
	if !asJSON {
		_, err := io.WriteString(w, text)
		return infraError(err)
	}
	return printJSON(w, value)
}

func printJSON[T any](w io.Writer, value T) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return infraError(encoder.Encode(value))
}
