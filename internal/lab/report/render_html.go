package report

import (
	"bufio"
	"embed"
	"fmt"
	"html/template"
	"io"
	"strings"

	"github.com/holdfast-db/holdfast/internal/text/pagestyle"
)

//go:embed *.gohtml
var templates embed.FS

// renderHTML executes the named template. html/template escapes all text from the run.
func renderHTML(w io.Writer, name string, data any) error {
	t, err := template.New("page").Funcs(template.FuncMap{"css": pagestyle.CSS, "join": strings.Join}).ParseFS(templates, "*.gohtml")
	if err != nil {
		return fmt.Errorf("parse the report's page: %w", err)
	}
	out := bufio.NewWriter(w)
	if err := t.ExecuteTemplate(out, name, data); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	if err := out.Flush(); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}
