package history

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// revert-host brings one member back from an image. No commit may be lost.
var _ = register(operation{name: "revert-host", kind: fault, claims: aCopy | membership | nodeYAML, losesCopy: true, run: func(a *act) func() {
	old := a.on.takeImage()
	a.on.boot()
	a.awaitHealthy()
	a.awaitWrites()
	a.fillSegments(a.pick(3))
	a.on.revert(old)
	a.admissions.admitRevert(a.on)
	return a.on.boot
}})

// revert-all loses commits, which an alarm must say and the archive must keep. The cluster goes on
// in a new archive, as the manual says.
var _ = register(operation{name: "revert-all", kind: fault, roles: primaryOnly, claims: everything, run: func(a *act) func() {
	url := a.archiveURL()
	atImage, _ := a.status()
	images := a.imageAll()
	imaged := time.Now()
	each(a.members(), (*member).boot)
	a.awaitHealthy()
	a.awaitWrites()
	a.fillSegments(a.pick(2))
	archived := time.Now()
	a.awaitArchived()
	atRevert, _ := a.status()
	each(a.members(), (*member).cutPower)
	each(a.members(), func(m *member) {
		m.revert(images[m.Name()])
		a.admissions.admitRevert(m)
	})
	reverted := time.Now()
	a.admissions.admit(archiveDiverged, "")
	each(a.members(), (*member).boot)
	if a.proxy != nil && atRevert.Epoch > atImage.Epoch {
		a.resetProxy()
	}
	a.awaitWrites()
	if choose(a, false, true) {
		a.holdfast("switchover", "--yes")
	}
	a.awaitRefusal()
	if err := a.restore(url, nil, func(restored login) error { return a.checkData(restored, archived, 0) }); err != nil {
		failf(durability, "the archive of the reverted cluster: %v", err)
	}
	a.ledger.forgive(period{imaged, reverted})
	a.excuse(lostWrites, "those since "+imaged.Format(clock))
	a.giveUpPoints()
	a.points.forgetDamage()
	a.reconfigure(func(i *installation) { i.prefix = a.unique("pg") })
	a.awaitStatus(recovery, "the new archive", func(s api.Status) bool { return s.Archive.URL != url })
	return nil
}})

// imageAll images every disk after one power cut, and leaves the agents down.
func (a *act) imageAll() map[string]image {
	each(a.members(), (*member).cutPower)
	images := map[string]image{}
	for _, m := range a.members() {
		images[m.Name()] = m.takeImage()
	}
	return images
}

// awaitRefusal waits until the primary has found that the archive belongs to another history.
func (s *site) awaitRefusal() {
	s.awaitStatus(durability, "the alarm archive-diverged", func(s api.Status) bool {
		if s.Open && !s.Archive.LastUpload.IsZero() {
			failf(durability, "%s has written to the archive of another history", s.Primary)
		}
		return s.Open && s.Archive.Error != "" && s.PrimaryAlarm(archiveDiverged) != ""
	})
}
