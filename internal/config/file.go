package config

import (
	"bytes"
	"fmt"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// MaxFileSize is the size limit of a node.yaml or a study, in bytes.
const MaxFileSize = fileops.SmallFileLimit

// ReadFile reads a node.yaml or a study. It stops at MaxFileSize, so a huge
// file or an endless pipe is refused at once.
func ReadFile(name string) ([]byte, error) { return fileops.ReadLimited(name, MaxFileSize) }

func tooLarge(name string) error {
	return fmt.Errorf("%s: the file is larger than the limit of 1 MB; check that it is the right file", name)
}

// fileText returns data as UTF-8 with LF line ends and no byte order mark.
func fileText(name string, data []byte) (string, error) {
	if len(data) > MaxFileSize {
		return "", tooLarge(name)
	}
	data, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	if err != nil {
		return "", fmt.Errorf("%s: %w; save the file as UTF-8", name, err)
	}
	if bytes.IndexByte(data, 0) >= 0 {
		return "", fmt.Errorf("%s: the file contains NUL bytes; save it as UTF-8 text", name)
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(data)), nil
}
