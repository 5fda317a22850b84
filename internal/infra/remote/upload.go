package remote

import (
	"context"
	"debug/elf"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
)

// A dropped connection looks like the end of the input, so the size is checked.
const putScript = `tmp=$(mktemp "$1.XXXXXX")
trap 'rm -f "$tmp"' EXIT
cat >"$tmp"
[ "$(stat -c %s "$tmp")" = "$2" ] || { echo "the upload was cut short" >&2; exit 1; }
chmod "$3" "$tmp"
sync "$tmp"
mv -fT "$tmp" "$1"
sync "$(dirname "$1")"`

// Put atomically and durably replaces the file at an absolute path with size bytes from r. Root owns it.
func (h Host) Put(ctx context.Context, path string, r io.Reader, size int64, perm fs.FileMode) error {
	args := Shell(putScript, path, strconv.FormatInt(size, 10), strconv.FormatUint(uint64(perm), 8))
	if err := h.Exec(ctx, Cmd{Args: args, Stdin: r}); err != nil {
		return fmt.Errorf("upload %s: %w", path, err)
	}
	return nil
}

// Upload is Put for a file on this machine.
func (h Host) Upload(ctx context.Context, local, path string, perm fs.FileMode) error {
	f, err := os.Open(local)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	return h.Put(ctx, path, f, info.Size(), perm)
}

var elfMachines = map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}

// CheckBinary checks that the program at path runs on Linux on arch, which is Facts.Arch.
func CheckBinary(path, arch string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	want, supported := elfMachines[arch]
	if !supported {
		return fmt.Errorf("the server's architecture is %s, and holdfast supports amd64 and arm64", arch)
	}
	if f, err := elf.NewFile(file); err != nil || f.Machine != want {
		return fmt.Errorf("the server is linux/%s, and %s is not a program for it", arch, path)
	}
	return nil
}
