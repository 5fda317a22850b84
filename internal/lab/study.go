package lab

import (
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/catalog"
)

//go:embed studies/*.yaml
var builtins embed.FS

// Builtins names the built-in studies.
func Builtins() []string {
	files, err := fs.Glob(builtins, "studies/*.yaml")
	if err != nil {
		panic(err) // the pattern is a constant
	}
	names := make([]string, len(files))
	for i, f := range files {
		names[i] = strings.TrimSuffix(strings.TrimPrefix(f, "studies/"), ".yaml")
	}
	return names
}

// Builtin returns a built-in study's YAML.
func Builtin(name string) ([]byte, bool) {
	data, err := builtins.ReadFile("studies/" + name + ".yaml")
	return data, err == nil
}

// Check holds a study's names and keys against what there is. Its errors say
// where in the study's file.
func Check(s *config.Study) error {
	aa := -1
	for i, p := range s.Setups {
		if _, err := catalog.Setup(p.Setup); err != nil {
			return s.At(fmt.Sprintf("setups[%d].setup", i), err)
		}
		if p.AA {
			aa = i
		}
	}
	for i, e := range s.Experiments {
		if _, err := catalog.Experiment(e.Experiment); err != nil {
			return s.At(fmt.Sprintf("experiments[%d].experiment", i), err)
		}
		if err := s.Unused(i, catalog.Keys(e.Experiment)); err != nil {
			return err
		}
	}
	if aa >= 0 && !slices.ContainsFunc(s.Experiments, func(e config.Experiment) bool { return e.Experiment == pairedExperiment }) {
		return s.At(fmt.Sprintf("setups[%d].aa", aa), fmt.Errorf("A/A pairs need the experiment %s: add it or remove `aa`", pairedExperiment))
	}
	return nil
}

// LoadStudy finds a study by its built-in name or reads its file.
func LoadStudy(name string) (*config.Study, error) {
	data, builtin := Builtin(name)
	if !builtin {
		var err error
		if data, err = config.ReadFile(name); err != nil {
			if errors.Is(err, os.ErrNotExist) {
				return nil, fmt.Errorf("study %q is neither a file nor one of %s", name, strings.Join(Builtins(), ", "))
			}
			return nil, fmt.Errorf("read study: %w", err)
		}
	}
	s, err := config.ParseStudy(name, data)
	if err != nil {
		return nil, err
	}
	s.SkipUnsupported = s.SkipUnsupported || builtin
	if err := Check(s); err != nil {
		return nil, err
	}
	return s, nil
}
