package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// leftover is shared memory that a killed Postgres has left behind.
type leftover struct {
	name    string
	created time.Time
}

// interlockSize is that of the System V segment by which Postgres guards a data directory.
const interlockSize = 56

// leftovers returns what was created since a time and is used by no process.
func leftovers(since time.Time) (found []leftover) {
	table, _ := os.ReadFile("/proc/sysvipc/shm")
	for line := range strings.Lines(string(table)) {
		var key, id, mode, size, creator, last, users, uid, gid, cuid, cgid, attached, detached, created int64
		_, err := fmt.Sscan(line, &key, &id, &mode, &size, &creator, &last, &users, &uid, &gid, &cuid, &cgid, &attached, &detached, &created)
		if err == nil && size == interlockSize && users == 0 && created >= since.Unix() {
			found = append(found, leftover{fmt.Sprint("System V segment ", id), time.Unix(created, 0)})
		}
	}
	files, _ := filepath.Glob("/dev/shm/PostgreSQL.*")
	for _, file := range files {
		if info, err := os.Stat(file); err == nil && info.ModTime().After(since) && !isMapped(file) {
			found = append(found, leftover{file, info.ModTime()})
		}
	}
	return found
}

func isMapped(file string) bool {
	processes, _ := filepath.Glob("/proc/[0-9]*/maps")
	return slices.ContainsFunc(processes, func(path string) bool {
		maps, _ := os.ReadFile(path)
		return strings.Contains(string(maps), file+"\n")
	})
}

// describe names the tests that may have left l.
func (l leftover) describe(r *results) string {
	var suspects []string
	for _, t := range r.tests {
		if t.topLevel() && t.began.Before(l.created.Add(time.Second)) && t.ended.After(l.created) && t.ended.Sub(t.began) > 100*time.Millisecond {
			suspects = append(suspects, t.id())
		}
	}
	return fmt.Sprintf("%s is left over from one of: %s", l.name, strings.Join(suspects, " "))
}
