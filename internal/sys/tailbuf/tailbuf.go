// Package tailbuf keeps the end of a program's output, for error messages.
package tailbuf

import (
	"strings"
	"sync"
)

// Buffer keeps the last Limit bytes written to it. It is safe for concurrent use.
type Buffer struct {
	Limit int

	mu   sync.Mutex
	data []byte
}

func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.data = append(b.data, p...)
	b.data = b.data[max(0, len(b.data)-b.Limit):]
	return len(p), nil
}

// Raw returns the kept text.
func (b *Buffer) Raw() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return string(b.data)
}

// String is Raw without surrounding white space.
func (b *Buffer) String() string { return strings.TrimSpace(b.Raw()) }
