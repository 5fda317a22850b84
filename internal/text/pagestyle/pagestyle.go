// Package pagestyle holds the style sheet of holdfast's HTML reports.
package pagestyle

import (
	_ "embed"
	"html/template"
)

//go:embed style.css
var style string

// CSS returns the style sheet, with a light and a dark colour scheme.
func CSS() template.CSS { return template.CSS(style) }
