//go:build !linux

package backup

func readerAs(string) (func(func() error) error, error) {
	return func(read func() error) error { return read() }, nil
}

func bytesMovedBelow(int) int64 { return 0 }
