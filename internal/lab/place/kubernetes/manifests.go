package kubernetes

import (
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"text/template"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
)

//go:embed manifests.tmpl
var manifests string

// create renders a manifest and creates its objects. The template quotes values with
// the function json and can use the definitions in manifests.tmpl.
func create(ctx context.Context, api *kube.Client, namespace, manifest string, data any) error {
	t, err := template.New("").Funcs(template.FuncMap{"json": func(v any) (string, error) {
		text, err := json.Marshal(v)
		return string(text), err
	}}).Parse(manifests + manifest)
	if err != nil {
		return err
	}
	var rendered bytes.Buffer
	if err := t.Execute(&rendered, data); err != nil {
		return err
	}
	return api.Create(ctx, namespace, &rendered)
}
