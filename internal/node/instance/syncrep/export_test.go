package syncrep

// Positions returns what the stream has reported.
func (x Walsender) Positions() (streaming bool, written, flushed int64) {
	return x.streaming, x.written, x.flush
}
