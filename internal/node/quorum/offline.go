package quorum

import (
	"fmt"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// LastValue returns the value at the end of a stopped voter's log, or the zero Value if
// dir has no voter. It may be uncommitted or outdated, so only disaster recovery may use it.
func LastValue(dir string) (Value, error) {
	if h, err := Inspect(dir); err != nil || h.Voter == 0 {
		return Value{}, err
	}
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, logFile), BoltOptions: &bbolt.Options{Timeout: lockWait, ReadOnly: true}})
	if err != nil {
		return Value{}, fmt.Errorf("open the Raft log: %w", err)
	}
	defer bolt.Close() //nolint:errcheck // only read
	m := newMachine()
	index, err := restoreNewest(dir, m)
	if err != nil {
		return Value{}, err
	}
	return replay(bolt, m, index)
}

// LastValue is the function of that name for a running voter.
func (n *Node) LastValue() (Value, error) {
	m := newMachine()
	m.value, m.index = n.fsm.now()
	return replay(n.log, m, m.index)
}

// replay applies the entries after index to m.
func replay(log raft.LogStore, m *machine, index uint64) (Value, error) {
	first, err := log.FirstIndex()
	if err != nil {
		return Value{}, err
	}
	last, err := log.LastIndex()
	for i := max(first, index+1); i <= last && err == nil; i++ {
		var l raft.Log
		if err = log.GetLog(i, &l); err == nil && l.Type == raft.LogCommand {
			m.Apply(&l)
		}
	}
	return m.value, err
}

// restoreNewest loads the newest snapshot into m and returns its index, or 0 if there is none.
func restoreNewest(dir string, m *machine) (uint64, error) {
	meta, err := newestSnapshot(dir)
	if err != nil || meta.ID == "" {
		return 0, err
	}
	snaps, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, hclog.NewNullLogger())
	if err != nil {
		return 0, err
	}
	_, content, err := snaps.Open(meta.ID)
	if err != nil {
		return 0, err
	}
	return meta.Index, m.Restore(content)
}
