package kubeaudit

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// workloadKinds run pods for longer than one task. A Job is neither a database nor a regular backup.
var workloadKinds = []string{"StatefulSet", "Deployment", "DaemonSet", "CronJob", "Pod", "ReplicaSet", "ReplicationController", "DeploymentConfig", "Rollout"}

// workload is an object of one of workloadKinds.
type workload struct {
	object
	Spec struct {
		podBody  // of a Pod
		Replicas *int
		Suspend  bool
		Strategy struct {
			Type          string
			RollingUpdate struct{ MaxSurge any }
		}
		Template    podTemplate
		JobTemplate struct {
			Spec struct{ Template podTemplate }
		}
		VolumeClaimTemplates []claim
	}
}

type podTemplate struct {
	Metadata struct{ Labels, Annotations map[string]string }
	Spec     podBody
}

type podBody struct {
	Containers, InitContainers []container
	Volumes                    []podVolume
}

type reference struct{ Name, Key string }

type container struct {
	Image         string
	Command, Args []string
	Env           []struct {
		Name      string
		Value     any
		ValueFrom struct {
			ConfigMapKeyRef reference
			FieldRef        struct{ FieldPath string }
		}
	}
	EnvFrom      []struct{ ConfigMapRef reference }
	Ports        []struct{ ContainerPort int }
	VolumeMounts []mount
}

type mount struct{ Name, MountPath, SubPath, SubPathExpr string }

type podVolume struct {
	Name                                      string
	EmptyDir, Ephemeral, HostPath, NFS, ISCSI *struct{}
	PersistentVolumeClaim                     struct{ ClaimName string }
	ConfigMap                                 reference
	Secret, Projected, DownwardAPI            *struct{}
}

type configMap struct {
	object
	Data map[string]string
}

type service struct {
	object
	Spec struct{ Selector map[string]string }
}

func (w workload) pod() podTemplate {
	switch w.Kind {
	case "Pod":
		t := podTemplate{Spec: w.Spec.podBody}
		t.Metadata.Labels, t.Metadata.Annotations = w.Metadata.Labels, w.Metadata.Annotations
		return t
	case "CronJob":
		return w.Spec.JobTemplate.Spec.Template
	}
	return w.Spec.Template
}

// isPart is true for a pod or a ReplicaSet that another object stands for.
func (w workload) isPart() bool {
	owner, _ := w.owner()
	return slices.Contains(workloadKinds, owner.Kind) || owner.Kind == "Job" || w.Kind == "Pod" && w.Metadata.Labels[clusterLabel] != ""
}

func (w workload) containers() []container {
	return slices.Concat(w.pod().Spec.Containers, w.pod().Spec.InitContainers)
}

func (w workload) replicas() int {
	if w.Spec.Replicas == nil {
		return 1
	}
	return *w.Spec.Replicas
}

// overlapsInRollout reports whether an update starts the new pod before it stops the old one.
func (w workload) overlapsInRollout() bool {
	surge := strings.TrimSuffix(fmt.Sprint(w.Spec.Strategy.RollingUpdate.MaxSurge), "%")
	return w.Kind == "Deployment" && w.Spec.Strategy.Type != "Recreate" && surge != "0" && !hasVariable(w.Spec.Strategy.Type)
}

func (w workload) volume(name string) podVolume {
	for _, v := range w.pod().Spec.Volumes {
		if v.Name == name {
			return v
		}
	}
	return podVolume{}
}

// splitImage returns the last part of an image's repository, and its tag.
func splitImage(image string) (name, tag string) {
	image, _, _ = strings.Cut(image, "@")
	name, tag, _ = strings.Cut(path.Base(image), ":")
	return strings.ToLower(name), tag
}

func (c container) imageName() string {
	name, _ := splitImage(c.Image)
	return name
}

func (c container) commandLine() string { return strings.Join(slices.Concat(c.Command, c.Args), " ") }

// mountOf returns the innermost mount that holds a path.
func (c container) mountOf(file string) (found mount, ok bool) {
	for _, m := range c.VolumeMounts {
		dir := strings.TrimSuffix(path.Clean(m.MountPath), "/") + "/"
		if strings.HasPrefix(path.Clean(file)+"/", dir) && len(m.MountPath) > len(found.MountPath) {
			found, ok = m, true
		}
	}
	return found, ok
}

// named returns the closest item that a reference from o means.
func named[T located](o object, l *list[T], name string) (item T, ok bool) {
	found := closest(o, l.near(o), func(t T) bool { return name != "" && t.head().answersTo(name) && t.head().sameNamespace(o) })
	if len(found) == 0 {
		return item, false
	}
	return found[0], true
}

// Stand-ins for the values of environment variables. hasVariable is true for both.
const (
	unknownValue = "${?}"
	podName      = "${POD_NAME}"
)

// environment holds a container's variables.
type environment struct {
	values     map[string]string
	incomplete bool // a Secret, or a ConfigMap outside the input, may add any
}

func (k checker) environmentOf(w workload, c container) environment {
	env := environment{values: map[string]string{"HOSTNAME": podName}}
	for _, from := range c.EnvFrom {
		m, ok := named(w.object, &k.configMaps, from.ConfigMapRef.Name)
		env.incomplete = env.incomplete || !ok
		maps.Copy(env.values, m.Data)
	}
	for _, e := range c.Env {
		from := e.ValueFrom
		m, _ := named(w.object, &k.configMaps, from.ConfigMapKeyRef.Name)
		switch {
		case e.Value != nil:
			env.values[e.Name] = env.expand(fmt.Sprint(e.Value))
		case from.FieldRef.FieldPath == "metadata.namespace":
			env.values[e.Name] = cmp.Or(w.Metadata.Namespace, unknownValue)
		case from.FieldRef.FieldPath != "":
			env.values[e.Name] = podName
		default:
			env.values[e.Name] = cmp.Or(m.Data[from.ConfigMapKeyRef.Key], unknownValue)
		}
	}
	return env
}

var shellVariable = regexp.MustCompile(`\$(\w+|\{\w+\}|\(\w+\))`)

// expand replaces $NAME, ${NAME} and $(NAME), and leaves those that are not set.
func (e environment) expand(s string) string {
	return shellVariable.ReplaceAllStringFunc(s, func(match string) string { return cmp.Or(e.values[strings.Trim(match, "${}()")], match) })
}

// String lists the variables as NAME=VALUE lines. It is for searching, never for output.
func (e environment) String() string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(e.values)) {
		fmt.Fprintf(&b, "%s=%s\n", name, e.values[name])
	}
	return b.String()
}

// filesOf returns the content of the files that ConfigMaps give a container.
func (k checker) filesOf(w workload, c container) (files []string) {
	for _, mounted := range c.VolumeMounts {
		m, _ := named(w.object, &k.configMaps, w.volume(mounted.Name).ConfigMap.Name)
		if content, ok := m.Data[mounted.SubPath]; ok {
			files = append(files, content)
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(m.Data)) {
			files = append(files, m.Data[name])
		}
	}
	return files
}

var commentLine = regexp.MustCompile(`(?m)^\s*#.*$`)

// scriptOf returns all that shows what a container does: its command line and its files, without comments.
func (k checker) scriptOf(w workload, c container) string {
	script := c.commandLine() + "\n" + strings.Join(k.filesOf(w, c), "\n")
	return commentLine.ReplaceAllString(strings.ReplaceAll(script, "\\\n", " "), "")
}
