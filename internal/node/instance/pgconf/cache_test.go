package pgconf

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
)

func TestConfCache(t *testing.T) {
	write := func(dir, name, text string) error { return os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600) }
	changes := map[string]func(dir string, next *Config) error{
		"same size and modification time": func(dir string, _ *Config) error {
			path := filepath.Join(dir, "conf.d/1.conf")
			info, err := os.Stat(path)
			if err != nil {
				return err
			}
			return errors.Join(write(dir, "conf.d/1.conf", "work_mem = 9MB"), os.Chtimes(path, info.ModTime(), info.ModTime()))
		},
		"new file in include_dir": func(dir string, _ *Config) error { return write(dir, "conf.d/2.conf", "work_mem = 9MB") },
		"optional file appears":   func(dir string, _ *Config) error { return write(dir, "host.conf", "work_mem = 9MB") },
		"ALTER SYSTEM":            func(dir string, _ *Config) error { return write(dir, autoConfName, "work_mem = 9MB") },
		"file removed":            func(dir string, _ *Config) error { return os.Remove(filepath.Join(dir, "conf.d/1.conf")) },
		"agent's settings": func(_ string, next *Config) error {
			next.own.Settings = map[string]string{"work_mem": "9MB"}
			return nil
		},
	}
	dirs := map[string]string{}
	for name := range changes {
		dir := t.TempDir()
		dirs[name] = dir
		if err := errors.Join(os.Mkdir(filepath.Join(dir, "conf.d"), 0o700), write(dir, "conf.d/1.conf", "work_mem = 8MB"),
			write(dir, "postgresql.conf", "work_mem = 9MB\ninclude_dir 'conf.d'\ninclude_if_exists 'host.conf'\n")); err != nil {
			t.Fatal(err)
		}
	}
	for name, change := range changes {
		t.Run(name, func(t *testing.T) {
			var cache Cache
			en := &pgenv.Env{Config: pgenv.Config{DataDir: dirs[name]}}
			for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
				first := cache.Read(en, &Config{Env: en})
				if first.Values["work_mem"] != "8MB" || time.Now().After(deadline) {
					t.Fatalf("unchanged files are not cached, or wrongly: work_mem is %q", first.Values["work_mem"])
				}
				if cache.Read(en, &Config{Env: en}) == first {
					break
				}
			}
			next := &Config{Env: en}
			if err := change(dirs[name], next); err != nil {
				t.Fatal(err)
			}
			changed := cache.Read(en, next)
			if got := changed.Values["work_mem"]; got != "9MB" {
				t.Errorf("work_mem is %q after the change", got)
			}
		})
	}
}

func TestYoungFileIsReadAgain(t *testing.T) {
	s, path := newFileStamps(), filepath.Join(t.TempDir(), "new.conf")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := s.stat(path); err != nil || s.verify() == nil {
		t.Errorf("a file that could change within its timestamp counts as unchanged (%v)", err)
	}
}
