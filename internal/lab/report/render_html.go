package report

import (
	"bufio"
	"fmt"
	"html/template"
	"io"

	"github.com/holdfast-db/holdfast/internal/text/pagestyle"
)

import _ "embed"

//go:embed page.gohtml
var pageTemplate string

//go:embed headline.gohtml
var headlineTemplate string

//go:embed cell.gohtml
var cellTemplate string

// render carries out one of the templates.
func render(w io.Writer, name string, data any) error {
	t := template.New("page").Funcs(template.FuncMap{
		"css": pagestyle.CSS,
	})
	for _, text := range []string{pageTemplate, headlineTemplate, cellTemplate} {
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
