package kubeaudit

import (
	"cmp"
	"slices"
)

// dataVolume says where a database keeps its files.
type dataVolume struct {
	medium    medium
	ephemeral bool   // lost with its pod
	shared    bool   // two pods of the workload can mount it at once
	what      string // such as "an emptyDir", or a class
	why       string // if the medium is unknown
}

type persistentVolume struct {
	object
	Spec struct {
		StorageClassName     string
		ClaimRef             struct{ Name string }
		HostPath, Local, NFS *struct{}
		CSI                  struct{ Driver string }
	}
}

var noVolume = ephemeralVolume("the container's own file system")

func ephemeralVolume(what string) dataVolume { return dataVolume{ephemeral: true, what: what} }

func unknownVolume(why string) dataVolume { return dataVolume{medium: unknownMedium, why: why} }

// classVolume is a volume of a class, or of the default class if the name is empty.
func (k checker) classVolume(o object, class string) dataVolume {
	class = cmp.Or(class, k.defaultClass(o))
	return dataVolume{medium: k.mediumOf(o, class), what: class, why: unknownClass(class)}
}

func unknownClass(class string) string {
	return "cannot tell whether " + cmp.Or(class, "the default class") + " is a local disk or a network volume"
}

// mountedVolume follows a mount to its storage.
func (k checker) mountedVolume(w workload, m mount) dataVolume {
	for _, template := range w.Spec.VolumeClaimTemplates {
		if template.name() != m.Name {
			continue
		}
		// A claim that exists keeps its class, whatever the template says now.
		existing, ok := named(w.object, &k.claims, m.Name+"-"+w.name()+"-0")
		if ok {
			template = existing
		}
		return k.claimedVolume(w.object, template)
	}
	switch v := w.volume(m.Name); {
	case v.PersistentVolumeClaim.ClaimName != "":
		c, ok := named(w.object, &k.claims, v.PersistentVolumeClaim.ClaimName)
		found := unknownVolume("its PersistentVolumeClaim is not in the input")
		if ok {
			found = k.claimedVolume(w.object, c)
		}
		found.shared = m.SubPathExpr == "" && !slices.Contains(c.Spec.AccessModes, "ReadWriteOncePod")
		return found
	case v.HostPath != nil:
		return dataVolume{medium: localDisk, shared: m.SubPathExpr == "" && w.Kind != "DaemonSet", what: "a hostPath"}
	case v.NFS != nil || v.ISCSI != nil:
		return dataVolume{medium: networkVolume, shared: m.SubPathExpr == "", what: "NFS or iSCSI"}
	case v.EmptyDir != nil:
		return ephemeralVolume("an emptyDir")
	case v.Ephemeral != nil:
		return ephemeralVolume("an ephemeral volume")
	}
	return unknownVolume("its volume is missing, or of a type that is not known")
}

// claimedVolume judges a claim by the PersistentVolume that it is bound to, or else by its class.
func (k checker) claimedVolume(o object, c claim) dataVolume {
	class := cmp.Or(c.Spec.class(), c.Metadata.Annotations[betaClassKey])
	bound := closest(o, k.volumes.items, func(v persistentVolume) bool {
		if c.Spec.VolumeName != "" {
			return v.answersTo(c.Spec.VolumeName)
		}
		return v.Spec.ClaimRef.Name == c.name() && c.name() != ""
	})
	_, defined := k.classOf(o, class)
	if len(bound) == 0 && c.namesClass() && !defined { // a class such as "manual" only pairs claims with volumes
		bound = closest(o, k.volumes.items, func(v persistentVolume) bool { return v.Spec.StorageClassName == class && v.Spec.ClaimRef.Name == "" })
	}
	switch {
	case len(bound) == 0 && class == "" && (c.namesClass() || c.Spec.VolumeName != ""):
		return unknownVolume("its PersistentVolume is not in the input")
	case len(bound) == 0:
		return k.classVolume(o, class)
	case bound[0].Spec.HostPath != nil || bound[0].Spec.Local != nil:
		return dataVolume{medium: localDisk, what: cmp.Or(class, "a PersistentVolume on one node")}
	case bound[0].Spec.NFS != nil:
		return dataVolume{medium: networkVolume, what: "NFS"}
	case defined:
		return k.classVolume(o, class)
	}
	driver := bound[0].Spec.CSI.Driver
	return dataVolume{medium: storageClass{Provisioner: driver}.medium(), what: cmp.Or(class, driver), why: unknownClass(cmp.Or(class, driver, "its PersistentVolume"))}
}

// onlyEphemeralMounts reports whether nothing that a container writes outlives its pod.
func (k checker) onlyEphemeralMounts(w workload, c container) bool {
	return !slices.ContainsFunc(c.VolumeMounts, func(m mount) bool {
		v := w.volume(m.Name)
		readOnly := v.ConfigMap.Name != "" || v.Secret != nil || v.Projected != nil || v.DownwardAPI != nil
		return !readOnly && !k.mountedVolume(w, m).ephemeral
	})
}

// volumeAt returns the storage of a path in a container.
func (k checker) volumeAt(w workload, c container, file string) dataVolume {
	if m, ok := c.mountOf(file); ok {
		return k.mountedVolume(w, m)
	}
	return noVolume
}
