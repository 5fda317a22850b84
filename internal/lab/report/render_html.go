package report

import (
	"bufio"
	"fmt"
	"html/template"
	"io"
	"strings"

	"github.com/holdfast-db/holdfast/internal/text/pagestyle"
)

import _ "embed"

//go:embed page.gohtml
var pageTemplate string

//go:embed table.gohtml
var tableTemplate string

//go:embed headline.gohtml
var headlineTemplate string

//go:embed cell.gohtml
var cellTemplate string

// renderHTML carries out one of the templates.
func renderHTML(w io.Writer, name string, data any) error {
	t := template.New("page").Funcs(template.FuncMap{
		"css": pagestyle.CSS, "join": strings.Join,
	})
	for _, text := range []string{pageTemplate, tableTemplate, headlineTemplate, cellTemplate} {
		if _, err := t.Parse(text); err != nil {
			return fmt.Errorf("parse the report's page: %w", err)
		}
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
