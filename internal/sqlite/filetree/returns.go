package filetree

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file brings back the files that a failover has lacked. The former primary uploads them, and the present one puts them in place.

const (
	returnsDir = "holdfast/returns/"
	// lackingLife is for how long a primary waits for such a file.
	lackingLife = 30 * 24 * time.Hour
	maxReturn   = 64 << 20
)

// fileReturn lists the files that a former primary has uploaded.
type fileReturn struct {
	Version int            `json:"version"`
	Files   []returnedFile `json:"files"`
}

type returnedFile struct {
	Name    []byte          `json:"name"`
	Version json.RawMessage `json:"version"`
}

// Holds returns the late files that the directory has, as their primary had closed them.
func (m *Mirror) Holds(all []Late) (held []Late) {
	for _, l := range all {
		info, err := os.Lstat(m.Root + "/" + l.Name)
		if err == nil && !l.Open && l.looksLike(describe(l.Name, info)) && isBelowDirectories(m.Root, l.Name) {
			held = append(held, l)
		}
	}
	return held
}

// Return uploads files of a directory, and offers them to the primary together.
func (o Objects) Return(ctx context.Context, dir string, files []Late) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }()
	list := fileReturn{Version: 1}
	for _, l := range files {
		v, err := o.putFile(ctx, root, l)
		if err != nil {
			return fmt.Errorf("upload %s: %w", l.Name, err)
		}
		list.Files = append(list.Files, returnedFile{[]byte(l.Name), v.encode().Version})
	}
	data, _ := json.Marshal(list) // it has only plain fields
	return o.Large.Put(ctx, returnsDir+rand.Text()+".json", bytes.NewReader(data))
}

func (o Objects) putFile(ctx context.Context, root *os.Root, l Late) (*Version, error) {
	f, err := root.Open(l.Name)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	v := l.Version
	v.Parts = nil
	for offset := int64(0); offset < v.Size; offset += maxPart {
		data := make([]byte, min(v.Size-offset, maxPart))
		if _, err := f.ReadAt(data, offset); err != nil {
			return nil, err
		}
		p, _ := hashPart(bytes.NewReader(data), int64(len(data))) // it has them all
		p.Object = rand.Text()
		if err := o.put(ctx, p, data); err != nil {
			return nil, err
		}
		v.Parts = append(v.Parts, p)
	}
	edges, err := edgesOf(f, v.Size)
	if err == nil && l.Edges != 0 && edges != l.Edges {
		err = errors.New("it has not survived the failure of this host")
	}
	v.Edges = edges
	return &v, err
}

// findLacking keeps the late files of an earlier run that this host does not have, nor a later state of.
// A deletion that waited never follows, because the application may have come to rely on the file again. The caller holds t.mu.
func (t *Tracker) findLacking(all []Late) {
	for _, l := range t.journal.Lacks(all) {
		local, _, err := look(t.root, l.Name)
		isOlder := err == nil && (!local.exists() || local.isRegular() && local.ModTime < l.ModTime)
		if isOlder && l.exists() && !l.Open && !t.Force && time.Since(time.Unix(0, l.Read)) < lackingLife {
			l.Lacking, l.Parts = true, nil
			t.lacking[l.Name] = l
		}
	}
}

// awaitReturns looks for the lacking files, less often as they age, until none is left.
func (t *Tracker) awaitReturns(ctx context.Context) {
	for began := time.Now(); time.Since(began) < lackingLife; {
		var lacks bool
		t.update(func() { lacks = len(t.lacking) > 0 })
		if !lacks || !wait.Sleep(ctx, min(max(time.Since(began)/20, time.Second), time.Minute)) {
			return
		}
		lists, _ := t.Objects.Small.List(ctx, returnsDir, "") // otherwise the next look finds them
		for _, list := range lists {
			if err := t.takeBack(ctx, list.Key); err != nil && ctx.Err() == nil {
				t.Log.Warn("cannot bring back the files of the former primary yet", "error", err)
			}
		}
	}
}

// takeBack puts new files in place before those that replace others, which may refer to them.
func (t *Tracker) takeBack(ctx context.Context, key string) error {
	returned, err := t.readReturn(ctx, key)
	if err != nil {
		return fmt.Errorf("read %s: %w", key, err)
	}
	isLacking := func(v *Version) (lacks bool) {
		t.update(func() {
			t.catchUp()
			l, found := t.lacking[v.Name]
			lacks = found && l.looksLike(v)
		})
		return lacks
	}
	returned = slices.DeleteFunc(returned, func(v *Version) bool { return !isLacking(v) })
	m := &Mirror{Root: t.Root, Objects: t.Objects, Log: t.Log, Journal: Journal{}, IsMember: t.IsMember, mayPlace: isLacking}
	var created, replaced []string
	t.update(func() {
		for _, v := range returned {
			t.index(v)
			m.Journal[v.Name] = append(slices.Clone(t.journal[v.Name]), v)
			if t.journal.Has(v.Name) {
				replaced = append(replaced, v.Name)
			} else {
				created = append(created, v.Name)
			}
		}
	})
	for _, names := range [][]string{created, replaced} {
		if err := m.Apply(ctx, names); err != nil {
			return err
		}
		for _, name := range names {
			t.Log.Info("a file has come back from the former primary", "file", name)
		}
	}
	return t.Objects.Large.Delete(ctx, key)
}

func (t *Tracker) readReturn(ctx context.Context, key string) ([]*Version, error) {
	body, err := t.Objects.Small.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	defer func() { _ = body.Close() }()
	return decodeReturn(io.LimitReader(body, maxReturn))
}

func decodeReturn(from io.Reader) (returned []*Version, err error) {
	var list fileReturn
	if err := json.NewDecoder(from).Decode(&list); err != nil {
		return nil, err
	}
	if list.Version != 1 {
		return nil, fmt.Errorf("it has version %d: upgrade holdfast", list.Version)
	}
	for _, file := range list.Files {
		v, err := decode(dbfile.JournalRow{Name: string(file.Name), Version: file.Version})
		if err != nil {
			return nil, err
		}
		returned = append(returned, v)
	}
	return returned, nil
}
