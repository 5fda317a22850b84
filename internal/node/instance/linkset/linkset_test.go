package linkset

import (
	"bytes"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// pages has a page for each letter. A space is an unused page.
func pages(letters string) (text string) {
	for _, c := range strings.ReplaceAll(letters, " ", "\x00") {
		text += strings.Repeat(string(c), pageSize)
	}
	return text
}

type tree map[string]string

func (files tree) write(t testing.TB, dir string) string {
	must(t, os.MkdirAll(filepath.Join(dir, "pg_tblspc"), 0o700))
	for name, text := range files {
		must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}

func read(t testing.TB, dir string) tree {
	files := tree{}
	must(t, walk(dir, 18, func(name string, info fs.FileInfo) error {
		if text, err := os.ReadFile(filepath.Join(dir, name)); !info.IsDir() {
			files[name] = string(text)
			return err
		}
		return nil
	}))
	return files
}

// upgradedSet imitates pg_upgrade: 1/20 becomes 5/30, 1/21 is unlogged, and 1/22 is written to meanwhile.
func upgradedSet(t testing.TB) []byte {
	old := tree{"base/1/20": pages("ab"), "base/1/20.1": pages("c  "), "base/1/20_fsm": pages("f"), "base/1/21": pages("u"), "base/1/21_init": "", "base/1/22": pages("x")}.write(t, t.TempDir())
	before, err := Survey(old, 15)
	must(t, err)
	next := tree{"base/5/1259": pages("k"), "base/5/31_init": "", "global/pg_control": "control", "postmaster.opts": "", "pg_replslot/s/state": ""}.write(t, t.TempDir())
	for from, to := range map[string]string{"20": "30", "20.1": "30.1", "20_fsm": "30_fsm", "21": "31", "22": "32"} {
		must(t, os.Link(filepath.Join(old, "base/1", from), filepath.Join(next, "base/5", to)))
	}
	tree{"base/5/32": pages("y")}.write(t, next)
	must(t, os.Chtimes(filepath.Join(next, "base/5/32"), time.Time{}, time.Now().Add(time.Second)))
	var set bytes.Buffer
	must(t, before.Write(&set, next, 18, change.LinkSource{Incarnation: 9}))
	return set.Bytes()
}

func build(set []byte, old, next string) error {
	s, err := Open(bytes.NewReader(set))
	if err != nil {
		return err
	}
	defer s.Close()
	return s.Build(Target{Old: old, OldMajor: 15, New: next})
}

var standbyFiles = tree{"base/1/20": pages("AB"), "base/1/20.1": pages("C"), "base/1/20_vm": pages("V"), "base/1/21_init": "", "base/1/22": pages("X")}

func TestStandbyLinksItsOwnFiles(t *testing.T) {
	old, next := standbyFiles.write(t, t.TempDir()), t.TempDir()
	must(t, build(upgradedSet(t), old, next))
	want := tree{"base/5/30": pages("AB"), "base/5/30.1": pages("C"), "base/5/30_vm": pages("V"), "base/5/31_init": "", "base/5/32": pages("y"),
		"base/5/1259": pages("k"), "global/pg_control": "control"}
	if got := read(t, next); !maps.Equal(got, want) {
		t.Errorf("the new directory has %.3q", got)
	}
	from, _ := os.Stat(filepath.Join(old, "base/1/20.1"))
	to, _ := os.Stat(filepath.Join(next, "base/5/30.1"))
	if !os.SameFile(from, to) || !maps.Equal(read(t, old), standbyFiles) {
		t.Error("the table was copied, or the old directory has changed")
	}
}

func TestStandbyWithOtherFilesIsRefused(t *testing.T) {
	set := upgradedSet(t)
	for name, changes := range map[string]tree{
		"shorter":         {"base/1/20": pages("A")},
		"longer":          {"base/1/20.1": pages("CD")},
		"another segment": {"base/1/20.2": pages("D")},
		"an empty one":    {"base/1/20.1": ""},
		"a partial page":  {"base/1/20.1": pages("C") + "\x00"},
		"unlogged":        {"base/1/20_init": ""},
	} {
		if build(set, changes.write(t, standbyFiles.write(t, t.TempDir())), t.TempDir()) == nil {
			t.Errorf("%s: the standby links", name)
		}
	}
	if build(set, tree{}.write(t, t.TempDir()), t.TempDir()) == nil {
		t.Error("a standby without the table links")
	}
}

func TestDamagedSetIsRefused(t *testing.T) {
	set, old := upgradedSet(t), standbyFiles.write(t, t.TempDir())
	for _, at := range []int{0, len(set) / 3, len(set) / 2, len(set) - 5, len(set) - 1} {
		flipped := bytes.Clone(set)
		flipped[at] ^= 0x10
		if build(flipped, old, t.TempDir()) == nil || build(set[:at], old, t.TempDir()) == nil {
			t.Errorf("damage or an end at byte %d of %d is accepted", at, len(set))
		}
	}
}

func FuzzBuild(f *testing.F) {
	z, _ := zstd.NewReader(nil)
	defer z.Close()
	archive, err := z.DecodeAll(upgradedSet(f), nil)
	must(f, err)
	f.Add(archive)
	w, _ := zstd.NewWriter(nil)
	f.Fuzz(func(t *testing.T, archive []byte) {
		root := t.TempDir()
		old, next := standbyFiles.write(t, filepath.Join(root, "old")), filepath.Join(root, "new")
		must(t, os.Mkdir(next, 0o700))
		_ = build(w.EncodeAll(archive, nil), old, next)
		if beside, _ := os.ReadDir(root); len(beside) != 2 || !maps.Equal(read(t, old), standbyFiles) {
			t.Error("a set has written outside the new directory")
		}
	})
}
