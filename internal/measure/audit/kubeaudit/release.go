package kubeaudit

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
)

// release is a Helm chart with its values, however it is installed.
type release struct {
	object
	chart, repo string
	name        string // of the Helm release
	values      tree
	incomplete  bool // it has values that the input does not show

	chartRef   string // Flux's source object, which has the chart's name
	valuesFrom []tree

	templatesHoldDatabase, templatesDump bool // of a chart in the repository
}

// chartSource is Flux's OCIRepository or HelmChart.
type chartSource struct {
	object
	Spec struct{ URL, Chart string }
}

const fluxSourceGroup = "source.toolkit.fluxcd.io"

func (m manifest) isRelease() bool {
	return m.kind() == "HelmRelease" || m.kind() == valuesKind || m.kind() == "HelmChart" && m.group() != fluxSourceGroup ||
		m.group() == "argoproj.io" && strings.HasPrefix(m.kind(), "Application")
}

// releases reads Flux's HelmRelease, k3s's HelmChart, Argo CD's Application and a file of values.
func (m manifest) releases() []release {
	r := release{object: object{Kind: m.kind(), from: m.origin}, incomplete: len(m.unknown) > 0}
	spec, _ := m.tree["spec"].(tree)
	r.Metadata.Name = text(m.tree, "metadata", "name")
	r.Metadata.Namespace = cmp.Or(text(spec, "targetNamespace"), text(spec, "destination", "namespace"), text(m.tree, "metadata", "namespace"))
	r.name = cmp.Or(text(spec, "releaseName"), r.Metadata.Name)
	switch m.kind() {
	case "Application":
		return argoReleases(r, spec)
	case "ApplicationSet":
		spec, _ = lookup(spec, "template", "spec").(tree)
		r.incomplete, r.Metadata.Namespace = true, text(spec, "destination", "namespace")
		return argoReleases(r, spec)
	case "HelmChart":
		r.setChart(text(spec, "repo"), text(spec, "chart"))
		r.values = parseMapping(text(spec, "valuesContent"))
		r.incomplete = r.incomplete || spec["set"] != nil || spec["valuesSecrets"] != nil
	default:
		r.setChart(text(spec, "chart", "spec", "sourceRef", "name"), text(spec, "chart", "spec", "chart"))
		r.values, _ = spec["values"].(tree)
		r.chartRef, r.valuesFrom = text(spec, "chartRef", "name"), treesAt(spec, "valuesFrom")
		r.incomplete = r.incomplete || lookup(spec, "chart", "spec", "valuesFiles") != nil || spec["postRenderers"] != nil
	}
	return []release{r}
}

// setChart takes a chart as a name, a path or a URL.
func (r *release) setChart(repo, chart string) {
	dir, name := path.Split(strings.TrimRight(chart, "/"))
	r.repo, r.chart = repo+dir, name
}

func argoSources(spec tree) []tree {
	return slices.Concat(treesAt(spec, "source"), treesAt(spec, "sources"))
}

func argoReleases(app release, spec tree) (found []release) {
	for _, source := range argoSources(spec) {
		r, repo := app, text(source, "repoURL")
		helm, _ := source["helm"].(tree)
		switch dir := text(source, "path"); {
		case text(source, "chart") != "":
			r.setChart(repo, text(source, "chart"))
		case strings.HasPrefix(repo, "oci://"):
			r.setChart("", repo)
		case helm == nil:
			continue
		case strings.Contains(repo, "bitnami") || strings.Contains(repo, "cloudnative-pg") || path.Base(dir) == "holdfast":
			r.setChart(repo, dir) // any other path is likely a chart of this repository, which is listed itself
		}
		r.name, r.values = cmp.Or(text(helm, "releaseName"), r.name), argoValues(helm)
		for _, p := range treesAt(helm, "parameters") {
			r.values = merge(r.values, nested(text(p, "name"), parseScalar(fmt.Sprint(p["value"]))))
		}
		r.incomplete = r.incomplete || helm["valueFiles"] != nil
		found = append(found, r)
	}
	return found
}

func argoValues(helm tree) tree {
	if values, ok := helm["valuesObject"].(tree); ok {
		return values
	}
	return parseMapping(text(helm, "values"))
}

// nested returns the values that `--set a.b=VALUE` gives.
func nested(key string, value any) tree {
	first, rest, deeper := strings.Cut(key, ".")
	if deeper {
		return tree{first: nested(rest, value)}
	}
	return tree{first: value}
}

// completed adds the chart and the values that a HelmRelease takes from other objects.
func (k checker) completed(r release) release {
	if r.chartRef != "" {
		s, _ := named(r.inAnyNamespace(), &k.chartSources, r.chartRef)
		r.setChart("", cmp.Or(s.Spec.URL, s.Spec.Chart, r.chartRef))
	}
	values := tree{}
	for _, from := range r.valuesFrom {
		if text(from, "targetPath") != "" { // one value, as a rule a password
			continue
		}
		m, _ := named(r.inAnyNamespace(), &k.configMaps, text(from, "name"))
		content, ok := m.Data[cmp.Or(text(from, "valuesKey"), "values.yaml")]
		r.incomplete = r.incomplete || !ok || text(from, "kind") != "ConfigMap"
		values = merge(values, parseMapping(content))
	}
	r.values, r.valuesFrom = merge(values, r.values), nil
	return r
}

// inAnyNamespace is for references: the release's namespace is its target's, and not that of the objects it refers to.
func (r release) inAnyNamespace() object {
	r.Metadata.Namespace = ""
	return r.object
}

// anyValue reports whether a mapping of the values passes a test. It leaves out the sections that are disabled.
func anyValue(value any, path string, test func(path string, t tree) bool) bool {
	switch v := value.(type) {
	case []any:
		return slices.ContainsFunc(v, func(item any) bool { return anyValue(item, path, test) })
	case tree:
		if v["enabled"] == false {
			return false
		}
		return test(path, v) || slices.ContainsFunc(slices.Collect(maps.Keys(v)), func(key string) bool { return anyValue(v[key], path+"."+key, test) })
	}
	return false
}
